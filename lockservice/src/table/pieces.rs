//! The held locks: disjoint pieces of the name space, with an index by session.

use super::{
    chunks::{Chunks, Piece},
    hold::Hold,
    session_index::SessionIndex,
};
use crate::{
    bug::Bug,
    protocol::{
        group::is_segment_start,
        message::Owner,
        name::{Held, Mode, Name, SessionId, Span},
    },
};

/// All pieces, and the index that locates each session's pieces.
#[derive(Default)]
pub(crate) struct Pieces {
    map: Chunks,
    index: SessionIndex,
}

fn span(start: Name, end: Name) -> Span {
    Span::new(start, end).expect("pieces are never empty")
}

impl Pieces {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Span, &Hold)> {
        self.map.iter().map(|piece| (span(piece.start, piece.end), &piece.hold))
    }

    /// Returns a copy-on-write image for a checkpoint.
    pub(crate) fn freeze(&self) -> Chunks {
        self.map.clone()
    }

    /// Iterates over the pieces that overlap `within`, clipped to it.
    pub(crate) fn overlaps(&self, within: Span) -> impl Iterator<Item = (Span, &Hold)> {
        let first = self.first_at(within.start());
        let pieces = self.map.from(first).take_while(move |piece| piece.start < within.end());
        pieces.filter_map(move |piece| {
            span(piece.start, piece.end)
                .intersection(within)
                .map(|split_at| (split_at, &piece.hold))
        })
    }

    /// `need` with all of the pieces that it overlaps.
    pub(crate) fn extend_over_pieces(&self, need: Span) -> Span {
        let last = self.map.before(need.end()).map_or(need.end(), |piece| piece.end);
        span(self.first_at(need.start()), last.max(need.end()))
    }

    /// The start of the piece that contains `name`, or `name`.
    fn first_at(&self, name: Name) -> Name {
        // If a piece starts exactly at `name`, the fallback is also correct.
        match self.map.before(name) {
            Some(piece) if piece.end > name => piece.start,
            _ => name,
        }
    }

    pub(crate) fn is_available(&self, need: Span, mode: Mode, session: SessionId) -> bool {
        !self.overlaps(need).any(|(_, hold)| hold.conflicts(session, mode))
    }

    /// Extends `need` in both directions over unheld names, within `wish`.
    pub(crate) fn extend_over_gaps(&self, need: Span, wish: Span) -> Span {
        let below = match self.map.before(need.start()) {
            Some(piece) => piece.end.min(need.start()).max(wish.start()),
            None => wish.start(),
        };
        let inner = self.first_at(need.end());
        let above = if inner < need.end() {
            need.end()
        } else {
            let next = self.map.from(need.end()).next();
            next.map_or(wish.end(), |piece| wish.end().min(piece.start))
        };
        Span::new(below.min(need.start()), above.max(need.end())).unwrap_or(need)
    }

    /// Grants `within` to `owner`, and returns the newly granted ranges. Parts that the session
    /// already holds exclusively keep their number. No other holder may conflict.
    pub(crate) fn grant(&mut self, within: Span, owner: Owner) -> Vec<Held> {
        self.split_at(within.start());
        self.split_at(within.end());
        let mut granted: Vec<Held> = Vec::new();
        let mut record_granted = |part: Span| match granted.last_mut() {
            Some(last) if last.span.end() == part.start() => {
                last.span = span(last.span.start(), part.end());
            }
            _ => granted.push(Held { span: part, mode: owner.mode, grant: owner.grant }),
        };
        let index = &mut self.index;
        let mut gaps = Vec::new();
        let mut at = within.start();
        let existing = self.map.from(within.start()).take_while(|piece| piece.start < within.end());
        let starts: Vec<Name> = existing.map(|piece| piece.start).collect();
        for start in starts {
            let Some(Piece { end, hold, .. }) = self.map.get_mut(start) else { continue };
            let end = *end;
            if at < start {
                gaps.push((at, start));
                record_granted(span(at, start));
            }
            at = end;
            match hold {
                Hold::Exclusive(holder, _) => {
                    assert_eq!(*holder, owner.session, "a conflicting grant");
                }
                Hold::Shared(owners) if owner.mode == Mode::Shared => {
                    owners.entry(owner.session).or_insert_with(|| {
                        record_granted(span(start, end));
                        index.add(owner.session, start, end);
                        owner.grant
                    });
                }
                Hold::Shared(owners) => {
                    assert!(
                        owners.keys().all(|holder| *holder == owner.session),
                        "a conflicting grant"
                    );
                    *hold = Hold::only(owner);
                    record_granted(span(start, end));
                }
            }
        }
        if at < within.end() {
            gaps.push((at, within.end()));
            record_granted(span(at, within.end()));
        }
        for (start, end) in gaps {
            index.add(owner.session, start, end);
            self.map.insert(Piece { start, end, hold: Hold::only(owner) });
        }
        self.merge_adjacent(within);
        granted
    }

    /// Partitions sorted `names` into unheld spans, none of which crosses a segment boundary, and
    /// held names. Does one lookup per gap, not one per name.
    pub(crate) fn partition_free(&self, names: &[Name]) -> (Vec<Span>, Vec<Name>) {
        let (mut free, mut others): (Vec<Span>, Vec<Name>) = (Vec::new(), Vec::new());
        let mut gap = Name(0);
        for &name in names {
            if name >= gap {
                let Some(end) = self.gap_end(name) else {
                    others.push(name);
                    continue;
                };
                gap = end;
            }
            let one = Span::one(name);
            match free.last_mut() {
                Some(last) if last.end() == name && !is_segment_start(name) => {
                    *last = span(last.start(), one.end());
                }
                _ => free.push(one),
            }
        }
        (free, others)
    }

    /// Grants the unheld spans from [`Pieces::partition_free`] in bulk, writing each chunk once.
    pub(crate) fn grant_free(&mut self, free: &[Span], owner: Owner) {
        let piece =
            |span: &Span| Piece { start: span.start(), end: span.end(), hold: Hold::only(owner) };
        self.map.insert_all(free.iter().map(piece).collect());
        let ends = free.iter().map(|span| (span.start(), span.end()));
        self.index.add_all(owner.session, ends);
        if owner.mode == Mode::Shared {
            // An adjacent, earlier shared grant may have the same number.
            free.iter().for_each(|span| self.merge_adjacent(*span));
        }
    }

    /// The end of the gap that contains `name`, or `None` if `name` is held.
    fn gap_end(&self, name: Name) -> Option<Name> {
        if self.map.before(name).is_some_and(|piece| piece.end > name) {
            return None;
        }
        match self.map.from(name).next() {
            Some(piece) if piece.start == name => None,
            Some(piece) => Some(piece.start),
            None => Some(Name(u64::MAX)),
        }
    }

    /// Releases the parts of `held` that `session` holds with that mode and number. Returns whether
    /// there were any.
    pub(crate) fn release(&mut self, held: &Held, session: SessionId) -> bool {
        self.change(held, session, |hold| match hold {
            Hold::Exclusive(..) => None,
            Hold::Shared(mut owners) => {
                owners.remove(&session);
                (!owners.is_empty()).then_some(Hold::Shared(owners))
            }
        })
    }

    /// Downgrades the matching exclusive parts to shared. They keep their grant number, which a
    /// later release must match.
    pub(crate) fn downgrade(&mut self, held: &Held, session: SessionId) -> bool {
        let shared = Hold::shared([(session, held.grant)]);
        held.mode == Mode::Exclusive && self.change(held, session, |_| Some(shared.clone()))
    }

    /// Releases all locks of `session` and returns their spans.
    pub(crate) fn take_all(&mut self, session: SessionId) -> Vec<Span> {
        let all = self.held_by(session);
        for held in &all {
            self.release(held, session);
        }
        all.into_iter().map(|held| held.span).collect()
    }

    /// Returns all locks of `session`.
    pub(crate) fn held_by(&self, session: SessionId) -> Vec<Held> {
        let piece = |piece: &Piece| {
            let (mode, grant) = piece.hold.of(session)?;
            Some(Held { span: span(piece.start, piece.end), mode, grant })
        };
        let positions = self.index.start_ranges(session);
        let near = positions.flat_map(|(first, last)| {
            self.map.from(first).take_while(move |piece| piece.start <= last)
        });
        near.filter_map(piece).collect()
    }

    /// Whether the session index matches the pieces.
    pub(crate) fn index_is_consistent(&self) -> bool {
        let mut rebuilt = SessionIndex::default();
        for piece in self.map.iter() {
            piece.hold.sessions(|session| rebuilt.add(session, piece.start, piece.end));
        }
        rebuilt == self.index
    }

    /// How many spans and how many names `session` holds.
    pub(crate) fn count(&self, session: SessionId) -> (u64, u64) {
        self.index.count(session)
    }

    pub(crate) fn insert_raw(&mut self, at: Span, hold: Hold) -> bool {
        if self.overlaps(at).next().is_some() {
            return false;
        }
        hold.sessions(|session| self.index.add(session, at.start(), at.end()));
        self.map.insert(Piece { start: at.start(), end: at.end(), hold });
        true
    }

    /// Removes the pieces in `within` that satisfy `predicate`, of any session.
    pub(crate) fn remove(&mut self, within: Span, predicate: impl Fn(Span) -> bool) {
        let removed: Vec<Span> =
            self.overlaps(within).map(|(span, _)| span).filter(|span| predicate(*span)).collect();
        for removed in removed {
            if let Some(Piece { start, end, hold }) = self.map.remove(removed.start()) {
                hold.sessions(|session| self.index.sub(session, start, end));
            }
        }
    }

    fn change(
        &mut self,
        held: &Held,
        session: SessionId,
        to: impl Fn(Hold) -> Option<Hold>,
    ) -> bool {
        let matching: Vec<Span> = self
            .overlaps(held.span)
            .filter(|(_, hold)| hold.of(session) == Some((held.mode, held.grant)))
            .map(|(part, _)| part)
            .collect();
        for part in &matching {
            self.split_at(part.start());
            self.split_at(part.end());
            let Some(Piece { start, end, hold }) = self.map.remove(part.start()) else { continue };
            let rest = to(hold);
            if rest.as_ref().is_none_or(|hold| hold.of(session).is_none()) {
                self.index.sub(session, start, end);
            }
            if let Some(hold) = rest {
                self.map.insert(Piece { start, end, hold });
            }
        }
        if !matching.is_empty() {
            self.merge_adjacent(held.span);
        }
        !matching.is_empty()
    }

    /// Splits the piece that contains `at`. Both halves keep their holders and numbers.
    fn split_at(&mut self, at: Name) {
        let Some(start) = self.map.before(at).filter(|piece| piece.end > at).map(|p| p.start)
        else {
            return;
        };
        let Some(piece) = self.map.get_mut(start) else { return };
        let rest = Piece { start: at, ..piece.clone() };
        piece.end = at;
        if Bug::SplitLosesRange.is_enabled() {
            return;
        }
        self.index.split_at(&rest.hold, at);
        self.map.insert(rest);
    }

    /// Merges adjacent pieces with identical holders and numbers, in and bordering `within`.
    fn merge_adjacent(&mut self, within: Span) {
        let first = self.map.before(within.start()).map_or(within.start(), |piece| piece.start);
        let mut merges = Vec::new();
        let mut last: Option<(Name, Name, &Hold)> = None;
        for piece in self.map.from(first).take_while(|piece| piece.start <= within.end()) {
            let Piece { start, end, hold } = piece;
            match last {
                // Never merge across a segment boundary: the two sides may move to different
                // shards.
                Some((from, to, same)) if to == *start && same == hold && !is_segment_start(to) => {
                    merges.push((from, *start, *end));
                    last = Some((from, *end, same));
                }
                _ => last = Some((*start, *end, hold)),
            }
        }
        for (from, removed, end) in merges {
            if let Some(piece) = self.map.remove(removed) {
                self.index.merge_adjacent(&piece.hold, removed);
            }
            if let Some(piece) = self.map.get_mut(from) {
                piece.end = end;
            }
        }
    }
}

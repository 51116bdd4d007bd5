//! The clerk's record of held locks: disjoint spans, each with a mode and a grant number.

use std::collections::BTreeMap;

use world::Time;

use crate::protocol::name::{Grant, Held, Mode, Name, Span};

#[derive(Clone, Copy, Debug)]
struct Entry {
    end: Name,
    mode: Mode,
    grant: Grant,
    used: Time,
}

/// Held spans by start name, with the time of their last use.
#[derive(Clone, Default, Debug)]
pub(crate) struct HeldLocks {
    map: BTreeMap<Name, Entry>,
}

fn held(start: Name, part: &Entry) -> Held {
    let span = Span::new(start, part.end).expect("spans are never empty");
    Held { span, mode: part.mode, grant: part.grant }
}

impl HeldLocks {
    /// Returns the lock that covers `name`.
    pub(crate) fn get(&self, name: Name) -> Option<Held> {
        let (start, rest) = self.map.range(..=name).next_back()?;
        (rest.end > name).then(|| held(*start, rest))
    }

    /// Like [`HeldLocks::get`], and records a use at `now`.
    pub(crate) fn touch(&mut self, name: Name, now: Time) -> Option<Held> {
        let (start, part) = self.map.range_mut(..=name).next_back()?;
        if part.end <= name {
            return None;
        }
        part.used = now;
        Some(held(*start, part))
    }

    /// Filters the sorted `names` to those not held in at least `mode`. Does one lookup per span or
    /// gap, not one per name.
    pub(crate) fn missing(&self, mut names: Vec<Name>, mode: Mode) -> Vec<Name> {
        // `gap` is the result for all names below `known`.
        let (mut known, mut gap) = (Name(0), true);
        names.retain(|&name| {
            if name >= known {
                let held = self.get(name);
                gap = held.is_none_or(|held| held.mode < mode);
                let next =
                    || self.map.range(name..).next().map_or(Name(u64::MAX), |(next, _)| *next);
                known = held.map_or_else(next, |held| held.span.end());
            }
            gap
        });
        names
    }

    /// The number of spans.
    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    /// Approximate bytes of memory. The nodes of the map may be half empty.
    pub(crate) fn memory(&self) -> u64 {
        (2 * self.map.len() * size_of::<(Name, Entry)>()) as u64
    }

    /// Returns up to `limit` spans in `within` that were last used at or before `until`, oldest
    /// first.
    pub(crate) fn unused(&self, within: Span, until: Time, limit: usize) -> Vec<Span> {
        let mut old: Vec<(Time, Span)> = self
            .map
            .iter()
            .filter(|(_, part)| part.used <= until)
            .map(|(start, part)| (part.used, held(*start, part).span))
            .filter(|(_, span)| within.covers(*span))
            .collect();
        old.sort_unstable();
        old.into_iter().take(limit).map(|(_, span)| span).collect()
    }

    pub(crate) fn all(&self) -> Vec<Held> {
        self.map.iter().map(|(start, rest)| held(*start, rest)).collect()
    }

    /// The parts of `within` that are held.
    pub(crate) fn parts(&self, within: Span) -> impl Iterator<Item = Held> {
        let first = self.get(within.start()).map_or(within.start(), |held| held.span.start());
        self.map.range(first..within.end()).filter_map(move |(start, rest)| {
            let held = held(*start, rest);
            held.span.intersection(within).map(|span| Held { span, ..held })
        })
    }

    /// The lock on the first name of `need`, if all of `need` is held in `mode` or stronger.
    pub(crate) fn covers(&self, need: Span, mode: Mode) -> Option<Held> {
        let mut at = need.start();
        for part in self.parts(need) {
            if part.span.start() != at || part.mode < mode {
                return None;
            }
            at = part.span.end();
        }
        if at < need.end() { None } else { self.get(need.start()) }
    }

    /// Records `new`, replacing any entries that overlap it.
    pub(crate) fn set(&mut self, new: Held, used: Time) {
        self.remove(new.span);
        assert!(self.parts(new.span).next().is_none(), "held spans overlap at {new:?}");
        let part = Entry { end: new.span.end(), mode: new.mode, grant: new.grant, used };
        self.map.insert(new.span.start(), part);
    }

    /// Removes (`None`) or converts the parts of `old.span` that still have its mode and grant
    /// number.
    pub(crate) fn change(&mut self, old: &Held, to: Option<Mode>, now: Time) {
        let parts: Vec<Held> = self.parts(old.span).collect();
        for part in parts.into_iter().filter(|p| (p.mode, p.grant) == (old.mode, old.grant)) {
            match to {
                None => self.remove(part.span),
                Some(mode) => self.set(Held { mode, ..part }, now),
            }
        }
    }

    /// Removes `within`. The parts of a span outside it keep their grant number.
    pub(crate) fn remove(&mut self, within: Span) {
        // Fast path: a new grant usually overlaps nothing.
        let last = self.map.range(..within.end()).next_back();
        if last.is_none_or(|(_, part)| part.end <= within.start()) {
            return;
        }
        let parts: Vec<Span> = self.parts(within).map(|part| part.span).collect();
        for part in parts {
            let Some(whole) = self.get(part.start()) else { continue };
            let Some(old) = self.map.remove(&whole.span.start()) else { continue };
            if whole.span.start() < part.start() {
                self.map.insert(whole.span.start(), Entry { end: part.start(), ..old });
            }
            if part.end() < whole.span.end() {
                self.map.insert(part.end(), old);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use world::Time;

    use super::HeldLocks;
    use crate::protocol::name::{Grant, Held, Mode, Name, Span};

    proptest! {
        #[test]
        fn missing_matches_a_set_model(
            spans in prop::collection::vec((0..60_u64, 1..9_u64), 0..20),
            removed in prop::collection::vec((0..60_u64, 1..9_u64), 0..5),
            names in prop::collection::btree_set((0..70_u64).prop_map(Name), 0..40),
        ) {
            let span = |(start, length)| Span::new(Name(start), Name(start + length)).unwrap();
            let mut held = HeldLocks::default();
            let mut model = std::collections::BTreeSet::new();
            for within in spans.into_iter().map(span) {
                held.set(Held { span: within, mode: Mode::Shared, grant: Grant(1) }, Time::ZERO);
                model.extend(within.start().0..within.end().0);
            }
            for within in removed.into_iter().map(span) {
                held.remove(within);
                model.retain(|name| !(within.start().0..within.end().0).contains(name));
            }
            let expected: Vec<Name> = names.iter().copied().filter(|name| !model.contains(&name.0)).collect();
            prop_assert_eq!(held.missing(names.into_iter().collect(), Mode::Shared), expected);
        }
    }
}

//! Giving locks up: flush, tell the kernel, close the gate, flush what came in, forget.
//!
//! The order avoids the known deadlocks with the kernel: while it forgets, reads and writes are
//! still answered under the lock; nothing else is, and nobody holds the mutex meanwhile.

use std::pin::pin;

use async_trait::async_trait;
use futures_util::future::select;
use lockservice::{Holder, Mode, Name, Span};

use crate::{
    background::{Cut, REST},
    bug::{self, Bug},
    coherence::open_files::is_of_opens,
    error::Error,
    fs::Fs,
    layout::geometry::{Block, InodeNo, LOCK_INODES, LOCK_SPACE, SegmentNo, log_lock},
    state::{Slot, State, gates::Stage},
};

/// So many files with something to write back are few.
const FEW: usize = 4;
/// So many bytes of a file that nobody has asked for yet are written along.
const SMALL: u64 = 64 << 10;
/// Who has wanted so many inodes in a beat, of each of which something had to be written first, will want more.
const GOES_ON: usize = 16;
/// So many files are then written ahead together, but none with more than so many bytes: the others would wait for it.
const TOGETHER: usize = 1024;
const LARGE: u64 = 1 << 20;

#[async_trait]
impl Holder for Fs {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        if is_of_opens(span) {
            if keep.is_some() {
                self.leave_closed(span);
            }
            return;
        }
        let began = self.world.clock.now();
        let (gate, closing, mapped, goes_on) = {
            let mut state = self.state.lock();
            if state.dead.is_some() {
                return;
            }
            state.counters.revocations += 1;
            state.ahead.disturbed();
            if inodes(span).is_some_and(|(from, to)| state.opens.range(from..to).next().is_some()) {
                state.relocking.disturbed();
            }
            let goes_on = state.goes_on(span);
            (state.gates.open(span, keep), state.closing, state.mapped_in(span), goes_on)
        };
        if goes_on && !closing {
            self.write_ahead();
        }
        self.flush_early(span).await;
        if keep.is_none() {
            self.declare_opens(span).await;
        }
        if !closing {
            self.tell_claims_in(span).await;
        }
        // A mount that closes has no kernel any more. What may be mapped for writing does not stay in
        // it under a shared lock.
        if !closing && (keep.is_none() || mapped) {
            self.close_behind_kernel(span, gate, keep.is_some()).await;
        }
        self.state.lock().gates.advance(gate, Stage::Closed);
        if let Err(error) = self.flush_span(span).await {
            // Nothing can be given back that is not flushed; whoever is next must replay the log.
            self.fail(error);
        }
        {
            let mut state = self.state.lock();
            if keep.is_none() {
                state.forget(span);
            } else {
                self.give_up_unwritten(&mut state, span);
            }
            state.gates.advance(gate, Stage::Returned);
        }
        tracing::debug!(?span, ?keep, took = ?self.world.clock.now().since(began), "given up");
        self.signals.settled.notify_waiters();
    }

    fn expired(&self) {
        self.fail(Error::Expired);
    }
}

impl Fs {
    /// Another mount goes through a tree that was made here: what waits is written in large batches, since an inode at
    /// a time costs several writes each.
    fn write_ahead(&self) {
        let Some(fs) = self.me.upgrade() else { return };
        self.world.spawn("write ahead", async move {
            // What fails will fail again when its lock goes.
            let _ = fs.place_small_files().await;
        });
    }

    /// Oldest first, and not all at once: the other mount goes on with the first while the next are written.
    async fn place_small_files(&self) -> Result<(), Error> {
        let files: Vec<InodeNo> = {
            let state = self.state.lock();
            let is_small = |ino: &InodeNo| {
                state.inodes.get(ino).is_some_and(|slot| slot.data.dirty() <= LARGE)
            };
            state.dirty.values().map(|(ino, _)| *ino).filter(is_small).collect()
        };
        for some in files.chunks(TOGETHER) {
            self.write_back(some.to_vec()).await?;
        }
        self.push().await?;
        self.write_home(Cut::Now).await
    }

    /// Writes most of what is dirty, so that little is left when the gate is closed. An error will
    /// come again then. Large files are left out: their writers would refill them meanwhile, and
    /// the other mount would wait for the disk twice.
    async fn flush_early(&self, span: Span) {
        let dirty = {
            let state = self.state.lock();
            let mut dirty = state.dirty_around(span);
            dirty
                .retain(|ino| state.inodes.get(ino).is_some_and(|slot| slot.data.dirty() <= LARGE));
            dirty
        };
        if !dirty.is_empty() && !bug::is_enabled(Bug::ReleaseUnwritten) {
            let _ = self.write_out(dirty).await;
        }
        // The log is on its way while the kernel forgets.
        if self.state.lock().changed_in(span) {
            self.signals.push.notify_one();
        }
    }

    /// Writes files back; a few small ones by the log, from which they come into their places with their inodes.
    async fn write_out(&self, mut files: Vec<InodeNo>) -> Result<(), Error> {
        if files.len() <= FEW {
            files = self.inline_all(files).await?;
        }
        self.write_back(files).await
    }

    /// Writes back the data under `span`. Whoever wants the lock waits for space with us, for half of the time that
    /// it has: what finds none until then is lost.
    async fn flush_data(&self, span: Span) -> Result<(), Error> {
        let until = self.world.clock.now() + self.config.patience / 2;
        loop {
            let dirty = self.state.lock().dirty_in(span);
            if dirty.is_empty() || bug::is_enabled(Bug::ReleaseUnwritten) {
                return Ok(());
            }
            self.write_out(dirty).await?;
            self.settled(|state| state.is_quiet(span)).await?;
            if !self.state.lock().lacks_space(span) || self.world.clock.now() >= until {
                return Ok(());
            }
            self.world.clock.sleep(REST).await;
        }
    }

    /// Writes out everything under `span`: data, log, metadata in place.
    async fn flush_span(&self, span: Span) -> Result<(), Error> {
        self.settled(|state| state.is_quiet(span)).await?;
        self.flush_data(span).await?;
        while self.state.lock().changed_in(span) {
            match self.push().await {
                // The next owner has to wait for space with us.
                Err(Error::NoSpace) => self.world.clock.sleep(REST).await,
                pushed => {
                    pushed?;
                    break;
                }
            }
        }
        self.world.pass("revocation: written back").await;
        // What another write-out has under way counts as not in place.
        while self.state.lock().away_from_home(span) && !bug::is_enabled(Bug::ReleaseUnflushed) {
            let written = pin!(self.write_home(Cut::Later));
            // What follows, cutting the log, is nothing that the lock has to wait for.
            let in_place = pin!(self.settled(|state| !state.away_from_home(span)));
            select(written, in_place).await.factor_first().0?;
        }
        if self.log().is_some_and(|log| span.contains(log_lock(log.slot()))) {
            // From now on the header of the log is another's to write.
            drop(self.home_turn.lock().await);
        }
        Ok(())
    }

    /// What still could not be written, for good, must not stay beside a lock that is only shared: it
    /// is lost, its owner is told, and everybody sees what the disk has.
    fn give_up_unwritten(&self, state: &mut State, span: Span) {
        let lost = state.dirty_in(span);
        for ino in &lost {
            tracing::error!(%ino, "what was written last cannot be written back and is lost");
            state.drop_inode(*ino);
        }
        let kernel = self.kernel.read().clone();
        if let Some(kernel) = kernel.filter(|_| !lost.is_empty()) {
            self.world.spawn("forget what is lost", async move {
                for ino in lost {
                    kernel.drop_pages(ino, &|| None).await;
                }
            });
        }
    }

    /// Whether nothing under `span` waits to be written, as it must be when the locks have been given up. Of a mount that
    /// lost its lease nothing is written any more.
    #[must_use]
    pub fn is_clean(&self, span: Span) -> bool {
        let state = self.state.lock();
        state.dead.is_some() || (state.dirty_in(span).is_empty() && !state.away_from_home(span))
    }
}

/// The numbers of the inodes whose locks are in `span`.
pub(crate) fn inodes(span: Span) -> Option<(InodeNo, InodeNo)> {
    inodes_by(span, LOCK_INODES)
}

/// The numbers of the inodes whose names of `kind` are in `span`.
pub(crate) fn inodes_by(span: Span, kind: u8) -> Option<(InodeNo, InodeNo)> {
    let low = u64::from(kind) << 56;
    let from = span.start().0.max(low);
    let to = span.end().0.min(low + (1 << 56));
    (from < to).then(|| (InodeNo(from - low), InodeNo(to - low)))
}

/// The segments of `kind` whose bitmaps' lock is in `span`, of those that `used` has.
fn segment_in(span: Span, kind: u8, segment: SegmentNo) -> bool {
    span.contains(Name::new(kind, segment.get(), 0))
}

impl State {
    /// Files under `span` with something to write back.
    fn dirty_in(&self, span: Span) -> Vec<InodeNo> {
        let Some((from, to)) = inodes(span) else { return Vec::new() };
        // Mostly one inode is wanted, and there may be a hundred thousand that are dirty.
        if to.0 - from.0 < self.dirty.len() as u64 {
            let slots = self.inodes.range(from..to);
            return slots.filter_map(|(ino, slot)| slot.dirty.and(Some(*ino))).collect();
        }
        self.dirty.values().map(|(ino, _)| *ino).filter(|ino| span.contains(ino.lock())).collect()
    }

    /// The same, and if only a few files are dirty at all, the small ones of them: who looks at a directory looks at what is new in it
    /// next.
    fn dirty_around(&self, span: Span) -> Vec<InodeNo> {
        if self.dirty.len() > FEW {
            return self.dirty_in(span);
        }
        let is_quick =
            |slot: &Slot| slot.failed.is_none() && !slot.writing && slot.data.dirty() <= SMALL;
        let well = |ino: &InodeNo| self.inodes.get(ino).is_some_and(is_quick);
        let all = self.dirty.values().map(|(ino, _)| *ino);
        all.filter(|ino| span.contains(ino.lock()) || well(ino)).collect()
    }

    /// Notes that another mount wants `span`. Whether it is seen by this to go through many inodes.
    fn goes_on(&mut self, span: Span) -> bool {
        let Some((from, to)) = inodes(span).filter(|_| self.wanted.len() < GOES_ON) else {
            return false;
        };
        for ino in (from.0..to.0).take(GOES_ON).map(InodeNo).filter(|ino| ino.is_valid()) {
            let unwritten = |slot: &Slot| slot.changed || slot.needs_write_back();
            if self.inodes.get(&ino).is_some_and(unwritten) || self.in_log(ino.address()).is_some()
            {
                self.wanted.insert(ino);
            }
        }
        self.wanted.len() >= GOES_ON
    }

    /// Data under `span` could not be written back because the disk is full.
    fn lacks_space(&self, span: Span) -> bool {
        let starved = |ino| self.inodes.get(ino).is_some_and(|slot| slot.starved);
        self.dirty_in(span).iter().any(starved)
    }

    /// Something under `span` may be mapped for writing.
    fn mapped_in(&self, span: Span) -> bool {
        inodes(span).is_some_and(|(from, to)| self.mapped.range(from..to).next().is_some())
    }

    /// No write-back is under way under `span`, no run of it is spoken for, and nothing of it is being freed.
    fn is_quiet(&self, span: Span) -> bool {
        if self.freeing.range(span.start()..span.end()).next().is_some() {
            return false;
        }
        if self.jobs == 0 && self.segments.reserved.is_empty() {
            return true;
        }
        let quiet = inodes(span)
            .is_none_or(|(from, to)| !self.inodes.range(from..to).any(|(_, slot)| slot.writing));
        // They need not lie in the segment that is in use now.
        let is_spoken_for = |(map, _): &(blockstore::Offset, u32)| {
            Block::at(*map).and_then(Block::lock).is_some_and(|lock| span.contains(lock))
        };
        quiet && !self.segments.reserved.iter().any(is_spoken_for)
    }

    /// Something under `span` was changed and is not in the log.
    fn changed_in(&self, span: Span) -> bool {
        if self.pushed >= self.serial {
            return false;
        }
        // Changes that are being pushed right now are not marked any more, so: anything at all.
        self.changed_bytes > 0 || self.home.any_in(span) || self.homing.any_in(span)
    }

    /// Something under `span` is in the log and not in place.
    fn away_from_home(&self, span: Span) -> bool {
        self.dead.is_none()
            && (self.home.any_in(span) || self.homing.any_in(span) || self.inline.is_away(span))
    }

    /// Forgets everything that is cached under `span`.
    fn forget(&mut self, span: Span) {
        if let Some((from, to)) = inodes(span) {
            let gone: Vec<InodeNo> = self.inodes.range(from..to).map(|(ino, _)| *ino).collect();
            for ino in gone {
                self.drop_inode(ino);
            }
        }
        // The lock of a segment's bitmaps is the first of its names.
        let last = Name(span.end().0 - 1);
        if span.contains(Name::new(last.kind(), last.segment(), 0)) {
            self.forget_segments(span);
        }
    }

    fn forget_segments(&mut self, span: Span) {
        let maps: Vec<blockstore::Offset> = self
            .pages
            .iter()
            .filter(|(_, page)| page.lock.index() == 0 && span.contains(page.lock))
            .map(|(at, _)| *at)
            .collect();
        for at in maps {
            self.remove_page(at);
        }
        if let Some(segment) = self.segments.space
            && segment_in(span, LOCK_SPACE, segment)
        {
            self.segments.space = None;
            self.segments.run_hints.clear();
        }
        if let Some(segment) = self.segments.inodes
            && span.covers(segment.inode_locks())
        {
            self.segments.inodes = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::Use;

    /// Found by a simulated cluster: the bitmap was flushed and forgotten, then the inode was freed, and its bits stayed.
    #[test]
    fn a_bitmap_is_not_given_up_while_what_it_covers_is_being_freed() {
        let map = SegmentNo::new(3).unwrap().inode_map_lock();
        let mut state = State::new();
        assert!(state.is_quiet(Span::one(map)));
        state.freeing.insert(map);
        assert!(!state.is_quiet(Span::one(map)));
        assert!(state.is_quiet(Span::one(Name(map.0 + 1))));
    }

    /// Found on reading: the space went to another mount, which gave a run away that was just being written to.
    #[test]
    fn a_segment_in_which_runs_are_spoken_for_stays_though_another_one_is_in_use() {
        let [old, new] = [3, 4].map(|number| SegmentNo::new(number).unwrap());
        let mut state = State::new();
        state.segments.reserved.insert((old.run_map(Use::Data, 0), 7));
        state.segments.space = Some(new);
        assert!(!state.is_quiet(Span::one(old.space_lock())));
        assert!(state.is_quiet(Span::one(new.space_lock())));
    }
}

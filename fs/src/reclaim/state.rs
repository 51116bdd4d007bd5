//! The queues of deleted and truncated files whose space is to be freed.

use std::collections::{BTreeMap, BTreeSet};

use lockservice::{Name, Span};
use world::Time;

use crate::layout::geometry::{Extent, InodeNo};

/// The work of the reaper.
///
/// The queues are hints: the reaper checks each inode again under its lock. The orphan bitmaps are
/// the durable record of deleted inodes, so losing the queues leaks nothing.
#[derive(Default)]
pub(crate) struct ReclaimQueue {
    /// Inodes without a name that are not open on this mount.
    orphans: BTreeSet<InodeNo>,
    /// Inodes without a name that are open on this mount. The last close makes them orphans.
    open_unlinked: BTreeSet<InodeNo>,
    /// Orphans that are open on another mount, each with the time of the next check.
    deferred: BTreeMap<InodeNo, Time>,
    /// Files with extents past their end.
    truncated: BTreeSet<InodeNo>,
    /// Files that were checkpointed with extents past their end since the last trim, which adds them
    /// to the [truncation list](crate::truncations). Only the running checkpoint changes this.
    unlisted: BTreeSet<InodeNo>,
    /// Extents that truncated files no longer have. They are reserved until they are discarded.
    detached: Vec<Extent>,
    /// The locks of the bitmaps that the running batch will change. A revocation of one waits,
    /// because the batch must finish under the locks with which it began.
    freeing: BTreeSet<Name>,
}

impl ReclaimQueue {
    /// Records that `ino` has no name. `is_open` refers to this mount.
    pub(crate) fn add_unlinked(&mut self, ino: InodeNo, is_open: bool) {
        let queue = if is_open { &mut self.open_unlinked } else { &mut self.orphans };
        queue.insert(ino);
    }

    pub(crate) fn add_truncated(&mut self, ino: InodeNo) {
        self.truncated.insert(ino);
    }

    pub(crate) const fn unlisted(&self) -> &BTreeSet<InodeNo> {
        &self.unlisted
    }

    /// Adds each file that comes with `true` to the unlisted ones, and removes the others.
    pub(crate) fn update_unlisted(&mut self, files: impl IntoIterator<Item = (InodeNo, bool)>) {
        for (ino, is_unlisted) in files {
            if is_unlisted {
                self.unlisted.insert(ino);
            } else {
                self.unlisted.remove(&ino);
            }
        }
    }

    /// Records that an unnamed file got a name.
    pub(crate) fn on_linked(&mut self, ino: InodeNo) {
        self.open_unlinked.remove(&ino);
        self.orphans.remove(&ino);
        self.deferred.remove(&ino);
    }

    /// Records that the orphan `ino` is open on this mount again.
    pub(crate) fn on_reopened(&mut self, ino: InodeNo) {
        self.orphans.remove(&ino);
        self.open_unlinked.insert(ino);
    }

    /// Records the last close of `ino`. Returns whether that made it an orphan.
    pub(crate) fn on_last_close(&mut self, ino: InodeNo) -> bool {
        let was_unlinked = self.open_unlinked.remove(&ino);
        if was_unlinked {
            self.orphans.insert(ino);
        }
        was_unlinked
    }

    /// Records that all files were closed.
    pub(crate) fn on_close_all(&mut self) {
        self.orphans.append(&mut self.open_unlinked);
    }

    pub(crate) fn is_orphan(&self, ino: InodeNo) -> bool {
        self.orphans.contains(&ino)
    }

    /// How many of `inos` are queued as orphans.
    pub(crate) fn count_orphans(&self, inos: &[InodeNo]) -> usize {
        inos.iter().filter(|ino| self.is_orphan(**ino)).count()
    }

    /// Whether this mount will free `ino` once it is closed everywhere.
    pub(crate) fn has(&self, ino: InodeNo) -> bool {
        self.is_orphan(ino) || self.open_unlinked.contains(&ino) || self.deferred.contains_key(&ino)
    }

    /// All inodes for which [`Self::has`] is true.
    pub(crate) fn unlinked(&self) -> impl Iterator<Item = InodeNo> {
        self.orphans.iter().chain(&self.open_unlinked).chain(self.deferred.keys()).copied()
    }

    pub(crate) fn truncated(&self) -> impl Iterator<Item = InodeNo> {
        self.truncated.iter().copied()
    }

    pub(crate) fn orphan_count(&self) -> usize {
        self.orphans.len()
    }

    pub(crate) fn has_orphans(&self) -> bool {
        !self.orphans.is_empty()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_orphans() || !self.truncated.is_empty() || !self.detached.is_empty()
    }

    pub(crate) fn add_detached(&mut self, extents: impl Iterator<Item = Extent>) {
        self.detached.extend(extents);
    }

    /// The detached extents, oldest first.
    pub(crate) fn detached(&self) -> &[Extent] {
        &self.detached
    }

    /// Records that the `count` oldest detached extents are discarded and no longer reserved.
    pub(crate) fn remove_detached(&mut self, count: usize) {
        // A failure of the mount empties the list.
        self.detached.drain(..count.min(self.detached.len()));
    }

    /// Up to `max` queued inodes, orphans first. They stay queued. An inode in both queues is
    /// listed once: a second free could hit an inode or extent that was reused after the first.
    pub(crate) fn batch(&self, max: usize) -> Vec<InodeNo> {
        let truncated = self.truncated.iter().filter(|ino| !self.is_orphan(**ino));
        self.orphans.iter().chain(truncated).take(max).copied().collect()
    }

    pub(crate) fn dequeue(&mut self, ino: InodeNo) {
        self.orphans.remove(&ino);
        self.truncated.remove(&ino);
    }

    /// Sets aside an orphan that another mount has open.
    pub(crate) fn defer(&mut self, ino: InodeNo, until: Time) {
        self.dequeue(ino);
        self.deferred.insert(ino, until);
    }

    /// Queues the deferred orphans whose next check is due.
    pub(crate) fn requeue_due(&mut self, now: Time) {
        let due = self.deferred.extract_if(.., |_, until| *until <= now);
        self.orphans.extend(due.map(|(ino, _)| ino));
    }

    pub(crate) fn begin_freeing(&mut self, bitmap_locks: BTreeSet<Name>) {
        self.freeing = bitmap_locks;
    }

    pub(crate) fn end_freeing(&mut self) {
        self.freeing.clear();
    }

    /// Whether a batch has claimed inodes and has not finished.
    pub(crate) fn has_running_batch(&self) -> bool {
        !self.freeing.is_empty()
    }

    /// Whether the running batch will change a bitmap whose lock is in `span`.
    pub(crate) fn is_freeing(&self, span: Span) -> bool {
        self.freeing.range(span.start()..span.end()).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_lists_a_truncated_orphan_once() {
        let mut reclaim = ReclaimQueue::default();
        reclaim.add_truncated(InodeNo(7));
        reclaim.add_truncated(InodeNo(8));
        reclaim.add_unlinked(InodeNo(8), false);
        assert_eq!(reclaim.batch(10), [InodeNo(8), InodeNo(7)]);
    }
}

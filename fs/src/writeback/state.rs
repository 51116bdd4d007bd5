//! The queue of files that need write-back, and the claims that make I/O on a file exclusive.

pub(crate) mod intents;
pub(crate) mod stalls;
pub(crate) mod throttle;

use std::collections::{BTreeMap, BTreeSet};

use lockservice::Span;
use world::Time;

use crate::{
    cache::state::{Cache, entry::CachedInode},
    error::Error,
    layout::{geometry::InodeNo, span::inodes_in},
};

/// A file that has grown by this much dirty data is written back at once, so that the disk works
/// while the writer continues.
const STREAM_BYTES: u64 = 4 << 20;

fn is_stream(cached: &CachedInode) -> bool {
    cached.size.saturating_sub(cached.inode.size).min(cached.data.dirty_bytes()) >= STREAM_BYTES
}

struct DirtyFile {
    ino: InodeNo,
    /// When the file became dirty.
    since: Time,
}

/// The write-back queue and the count of busy inodes.
///
/// Invariants:
/// - A file is in `queue` exactly when its `queue_key` is set. After each change of a file's data
///   or size, [`WritebackQueue::update`] queues it if and only if it needs write-back.
/// - Each [`WritebackQueue::claim`] is followed by one [`WritebackQueue::release`]. In between, the inode is
///   busy: it cannot be evicted or claimed again, and a revocation of its lock waits.
#[derive(Default)]
pub(crate) struct WritebackQueue {
    /// Dirty files, oldest first.
    queue: BTreeMap<u64, DirtyFile>,
    last_key: u64,
    /// Files that background write-back skips, each with the number of waiting operations.
    pauses: BTreeMap<InodeNo, u32>,
    busy_inodes: u32,
    /// Files that were streams at a write since the last [`WritebackQueue::take_streams`].
    streams: BTreeSet<InodeNo>,
    /// The queued files that a program has closed, and no directory's rename has waited for yet.
    closed: BTreeSet<InodeNo>,
    /// Files that became dirty before this time are due, whatever their age.
    due_before: Time,
}

impl WritebackQueue {
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The dirty files, oldest first.
    pub(crate) fn files(&self) -> impl Iterator<Item = InodeNo> {
        self.queue.values().map(|it| it.ino)
    }

    /// As [`Self::files`], with the time at which each became dirty.
    pub(crate) fn files_with_times(&self) -> impl Iterator<Item = (InodeNo, Time)> {
        self.queue.values().map(|it| (it.ino, it.since))
    }

    /// The dirty files whose lock is in `span`.
    pub(crate) fn files_in(&self, cache: &Cache, span: Span) -> Vec<InodeNo> {
        let Some(range) = inodes_in(span) else { return Vec::new() };
        // A span usually covers one inode, while the queue may hold a hundred thousand.
        if range.end.0 - range.start.0 < self.queue.len() as u64 {
            let inodes = cache.inodes_in(range);
            return inodes.filter_map(|(ino, cached)| cached.queue_key.and(Some(ino))).collect();
        }
        self.files().filter(|ino| span.contains(ino.lock())).collect()
    }

    /// Queues `ino` if it needs write-back, and dequeues it otherwise.
    pub(crate) fn update(&mut self, cache: &mut Cache, ino: InodeNo, now: Time) {
        let Some(cached) = cache.inode_mut(ino) else { return };
        if !cached.needs_write_back() {
            self.dequeue(cached);
        } else if cached.queue_key.is_none() {
            self.last_key += 1;
            cached.queue_key = Some(self.last_key);
            self.queue.insert(self.last_key, DirtyFile { ino, since: now });
        }
    }

    /// Called after a write to `ino`. Returns whether the file should be written back at once.
    pub(crate) fn note_write(&mut self, cache: &Cache, ino: InodeNo) -> bool {
        cache.inode(ino).is_some_and(is_stream) && self.streams.insert(ino)
    }

    /// Takes the streams for which a job can start. The next write reports any other one again.
    pub(crate) fn take_streams(&mut self, cache: &Cache) -> Vec<InodeNo> {
        let streams = std::mem::take(&mut self.streams).into_iter();
        streams.filter(|ino| self.can_start(cache, *ino) && is_stream(&cache[*ino])).collect()
    }

    pub(crate) fn dequeue(&mut self, cached: &mut CachedInode) {
        if let Some(file) = cached.queue_key.take().and_then(|key| self.queue.remove(&key)) {
            self.closed.remove(&file.ino);
        }
    }

    /// Records that a program has finished with `ino`, although others may have it open.
    pub(crate) fn note_close(&mut self, cache: &Cache, ino: InodeNo) {
        if cache.inode(ino).is_some_and(|cached| cached.queue_key.is_some()) {
            self.closed.insert(ino);
        }
    }

    pub(crate) fn closed(&self) -> impl Iterator<Item = InodeNo> {
        self.closed.iter().copied()
    }

    pub(crate) fn forget_closed(&mut self) {
        self.closed.clear();
    }

    /// Returns whether any file is dirty.
    pub(crate) fn make_all_due(&mut self, now: Time) -> bool {
        self.due_before = now;
        !self.is_empty()
    }

    pub(crate) fn was_made_due(&self, dirty_since: Time) -> bool {
        dirty_since < self.due_before
    }

    /// Moves those of `inos` that were written to during their write-back, which began at `since`,
    /// to the end of the queue. A continuously written file would otherwise starve all others.
    pub(crate) fn requeue(&mut self, cache: &mut Cache, inos: &[InodeNo], since: Time) {
        for ino in inos {
            if let Some(cached) = cache.inode_mut(*ino)
                && cached.error.is_none()
                && cached.queue_key.is_some()
            {
                let was_closed = self.closed.contains(ino);
                self.dequeue(cached);
                self.update(cache, *ino, since);
                if was_closed {
                    self.note_close(cache, *ino);
                }
            }
        }
    }

    /// Makes an idle inode busy, for a write-back job, a hole punch or reclaim.
    pub(crate) const fn claim(&mut self, cached: &mut CachedInode) {
        cached.busy = true;
        self.busy_inodes += 1;
    }

    /// Makes the claimed `inos` idle again. `error` is kept with each file until it is reported.
    pub(crate) fn release(
        &mut self,
        cache: &mut Cache,
        inos: &[InodeNo],
        error: Option<&Error>,
        now: Time,
    ) {
        for ino in inos {
            cache.advance_disk_epoch(*ino);
            let Some(cached) = cache.inode_mut(*ino) else { continue };
            cached.busy = false;
            cached.hit_enospc = error.is_some_and(Error::is_no_space);
            if let Some(error) = error {
                // Part of the data may have reached the disk, past the journaled end of the file.
                cached.stale_past_eof |= cached.inode.extents().next().is_some();
                tracing::error!(%ino, %error, "write-back failed");
                cached.error = Some(error.clone());
            }
            self.update(cache, *ino, now);
        }
        self.busy_inodes = self.busy_inodes.saturating_sub(inos.len() as u32);
    }

    /// Called when the snapshot barrier is released. Only files whose write-back failed are dirty.
    pub(crate) fn require_new_versions(&self, cache: &mut Cache) {
        for ino in self.files() {
            if let Some(cached) = cache.inode_mut(ino) {
                cached.needs_new_version = true;
            }
        }
    }

    /// Whether no inode is busy.
    pub(crate) const fn is_idle(&self) -> bool {
        self.busy_inodes == 0
    }

    /// Makes background write-back skip `ino` until a matching [`Self::resume`].
    pub(crate) fn pause(&mut self, ino: InodeNo) {
        *self.pauses.entry(ino).or_default() += 1;
    }

    pub(crate) fn resume(&mut self, ino: InodeNo) {
        if let Some(count) = self.pauses.remove(&ino).filter(|count| *count > 1) {
            self.pauses.insert(ino, count - 1);
        }
    }

    /// Whether background write-back may start a job for the dirty file `ino`.
    pub(crate) fn can_start(&self, cache: &Cache, ino: InodeNo) -> bool {
        cache.inode(ino).is_some_and(|cached| !cached.busy && cached.error.is_none())
            && !self.pauses.contains_key(&ino)
    }

    /// Whether the last write-back of every dirty file failed.
    pub(crate) fn all_failed(&self, cache: &Cache) -> bool {
        let mut files = self.files().filter_map(|ino| cache.inode(ino));
        files.all(|cached| cached.error.is_some() || cached.hit_enospc)
    }
}

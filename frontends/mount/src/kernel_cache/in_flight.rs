//! Tracks the READs and WRITEs in flight, with the page range that the kernel keeps locked until
//! each gets its reply.
//!
//! Invalidating a locked page waits for that reply. If the reply in turn waits for the lock that is
//! being revoked, the mount deadlocks. A revocation therefore skips the pages of pending requests.
//! A pending READ is served under the next grant of the lock, so its page will be current. The page
//! of a pending WRITE is invalidated when the WRITE completes, and reads wait for that.
//!
//! Two other layers also track requests in flight. The revocation gate in `fs` decides which
//! operations may still use a lock, and notices reads and writes that ran during an invalidation,
//! but it knows nothing of the kernel's page locks. The reply barrier in `fuse` covers only the
//! moment between computing a reply and sending it, not requests that wait.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use fuse::Ino;
use parking_lot::Mutex;
use world::Time;

use crate::kernel_cache::range::FileRange;

/// How far before the end of a file a size hint may start.
const SIZE_HINT_BYTES: u64 = 1 << 20;

/// The kind of a request in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IoKind {
    Read,
    Write,
    /// A write of less than a page, which a mapping may have dirtied. No revocation pauses it, so its
    /// pages are not skipped.
    SmallWrite,
    /// The write-back of dirty pages. It never waits for a revocation.
    MappedWrite,
}

impl IoKind {
    /// Whether a program's `write` has sent the request.
    pub(crate) const fn is_buffered_write(self) -> bool {
        matches!(self, Self::Write | Self::SmallWrite)
    }
}

/// Pages of a request in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingPages {
    /// Identifies the request. Later requests have larger numbers.
    pub(crate) id: u64,
    pub(crate) kind: IoKind,
    pub(crate) range: FileRange,
}

/// Orders the requests by inode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct IoKey {
    ino: Ino,
    id: u64,
}

impl IoKey {
    const fn all_of(ino: Ino) -> RangeInclusive<Self> {
        Self { ino, id: 0 }..=Self { ino, id: u64::MAX }
    }
}

#[derive(Clone, Copy, Debug)]
struct PendingIo {
    id: u64,
    /// The kernel's number for the request.
    request: Option<u64>,
    /// The locked range, rounded out to whole pages.
    range: FileRange,
    /// The range of the request itself.
    bytes: FileRange,
    kind: IoKind,
    started: Time,
    /// A revocation skipped the range, so the request must invalidate it on completion.
    deferred: bool,
}

/// The READs and WRITEs in flight on a mount.
pub(crate) struct InFlightIo {
    page_size: u64,
    requests: Mutex<BTreeMap<IoKey, PendingIo>>,
    next_id: AtomicU64,
}

/// Registers a request until it is dropped or [`IoGuard::finish`] is called.
pub(crate) struct IoGuard {
    in_flight: Arc<InFlightIo>,
    key: IoKey,
}

impl IoGuard {
    /// Unregisters the request. Returns the range to invalidate if a revocation skipped this write.
    pub(crate) fn finish(self) -> Option<FileRange> {
        let io = self.in_flight.requests.lock().remove(&self.key)?;
        (io.kind != IoKind::Read && io.deferred).then_some(io.range)
    }
}

impl Drop for IoGuard {
    fn drop(&mut self) {
        self.in_flight.requests.lock().remove(&self.key);
    }
}

impl InFlightIo {
    pub(crate) fn new(page_size: u64) -> Self {
        Self { page_size, requests: Mutex::default(), next_id: AtomicU64::new(0) }
    }

    pub(crate) fn begin(
        self: &Arc<Self>,
        now: Time,
        ino: Ino,
        from: u64,
        length: u64,
        kind: IoKind,
    ) -> IoGuard {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let bytes = FileRange::at(from, length);
        let range = bytes.whole_pages(self.page_size);
        let request = fuse::current_call().map(|call| call.id);
        let io = PendingIo { id, request, range, bytes, kind, started: now, deferred: false };
        let key = IoKey { ino, id };
        let earlier = self.requests.lock().insert(key, io);
        assert!(earlier.is_none(), "two requests have the same number");
        IoGuard { in_flight: self.clone(), key }
    }

    fn of_inode(
        requests: &BTreeMap<IoKey, PendingIo>,
        ino: Ino,
    ) -> impl Iterator<Item = &PendingIo> {
        requests.range(IoKey::all_of(ino)).map(|(_, io)| io)
    }

    /// All pages of the requests on `ino` that overlap `range`.
    pub(crate) fn overlapping(&self, ino: Ino, range: FileRange) -> Vec<PendingPages> {
        let requests = self.requests.lock();
        let overlapping = Self::of_inode(&requests, ino).filter(|io| io.range.overlaps(range));
        overlapping.map(|io| PendingPages { id: io.id, kind: io.kind, range: io.range }).collect()
    }

    /// The last page of `range` at which a pass over it can wait for a request that began before
    /// `cutoff`.
    pub(crate) fn last_blocking_page(
        &self,
        ino: Ino,
        range: FileRange,
        cutoff: Time,
    ) -> Option<u64> {
        let pages = range.whole_pages(self.page_size);
        let blocks = |io: &&PendingIo| io.started < cutoff && io.range.overlaps(pages);
        Self::of_inode(&self.requests.lock(), ino)
            .filter(blocks)
            .map(|io| io.range.start().max(pages.start()))
            .max()
    }

    /// The pages of each READ on `ino`, and the last page of each WRITE. The kernel unlocks each up-to-date
    /// folio of a write, and ends the WRITE at any other. So only the folio of that page can be locked.
    pub(crate) fn locked_pages(&self, ino: Ino) -> Vec<PendingPages> {
        let locked = |io: &PendingIo| {
            let end = io.range.end();
            let last_page = FileRange::new(end.saturating_sub(self.page_size), end);
            let range = if io.kind == IoKind::Read { io.range } else { last_page };
            PendingPages { id: io.id, kind: io.kind, range }
        };
        Self::of_inode(&self.requests.lock(), ino).map(locked).collect()
    }

    /// Unregisters the kernel's `request` if it is a write, and returns its range. After an early
    /// error it locks no page, although its operation may wait on.
    pub(crate) fn take_write(&self, ino: Ino, request: u64) -> Option<FileRange> {
        let mut requests = self.requests.lock();
        let is_write = |io: &&PendingIo| io.request == Some(request) && io.kind != IoKind::Read;
        let id = Self::of_inode(&requests, ino).find(is_write)?.id;
        requests.remove(&IoKey { ino, id }).map(|io| io.range)
    }

    /// Whether `ino` has just one request, which no revocation has overlapped.
    pub(crate) fn has_one_undisturbed(&self, ino: Ino) -> bool {
        let requests = self.requests.lock();
        let mut all = Self::of_inode(&requests, ino);
        all.next().is_some_and(|io| !io.deferred) && all.next().is_none()
    }

    /// Whether a program's `write` to some of `bytes` is in flight.
    pub(crate) fn has_buffered_write(&self, ino: Ino, bytes: FileRange) -> bool {
        Self::of_inode(&self.requests.lock(), ino)
            .any(|io| io.kind.is_buffered_write() && io.bytes.overlaps(bytes))
    }

    /// Whether an [`IoKind::MappedWrite`] to `ino` is in flight.
    pub(crate) fn has_mapped_write(&self, ino: Ino) -> bool {
        Self::of_inode(&self.requests.lock(), ino).any(|io| io.kind == IoKind::MappedWrite)
    }

    /// Defers the invalidation of request `id`'s pages until it completes, and calls `on_write` if it
    /// is a write. Returns `false` if the caller must invalidate them now: the request has completed,
    /// or never waits for a revocation.
    pub(crate) fn defer_invalidation(&self, ino: Ino, id: u64, on_write: impl FnOnce()) -> bool {
        let mut requests = self.requests.lock();
        let Some(io) = requests.get_mut(&IoKey { ino, id }) else { return false };
        io.deferred = true;
        if io.kind == IoKind::Write {
            on_write();
        }
        matches!(io.kind, IoKind::Read | IoKind::Write)
    }

    /// The [locked pages](Self::locked_pages) of the requests that may be waiting for a revocation.
    pub(crate) fn blocking(&self, ino: Ino) -> Vec<PendingPages> {
        let mut locked = self.locked_pages(ino);
        locked.retain(|pages| pages.kind != IoKind::MappedWrite);
        locked
    }

    /// Defers the invalidation for the [blocking](Self::blocking) requests on `ino` that started at or
    /// before `cutoff`. Returns whether there are any.
    pub(crate) fn defer_older_than(&self, ino: Ino, cutoff: Time) -> bool {
        let mut any = false;
        let mut requests = self.requests.lock();
        for (_, io) in requests.range_mut(IoKey::all_of(ino)) {
            if io.started <= cutoff && io.kind != IoKind::MappedWrite {
                io.deferred = true;
                any = true;
            }
        }
        any
    }
}

/// The offset of a page near the end of a file of `size` bytes that is outside all `locked` ranges.
pub(crate) fn unlocked_page(size: u64, locked: &[PendingPages], page_size: u64) -> Option<u64> {
    let last = size.checked_sub(1)? / page_size;
    let first = (last + 1).saturating_sub(SIZE_HINT_BYTES / page_size);
    let pages = (first..=last).rev().map(|page| page * page_size);
    pages.into_iter().find(|at| !locked.iter().any(|it| it.range.contains(*at)))
}

/// The parts of a file that are outside all `locked` ranges.
pub(crate) fn unlocked_ranges(locked: &[PendingPages]) -> Vec<FileRange> {
    FileRange::ALL.without(locked.iter().map(|it| it.range))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fuse::Ino;
    use world::Time;

    use super::{FileRange, InFlightIo, IoKind, PendingPages, unlocked_page, unlocked_ranges};

    fn range(start: u64, end: u64) -> FileRange {
        FileRange::new(start, end)
    }

    fn reading(start: u64, end: u64) -> [PendingPages; 1] {
        [PendingPages { id: 1, kind: IoKind::Read, range: range(start, end) }]
    }

    #[test]
    fn locked_ranges_are_skipped_by_page() {
        let in_flight = Arc::new(InFlightIo::new(4096));
        let write = in_flight.begin(Time::ZERO, Ino(7), 5000, 10, IoKind::Write);
        let _read = in_flight.begin(Time::ZERO, Ino(7), 16384, 4096, IoKind::Read);
        let _other = in_flight.begin(Time::ZERO, Ino(8), 0, 1, IoKind::Read);
        let locked = in_flight.overlapping(Ino(7), FileRange::ALL);
        assert_eq!(
            unlocked_ranges(&locked),
            [range(0, 4096), range(8192, 16384), range(20480, u64::MAX)]
        );
        assert_eq!(range(4096, 8192).without(locked.iter().map(|it| it.range)), []);
        drop(write);
        assert_eq!(in_flight.overlapping(Ino(7), range(0, 16384)), []);
    }

    #[test]
    fn finds_unlocked_page_near_eof() {
        let unlocked_page = |size, locked: &[_]| unlocked_page(size, locked, 4096);
        assert_eq!(unlocked_page(0, &[]), None);
        assert_eq!(unlocked_page(1, &[]), Some(0));
        assert_eq!(unlocked_page(8193, &[]), Some(8192));
        assert_eq!(unlocked_page(8193, &reading(4096, u64::MAX)), Some(0));
        assert_eq!(unlocked_page(4096, &reading(0, 4096)), None);
        assert_eq!(unlocked_page(10 << 20, &reading(9 << 20, u64::MAX)), None);
    }

    #[test]
    fn large_pages_are_skipped_whole() {
        let in_flight = Arc::new(InFlightIo::new(65_536));
        let _write = in_flight.begin(Time::ZERO, Ino(7), 70_000, 10, IoKind::Write);
        let locked = in_flight.overlapping(Ino(7), FileRange::ALL);
        assert_eq!(unlocked_ranges(&locked), [range(0, 65_536), range(131_072, u64::MAX)]);
        assert_eq!(unlocked_page(100_000, &locked, 65_536), Some(0));
        assert_eq!(unlocked_page(10 << 20, &reading(9 << 20, u64::MAX), 65_536), None);
    }

    #[test]
    fn only_skipped_writes_invalidate_later() {
        let in_flight = Arc::new(InFlightIo::new(4096));
        let write = in_flight.begin(Time(5), Ino(7), 0, 10, IoKind::Write);
        let read = in_flight.begin(Time(5), Ino(7), 0, 10, IoKind::Read);
        assert!(!in_flight.defer_older_than(Ino(7), Time(4)));
        assert!(in_flight.defer_older_than(Ino(7), Time(5)));
        assert_eq!(read.finish(), None);
        assert_eq!(write.finish(), Some(range(0, 4096)));
        let fresh = in_flight.begin(Time(6), Ino(7), 0, 10, IoKind::Write);
        assert_eq!(fresh.finish(), None);
    }

    /// A small write can wait for the lock like any other, although no revocation pauses it.
    #[test]
    fn only_requests_that_can_wait_for_the_lock_defer_a_stuck_invalidation() {
        for (kind, can_wait, invalidates_later) in [
            (IoKind::Read, true, false),
            (IoKind::Write, true, true),
            (IoKind::SmallWrite, true, true),
            (IoKind::MappedWrite, false, false),
        ] {
            let in_flight = Arc::new(InFlightIo::new(4096));
            let request = in_flight.begin(Time::ZERO, Ino(7), 5000, 10, kind);
            assert_eq!(in_flight.blocking(Ino(7)).len(), usize::from(can_wait), "{kind:?}");
            assert_eq!(in_flight.defer_older_than(Ino(7), Time(1)), can_wait, "{kind:?}");
            assert_eq!(
                request.finish(),
                invalidates_later.then_some(range(4096, 8192)),
                "{kind:?}"
            );
        }
    }
}

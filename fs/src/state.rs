//! The in-memory state of a mount, protected by one mutex.
//!
//! Each owner defines its part in its own `state` module, with private fields and invariants.
//! [`State`] holds the parts and implements the rules that involve several of them. There is a
//! single mutex because a transaction must update several parts atomically.
//!
//! All `state` modules together form the lowest layer of the crate. None waits, performs I/O, reads
//! a clock or uses an owner.

pub(crate) mod contention;
pub(crate) mod gates;
pub(crate) mod loss;
pub(crate) mod memory;
pub(crate) mod revocation;
pub(crate) mod status;
pub(crate) mod unsaved;

use std::collections::BTreeMap;

use bytes::Bytes;
use world::Time;

use self::{
    contention::Contention, gates::Gates, loss::Loss, memory::ExternalMemory, status::Status,
    unsaved::WrittenData,
};
use crate::{
    barrier::state::BarrierState,
    cache::state::{Cache, file_pages::FilePages},
    coherence::state::{
        advisory::AdvisoryLocks, mappable_pages::MappablePages, open_files::OpenFiles,
    },
    error::Error,
    handover::state::Phase,
    journal::state::JournalState,
    layout::{
        geometry::{Extent, InodeNo},
        hash::HashKey,
        quota::QuotaId,
    },
    prefetch::state::Prefetch,
    reclaim::state::ReclaimQueue,
    sharing::state::{
        appends::{forwarded::ForwardedAppends, served::ServedAppends},
        changed_directories::ChangedDirectories,
        loans::{borrowed::Borrowed, hints::Hints, lent::Lent},
        scans::ScanDetector,
        turns::Turns,
    },
    snapshots::state::ReplicaFiles,
    space::state::Allocator,
    space_grant::state::SpaceCredit,
    writeback::state::{WritebackQueue, intents::WriteIntents, stalls::Stalls, throttle::Throttle},
};

/// Where tests start a counter: just below 2^32, and just below a multiple of 2^32 that is beyond
/// ten years at 100 million a second. The second value that a test draws is that multiple.
#[cfg(test)]
pub(crate) const LARGE_COUNTS: [u64; 2] = [(1 << 32) - 2, (1 << 55) - 2];

/// Event counts for [`crate::Stats`].
#[derive(Default)]
pub(crate) struct Counters {
    pub operations: u64,
    pub waits: u64,
    /// The operations that waited for a read from the disk.
    pub cache_misses: u64,
    pub commits: u64,
    pub revocations: u64,
}

/// Everything that the mount's mutex protects.
pub(crate) struct State {
    /// The volume's key for hashing directory entry names.
    pub hash_key: HashKey,
    pub status: Status,
    /// When a call last changed the volume.
    pub last_change: Time,
    pub barrier: BarrierState,
    pub handover: Phase,
    pub cache: Cache,
    pub external_memory: ExternalMemory,
    pub journal: JournalState,
    pub writeback: WritebackQueue,
    pub written: WrittenData,
    pub stalls: Stalls,
    pub throttle: Throttle,
    pub allocator: Allocator,
    pub intents: WriteIntents,
    pub credit: SpaceCredit,
    pub reclaim: ReclaimQueue,
    pub open_files: OpenFiles,
    pub mappable_pages: MappablePages,
    pub replica_files: ReplicaFiles,
    pub gates: Gates,
    pub lent: Lent,
    pub borrowed: Borrowed,
    pub loan_hints: Hints,
    pub changed_directories: ChangedDirectories,
    pub served_appends: ServedAppends,
    pub forwarded_appends: ForwardedAppends,
    pub turns: Turns,
    pub scans: ScanDetector,
    pub contention: Contention,
    pub advisory: AdvisoryLocks,
    pub prefetch: Prefetch,
    pub counters: Counters,
    /// The directory of each quota that `statfs` has seen, which may have left the cache.
    pub quota_roots: BTreeMap<QuotaId, InodeNo>,
    /// After a failure, the owner and the size of each file whose modified pages the kernel may still
    /// send.
    pub formerly_mapped: BTreeMap<InodeNo, (u32, u64)>,
}

impl State {
    pub(crate) fn new() -> Self {
        Self {
            hash_key: HashKey([0, 0]),
            status: Status::default(),
            last_change: Time::ZERO,
            barrier: BarrierState::default(),
            handover: Phase::default(),
            cache: Cache::default(),
            external_memory: ExternalMemory::default(),
            journal: JournalState::default(),
            writeback: WritebackQueue::default(),
            written: WrittenData::default(),
            stalls: Stalls::default(),
            throttle: Throttle::default(),
            allocator: Allocator::default(),
            intents: WriteIntents::default(),
            credit: SpaceCredit::default(),
            reclaim: ReclaimQueue::default(),
            open_files: OpenFiles::default(),
            mappable_pages: MappablePages::default(),
            replica_files: ReplicaFiles::default(),
            gates: Gates::default(),
            lent: Lent::default(),
            borrowed: Borrowed::default(),
            loan_hints: Hints::default(),
            changed_directories: ChangedDirectories::default(),
            served_appends: ServedAppends::default(),
            forwarded_appends: ForwardedAppends::default(),
            turns: Turns::default(),
            scans: ScanDetector::default(),
            contention: Contention::default(),
            advisory: AdvisoryLocks::default(),
            prefetch: Prefetch::default(),
            quota_roots: BTreeMap::new(),
            formerly_mapped: BTreeMap::new(),
            counters: Counters::default(),
        }
    }

    /// Records the identity of an inode that the kernel of a read replica is about to reference.
    /// Returns `false` if the inode is not cached.
    pub(crate) fn add_replica_file(&mut self, ino: InodeNo) -> bool {
        self.cache.inode(ino).map(|cached| self.replica_files.add(ino, &cached.inode)).is_some()
    }

    /// Records that the cached inode `ino` must go into the next journal record.
    pub(crate) fn inode_changed(&mut self, ino: InodeNo) {
        self.journal.inode_changed(&mut self.cache, ino);
    }

    /// Ends the reservation of `extent`, whose bit is set or whose data is discarded.
    pub(crate) fn unreserve(&mut self, extent: Extent) {
        let was_reserved = self.allocator.unreserve(extent);
        // A failure drops all reservations.
        assert!(was_reserved || self.status.is_stopped(), "{extent:?} was not reserved");
    }

    /// Adds to the next record the receipts of those appends to `ino` whose offset `is_settled`.
    /// The same transaction must have changed the inode.
    pub(crate) fn journal_receipts(&mut self, ino: InodeNo, is_settled: impl Fn(u64) -> bool) {
        for (at, receipt) in self.served_appends.take_receipts(ino, is_settled) {
            self.journal.put_inline(at, ino.lock(), Bytes::copy_from_slice(&receipt.encode()));
        }
    }

    /// Adds `ino` to the write-back queue or removes it, according to its cached state.
    pub(crate) fn update_writeback_queue(&mut self, ino: InodeNo, now: Time) {
        self.writeback.update(&mut self.cache, ino, now);
        if !self.open_files.is_open(ino) {
            self.writeback.note_close(&self.cache, ino);
        }
    }

    /// The closed files whose data must be durable before the next rename of a directory.
    pub(crate) fn closed_files(&self) -> impl Iterator<Item = InodeNo> {
        let has_name = |ino| self.cache.inode(ino).is_some_and(|cached| cached.inode.links > 0);
        self.writeback
            .closed()
            .filter(move |ino| has_name(*ino) && !self.has_failed_write_back(*ino))
    }

    /// Makes the next record wait for [`Self::closed_files`]. Their inodes join it now, so that their
    /// write-back needs no space in it.
    pub(crate) fn commit_after_closed_files(&mut self) {
        for ino in Vec::from_iter(self.closed_files()) {
            self.inode_changed(ino);
            self.journal.add_renamed(ino);
        }
        self.writeback.forget_closed();
    }

    /// The files that need write-back, except those whose write-back has failed.
    pub(crate) fn writable_files(&self) -> Vec<InodeNo> {
        self.writeback.files().filter(|ino| !self.has_failed_write_back(*ino)).collect()
    }

    pub(crate) fn has_failed_write_back(&self, ino: InodeNo) -> bool {
        self.cache.inode(ino).is_none_or(|it| it.error.is_some() || it.hit_enospc)
    }

    /// Drops an inode and its pages from the cache, even if they are dirty. An unreported
    /// write-back error is kept while the file is open.
    pub(crate) fn drop_inode(&mut self, ino: InodeNo) {
        let Some(mut cached) = self.cache.remove_inode(ino) else { return };
        self.writeback.dequeue(&mut cached);
        self.served_appends.on_dropped(ino);
        // A closing mount may have released its journal slot already.
        if !self.status.is_closing() {
            self.journal.update_ledger(|ledger| ledger.drop_unwritten_charge(&mut cached));
        }
        if let Some(error) = cached.error {
            self.open_files.keep_error(ino, error);
        }
    }

    /// Drops the cached data, clean or dirty, of a deleted file that will never be read again.
    pub(crate) fn drop_data(&mut self, ino: InodeNo) {
        // An unnamed file may have been linked since this mount listed it as an orphan.
        let cached = self.cache.inode_mut(ino).filter(|cached| cached.inode.links == 0);
        let Some(cached) = cached else { return };
        cached.size = cached.inode.size;
        cached.error = None;
        self.journal.update_ledger(|ledger| ledger.update_charge(cached));
        self.writeback.dequeue(cached);
        self.cache.update_pages(ino, FilePages::clear);
        self.written.remove(ino);
    }

    /// Whether this mount's use of `ino` rules out forwarded appends. A mapping changes the
    /// data without notice, and local advisory locks assume that no other mount has the file open.
    pub(crate) fn needs_own_lock(&self, ino: InodeNo) -> bool {
        self.open_files.is_mapped(ino) || self.advisory.has_file(ino)
    }

    /// Whether a program could change `ino` through a mapping without causing a request.
    pub(crate) fn has_mappable_pages(&self, ino: InodeNo) -> bool {
        self.open_files.is_mapped(ino) && !self.mappable_pages.are_dropped(ino)
    }

    /// Counts a handle of `ino` for a borrower that has not answered a recall.
    pub(crate) fn open_for_borrower(&mut self, ino: InodeNo) {
        self.lent.add_unanswered(ino);
        self.open_files.add_handle(ino, self.cache.inode(ino).map(|it| it.inode.generation));
    }

    /// Closes all handles at unmount, except those that stand for borrowers.
    pub(crate) fn close_own_files(&mut self) {
        self.open_files.close_all();
        for ino in self.lent.unanswered() {
            let generation = self.cache.inode(ino).map(|it| it.inode.generation);
            self.open_files.add_handle(ino, generation);
        }
    }

    /// Marks the mount as failed and drops all state, except the record of what the kernel holds.
    pub(crate) fn fail(&mut self, error: Error) {
        let can_reconnect =
            error == Error::Expired && !self.has_unsaved_changes() && self.advisory.is_empty();
        let loss = self.loss();
        let old = std::mem::replace(self, Self::new());
        let mapped = old.open_files.open_in(..).filter(|ino| old.open_files.is_mapped(*ino));
        self.formerly_mapped = mapped
            .filter_map(|ino| old.cache.inode(ino).map(|it| (ino, (it.inode.uid, it.size))))
            .collect();
        self.status = Status::failed(error, can_reconnect, loss);
        self.open_files = old.open_files.after_failure();
        for ino in old.lent.unanswered() {
            self.open_files.close(ino);
        }
    }

    /// Whether dropping the state would lose a change or an unreported error.
    pub(crate) fn has_unsaved_changes(&self) -> bool {
        !self.journal.is_committed()
            || !self.writeback.is_empty()
            || self.cache.dirty_bytes() > 0
            || self.open_files.with_errors().next().is_some()
            || self.cache.inodes_in(..).any(|(_, cached)| cached.error.is_some())
    }

    /// The files that dropping the state affects.
    fn loss(&self) -> Loss {
        let unwritten = self.cache.inodes_in(..).filter_map(|(ino, cached)| {
            (cached.busy || cached.needs_write_back() || cached.error.is_some()).then_some(ino)
        });
        let uncommitted = self.journal.uncommitted_locks(&self.cache).filter_map(InodeNo::of_lock);
        let with_generation = |ino| {
            let cached = self.cache.inode(ino).map(|cached| cached.inode.generation);
            (ino, cached.or_else(|| self.open_files.generation(ino)).map(u64::from))
        };
        let changed = unwritten.chain(uncommitted).chain(self.open_files.with_errors());
        Loss {
            changes: changed.map(with_generation).collect(),
            locks: self.advisory.files().collect(),
        }
    }
}

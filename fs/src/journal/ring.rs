//! The ring of records in one journal slot. Records are appended in memory and committed to the
//! virtual disk in groups.
//!
//! A slot is a header page followed by the ring. Positions ([`Lsn`]) count bytes in a stream that
//! never wraps; the offset in the ring is the position modulo the ring size. A commit writes
//! everything that is pending with one durable write, padded to whole sectors, and concurrent
//! callers share it. A slot is one chunk of the disk, so a durable write also covers all earlier
//! writes to the slot.
//!
//! A commit may instead go to a [quorum] of block servers. Its records are *copied* to the
//! ring later.

mod quorum;

use std::{collections::VecDeque, sync::Arc};

use blockstore::{
    Durability, Offset, PAGE, SECTOR, VirtualDisk,
    quorum::{Batch, MAX_BATCH_BYTES},
};
use bytes::Bytes;
use lockservice::SessionId;
use parking_lot::Mutex;

use self::quorum::QuorumState;
use crate::{
    error::Error,
    layout::{
        geometry::{JOURNAL_SLOT_BYTES, journal_start},
        journal_header::JournalHeader,
        record::{Lsn, Record},
    },
};

/// The size of the ring in a journal slot.
pub const RING_BYTES: u64 = JOURNAL_SLOT_BYTES - PAGE;
/// The space that ordinary records leave free, for records that a flush needs in order to make
/// progress.
const RESERVED_BYTES: u64 = 8 << 20;

/// Why a record is appended, which determines how much of the ring it may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// For an operation, which can wait for a checkpoint.
    Operation,
    /// For a flush, which may use the reserve at the end of the ring.
    WriteOut,
}

/// Why a record was not appended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AppendError {
    /// The journal is full: checkpoint, then call [`Journal::trim`].
    Full,
    /// The journal has failed permanently with this error.
    Failed(Error),
}

/// The journal of one session. Its owner must hold the lock of the slot.
pub struct Journal {
    disk: Arc<dyn VirtualDisk>,
    session: SessionId,
    slot: u32,
    /// The size of the ring.
    ring: u64,
    state: Mutex<RingState>,
    /// Allows one write to the ring at a time. Locked after `trim_mutex`.
    commit_mutex: tokio::sync::Mutex<()>,
    /// Allows one header write at a time.
    trim_mutex: tokio::sync::Mutex<()>,
}

/// Positions in the stream, with `tail <= copied <= committed <= pending_at`.
#[derive(Default)]
struct RingState {
    /// Where recovery starts, according to the header on the disk.
    tail: u64,
    /// Everything before this position is durable.
    committed: u64,
    /// Everything before this position is durable in the ring.
    copied: u64,
    /// Where `pending` starts. Always a sector boundary.
    pending_at: u64,
    /// Records that no commit has taken yet.
    pending: Vec<u8>,
    /// The records from `copied` to `pending_at`. Those of each commit are padded to whole sectors.
    uncopied: VecDeque<Batch>,
    /// The last write to the ring has an unknown outcome, so the disk must be flushed after the retry
    /// and before any later write.
    is_ring_uncertain: bool,
    /// The same for the header.
    is_header_uncertain: bool,
    /// A commit has given up waiting for the ring, and no write to the ring has completed since.
    is_ring_slow: bool,
    quorum: QuorumState,
    /// A permanent error.
    failed: Option<Error>,
}

impl RingState {
    fn end(&self) -> u64 {
        self.pending_at + self.pending.len() as u64
    }

    fn assert_invariants(&self) {
        let positions = [self.tail, self.copied, self.committed, self.pending_at];
        assert!(positions.is_sorted(), "the journal's positions are out of order: {positions:?}");
        assert!(self.pending_at.is_multiple_of(SECTOR), "a commit ends inside a sector");
        let first = self.uncopied.front().map_or(self.pending_at, |batch| batch.at);
        let end = self.uncopied.back().map_or(self.copied, Batch::end);
        assert_eq!((first, end), (self.copied, self.pending_at), "uncopied records are missing");
    }

    /// Makes the pending records part of the next commit.
    fn take_pending(&mut self) {
        let mut bytes = std::mem::take(&mut self.pending);
        bytes.resize(bytes.len().next_multiple_of(SECTOR as usize), 0);
        let mut rest = Bytes::from(bytes);
        while !rest.is_empty() {
            let batch = Batch {
                at: self.pending_at,
                bytes: rest.split_to(rest.len().min(MAX_BATCH_BYTES)),
            };
            self.pending_at = batch.end();
            self.uncopied.push_back(batch);
        }
        self.assert_invariants();
    }

    /// Makes `error` permanent unless it is transient.
    fn note_error(&mut self, error: Error) -> Error {
        if !error.is_transient() {
            self.failed = Some(error.clone());
        }
        error
    }

    fn check(&self) -> Result<(), Error> {
        self.failed.clone().map_or(Ok(()), Err)
    }
}

impl Journal {
    /// Starts an empty journal for `session` in `slot`, whose lock the session holds.
    pub async fn start(
        disk: Arc<dyn VirtualDisk>,
        session: SessionId,
        slot: u32,
    ) -> Result<Self, Error> {
        Self::with_ring(disk, session, slot, RING_BYTES).await
    }

    async fn with_ring(
        disk: Arc<dyn VirtualDisk>,
        session: SessionId,
        slot: u32,
        ring: u64,
    ) -> Result<Self, Error> {
        let journal = Self {
            disk,
            session,
            slot,
            ring,
            state: Mutex::default(),
            commit_mutex: tokio::sync::Mutex::default(),
            trim_mutex: tokio::sync::Mutex::default(),
        };
        journal.write_header(0).await?;
        Ok(journal)
    }

    /// The number of the journal's slot.
    #[must_use]
    pub const fn slot(&self) -> u32 {
        self.slot
    }

    /// Appends `record` in memory. Returns the position after it, for [`Journal::commit`].
    ///
    /// # Errors
    /// If the journal is full or has failed.
    pub fn append(&self, record: &Record, purpose: Purpose) -> Result<Lsn, AppendError> {
        let mut state = self.state.lock();
        state.check().map_err(AppendError::Failed)?;
        if record.length() as u64 > self.free(&state, purpose) {
            return Err(AppendError::Full);
        }
        let at = Lsn(state.end());
        record.encode(self.session, at, &mut state.pending);
        assert!(state.end() - state.tail <= self.ring, "a record would overwrite the tail");
        Ok(Lsn(state.end()))
    }

    /// The bytes of records that can be appended now.
    #[must_use]
    pub fn available(&self, purpose: Purpose) -> u64 {
        self.free(&self.state.lock(), purpose)
    }

    fn free(&self, state: &RingState, purpose: Purpose) -> u64 {
        let reserved =
            if purpose == Purpose::Operation { RESERVED_BYTES.min(self.ring / 4) } else { 0 };
        // The last sector of a commit is padded.
        self.ring.saturating_sub(state.end() - state.tail + reserved + SECTOR)
    }

    /// Bytes between the oldest record that is still needed and the newest.
    #[must_use]
    pub fn used(&self) -> u64 {
        let state = self.state.lock();
        state.end() - state.tail
    }

    /// Whether a recovery would find no record.
    pub(crate) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.end() == state.tail
    }

    /// The position after the newest record.
    #[must_use]
    pub fn end(&self) -> Lsn {
        Lsn(self.state.lock().end())
    }

    /// The position up to which the journal is durable.
    #[must_use]
    pub fn committed(&self) -> Lsn {
        Lsn(self.state.lock().committed)
    }

    /// Waits until every record before `lsn` is durable in the ring.
    ///
    /// # Errors
    /// If the disk fails. [`blockstore::Error::Stalled`], `Unreachable` and `NoSpace` are
    /// transient: the next commit writes the same records again. Every other error is permanent.
    pub async fn commit(&self, lsn: Lsn) -> Result<(), Error> {
        if self.is_copied(lsn)? {
            return Ok(());
        }
        let _guard = self.commit_mutex.lock().await;
        if self.is_copied(lsn)? {
            return Ok(());
        }
        let (at, mut parts, is_retry) = {
            let mut state = self.state.lock();
            if lsn.0 > state.pending_at {
                state.take_pending();
            }
            let parts: Vec<Bytes> =
                state.uncopied.iter().map(|batch| batch.bytes.clone()).collect();
            if parts.is_empty() {
                return Ok(());
            }
            (state.copied, parts, std::mem::replace(&mut state.is_ring_uncertain, true))
        };
        let count = parts.len();
        let bytes = if count == 1 { parts.remove(0) } else { parts.concat().into() };
        let batch = Batch { at, bytes };
        let mut result = write_to_ring(&*self.disk, self.slot, self.ring, &batch).await;
        if is_retry && result.is_ok() {
            result = self.disk.flush().await;
        }
        let mut state = self.state.lock();
        result.map_err(|error| state.note_error(error.into()))?;
        state.uncopied.drain(..count);
        (state.copied, state.is_ring_uncertain) = (batch.end(), false);
        state.committed = state.committed.max(batch.end());
        state.is_ring_slow = false;
        state.assert_invariants();
        Ok(())
    }

    fn is_copied(&self, lsn: Lsn) -> Result<bool, Error> {
        let state = self.state.lock();
        state.check()?;
        Ok(state.copied >= lsn.0)
    }

    /// The position up to which the ring has the journal.
    pub(crate) fn copied(&self) -> Lsn {
        Lsn(self.state.lock().copied)
    }

    /// Drops the records before `lsn`, whose changes must be checkpointed. Records that are not
    /// in the ring are never dropped.
    ///
    /// # Errors
    /// If the disk fails, in which case nothing is dropped.
    pub async fn trim(&self, lsn: Lsn) -> Result<(), Error> {
        let _guard = self.trim_mutex.lock().await;
        let tail = {
            let state = self.state.lock();
            state.check()?;
            lsn.0.min(state.copied)
        };
        if tail <= self.state.lock().tail {
            return Ok(());
        }
        self.write_header(tail).await?;
        let mut state = self.state.lock();
        state.tail = tail;
        state.assert_invariants();
        Ok(())
    }

    async fn write_header(&self, tail: u64) -> Result<(), Error> {
        let header = JournalHeader { session: self.session, ring: self.ring, tail: Lsn(tail) };
        let (sector, is_retry) = {
            let mut state = self.state.lock();
            let sector = header.encode_with(state.quorum.recorded.as_ref());
            (
                Bytes::copy_from_slice(&sector),
                std::mem::replace(&mut state.is_header_uncertain, true),
            )
        };
        if is_retry {
            // The earlier header must not arrive after this one.
            self.disk.flush().await?;
        }
        self.disk.write(journal_start(self.slot), vec![sector], Durability::Now).await?;
        self.state.lock().is_header_uncertain = false;
        Ok(())
    }
}

/// Durably writes `batch` to the ring of `ring` bytes in `slot`.
pub(super) async fn write_to_ring(
    disk: &dyn VirtualDisk,
    slot: u32,
    ring: u64,
    batch: &Batch,
) -> Result<(), blockstore::Error> {
    let start = journal_start(slot).0 + PAGE;
    let in_ring = batch.at % ring;
    let first = (ring - in_ring).min(batch.bytes.len() as u64) as usize;
    let rest = batch.bytes.slice(first..);
    let durability = if rest.is_empty() { Durability::Now } else { Durability::Later };
    disk.write(Offset(start + in_ring), vec![batch.bytes.slice(..first)], durability).await?;
    if !rest.is_empty() {
        disk.write(Offset(start), vec![rest], Durability::Now).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use blockstore::{Fence, testing::MemoryDisk};
    use lockservice::Grant;
    use proptest::prelude::*;

    use super::*;
    use crate::{
        journal::recover::scan,
        layout::{
            geometry::InodeNo,
            record::Change,
            version::{Kind, Version, write_header},
        },
    };

    const SESSION: SessionId = SessionId(5);

    fn record(number: u64, bytes: usize) -> Record {
        let mut image = vec![0; 512];
        image[HEADER_BYTES..HEADER_BYTES + bytes].fill(7);
        write_header(&mut image, Kind::Inode, Version { grant: 1, counter: number });
        let root = InodeNo::ROOT;
        let old = [0; 512];
        Record {
            changes: vec![Change::between(root.address(), root.lock(), Grant(1), &old, &image)],
            inline: Vec::new(),
        }
    }

    const HEADER_BYTES: usize = crate::layout::version::HEADER_BYTES;

    async fn recovered(disk: &MemoryDisk) -> Vec<u64> {
        let disk: Arc<dyn VirtualDisk> = disk.open(Fence(99));
        let records = scan(&disk, SESSION, 3).await.unwrap().unwrap_or_default();
        records.iter().map(|r| r.changes[0].version.counter).collect()
    }

    async fn start(disk: &MemoryDisk, ring: u64) -> Journal {
        Journal::with_ring(disk.open(Fence(SESSION.0)), SESSION, 3, ring).await.unwrap()
    }

    #[tokio::test]
    async fn only_commits_survive_power_loss() {
        let disk = MemoryDisk::new();
        let journal = start(&disk, RING_BYTES).await;
        let first = journal.append(&record(1, 9), Purpose::Operation).unwrap();
        let second = journal.append(&record(2, 9), Purpose::Operation).unwrap();
        journal.commit(first).await.unwrap();
        assert!(journal.committed() >= second, "one commit covers all pending records");
        journal.append(&record(3, 9), Purpose::Operation).unwrap();
        disk.crash_to_flushed();
        assert_eq!(recovered(&disk).await, [1, 2]);
    }

    #[tokio::test]
    async fn full_journal_wraps_after_trim() {
        let disk = MemoryDisk::new();
        let journal = start(&disk, 16 << 10).await;
        let mut number = 0;
        let mut positions = Vec::new();
        for _ in 0..20 {
            loop {
                match journal.append(&record(number, 400), Purpose::Operation) {
                    Ok(lsn) => positions.push((number, lsn)),
                    Err(error) => break assert_eq!(error, AppendError::Full),
                }
                journal.commit(journal.end()).await.unwrap();
                number += 1;
            }
            assert!(journal.append(&record(number, 400), Purpose::WriteOut).is_ok());
            number += 1;
            journal.commit(journal.end()).await.unwrap();
            let middle = positions.len() / 2;
            journal.trim(positions[middle].1).await.unwrap();
            positions.drain(..=middle);
            let kept: Vec<u64> = (positions[0].0..number).collect();
            assert_eq!(recovered(&disk).await, kept);
            positions.clear();
            journal.trim(journal.end()).await.unwrap();
            assert_eq!(recovered(&disk).await, [0_u64; 0]);
        }
        assert!(journal.end().0 > 10 * (16 << 10));
    }

    #[tokio::test]
    async fn journal_continues_at_its_ten_year_position() {
        // 100 MB/s, and one sector before the end of the ring.
        let position = 31_600_000_000_000_000 / RING_BYTES * RING_BYTES - SECTOR;
        let disk = MemoryDisk::new();
        let journal = start(&disk, RING_BYTES).await;
        {
            let state = &mut *journal.state.lock();
            (state.tail, state.committed) = (position, position);
            (state.copied, state.pending_at) = (position, position);
        }
        journal.write_header(position).await.unwrap();
        let numbers = [u64::MAX - 2, u64::MAX - 1, u64::MAX];
        for number in numbers {
            journal.append(&record(number, 400), Purpose::Operation).unwrap();
        }
        journal.commit(journal.end()).await.unwrap();
        assert_eq!(recovered(&disk).await, numbers);
    }

    #[tokio::test]
    async fn stalled_commit_is_retried() {
        let disk = MemoryDisk::new();
        let journal = start(&disk, RING_BYTES).await;
        let first = journal.append(&record(1, 9), Purpose::Operation).unwrap();
        disk.break_after(0);
        assert!(journal.commit(first).await.is_err());
        disk.reconnect();
        let second = journal.append(&record(2, 9), Purpose::Operation).unwrap();
        journal.commit(second).await.unwrap();
        disk.crash_to_flushed();
        assert_eq!(recovered(&disk).await, [1, 2]);
    }

    #[tokio::test]
    async fn fencing_error_is_permanent() {
        let disk = MemoryDisk::new();
        let journal = start(&disk, RING_BYTES).await;
        let lsn = journal.append(&record(1, 9), Purpose::Operation).unwrap();
        disk.fence(Fence(SESSION.0));
        let error = journal.commit(lsn).await.unwrap_err();
        let result = journal.append(&record(2, 9), Purpose::Operation);
        assert_eq!(result, Err(AppendError::Failed(error)));
        assert!(journal.trim(lsn).await.is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn crash_keeps_all_committed_records(
            sizes in prop::collection::vec((0..480_usize, any::<bool>(), any::<bool>()), 1..60),
            seed: u64,
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let disk = MemoryDisk::new();
                let journal = start(&disk, 8 << 10).await;
                let mut next = 0;
                let mut committed = 0;
                let mut trimmed = 0;
                for (size, commit, trim) in sizes {
                    if journal.append(&record(next, size), Purpose::WriteOut).is_ok() {
                        next += 1;
                    }
                    if commit {
                        journal.commit(journal.end()).await.unwrap();
                        committed = next;
                    }
                    if commit && trim {
                        journal.trim(journal.end()).await.unwrap();
                        trimmed = next;
                    }
                }
                disk.crash(seed);
                let recovered = recovered(&disk).await;
                let expected: Vec<u64> = (trimmed..trimmed + recovered.len() as u64).collect();
                assert_eq!(recovered, expected);
                assert!(trimmed + expected.len() as u64 >= committed);
                assert!(trimmed + expected.len() as u64 <= next);
            });
        }
    }
}

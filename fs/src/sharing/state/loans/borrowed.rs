//! The loans that this mount has received. Their contents never enter the cache, so no change and
//! no write to the disk can be based on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use blockstore::Offset;
use bytes::Bytes;
use lockservice::SessionId;
use world::Time;

use crate::{
    bug::Bug,
    cache::state::entry::Content,
    layout::{
        geometry::InodeNo,
        inode::{FileType, InodeBlock},
    },
    state::gates::GateId,
};

/// The most requests in a row without a recall or a revocation. A program that needs more is
/// scanning files that have stopped changing, and prefetched locks serve that better.
const MAX_REQUESTS: u32 = 16;
/// A pause of this length ends a row of requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The ticks after its last loan at which a lender is asked to commit.
const COMMIT_DELAY_TICKS: u32 = 3;
/// No request is sent while this many inodes are borrowed.
const MAX_INODES: usize = 16_384;
/// The most inodes that one request asks for.
pub(crate) const MAX_BATCH: u32 = 2048;

/// How far the end of a loan has progressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Active,
    /// The kernel's caches are being invalidated. An open file has a gate, which reads pass while
    /// it is open.
    Ending(Option<GateId>),
}

/// The replies of a lender belong together while they have the same ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LoanId {
    pub lender: SessionId,
    pub number: u64,
}

/// The size of a regular file, with the changes that write-back has yet to put into its inode.
#[derive(Clone, Copy)]
pub(crate) struct FileSize {
    pub bytes: u64,
    /// The dirty pages that have no place on the disk yet.
    pub unallocated_pages: u64,
}

/// Consecutive bytes of a file.
pub(crate) struct FilePart {
    pub offset: u64,
    pub bytes: Bytes,
}

/// A copy of an inode in the lender's memory.
pub(crate) struct Loan {
    pub id: LoanId,
    pub until: Time,
    pub phase: Phase,
    pub inode: InodeBlock,
    /// Set for a regular file.
    pub size: Option<FileSize>,
    pub pages: BTreeMap<Offset, Content>,
    pub data: FilePart,
}

impl Loan {
    /// Up to `length` bytes from `offset`, if the loan has all of them that exist.
    pub(crate) fn read(&self, offset: u64, length: u64) -> Option<Bytes> {
        let end = offset.saturating_add(length).min(self.size?.bytes);
        if offset >= end {
            return Some(Bytes::new());
        }
        let FilePart { offset: start, bytes } = &self.data;
        let from = offset.checked_sub(*start)?;
        let to = end - start;
        (to <= bytes.len() as u64).then(|| bytes.slice(from as usize..to as usize))
    }
}

/// Identifies a request in flight.
pub(crate) type RequestId = u64;

/// The requests in a row without a pause, a recall or a revocation.
///
/// Invariant: `requests <= MAX_REQUESTS`.
#[derive(Default)]
struct Streak {
    requests: u32,
    /// When the latest request was wanted, even if the streak was too long to send it.
    last_wanted: Time,
}

/// The latest loan of a directory from one lender, whose names may be uncommitted.
struct UncommittedLoan {
    sequence: u64,
    /// The ticks since the loan began.
    ticks: u32,
}

#[derive(Default)]
pub(crate) struct Borrowed {
    loans: BTreeMap<InodeNo, Loan>,
    /// For each request in flight, the inodes that were recalled since it began.
    requests: BTreeMap<RequestId, BTreeSet<InodeNo>>,
    /// Numbers the requests and the loans of directories.
    sequence: u64,
    streak: Streak,
    /// The mounts whose uncommitted names this mount may have used.
    uncommitted: BTreeMap<SessionId, UncommittedLoan>,
    /// The generations of the files that were opened under a loan.
    opened: BTreeMap<InodeNo, u32>,
}

impl Borrowed {
    pub(crate) fn get(&self, ino: InodeNo) -> Option<&Loan> {
        self.loans.get(&ino)
    }

    /// The inodes and lenders of the loans whose term is not over.
    pub(crate) fn valid_at(&self, now: Time) -> impl Iterator<Item = (InodeNo, SessionId)> {
        self.loans
            .iter()
            .filter(move |(_, it)| now < it.until)
            .map(|(ino, it)| (*ino, it.id.lender))
    }

    /// Registers a request, unless there were too many. Also returns the number of inodes to ask
    /// for, which grows while requests follow each other without a recall.
    pub(crate) fn begin_request(&mut self, now: Time) -> Option<(RequestId, u32)> {
        assert!(self.streak.requests <= MAX_REQUESTS, "a streak has exceeded its limit");
        if now.since(self.streak.last_wanted) >= IDLE_TIMEOUT {
            self.end_streak();
        }
        self.streak.last_wanted = now;
        if self.streak.requests >= MAX_REQUESTS || self.loans.len() >= MAX_INODES {
            return None;
        }
        let batch = 8_u32.saturating_pow(self.streak.requests.saturating_sub(3)).min(MAX_BATCH);
        self.streak.requests += 1;
        self.sequence += 1;
        self.requests.insert(self.sequence, BTreeSet::new());
        Some((self.sequence, batch))
    }

    pub(crate) fn inodes(&self) -> Vec<InodeNo> {
        self.loans.keys().copied().collect()
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(crate) fn end_request(&mut self, request: RequestId) {
        self.requests.remove(&request);
    }

    /// Stores a loan from the reply to `request`, unless a recall has overtaken the reply. Returns
    /// whether a new loan began; otherwise the contents may have been added to the current one.
    pub(crate) fn insert(&mut self, request: RequestId, ino: InodeNo, loan: Loan) -> bool {
        assert!(request <= self.sequence, "a reply to a request that has not begun");
        let is_recalled = self.requests.get(&request).is_none_or(|since| since.contains(&ino));
        if is_recalled && !Bug::LoanAfterRecall.is_enabled() {
            return false;
        }
        if let Some(current) = self.loans.get_mut(&ino) {
            if current.id == loan.id && current.phase == Phase::Active {
                current.pages.extend(loan.pages);
                if !loan.data.bytes.is_empty() {
                    current.data = loan.data;
                }
            }
            return false;
        }
        if loan.inode.file_type() == Some(FileType::Directory) {
            self.sequence += 1;
            self.uncommitted
                .insert(loan.id.lender, UncommittedLoan { sequence: self.sequence, ticks: 0 });
        }
        self.loans.insert(ino, loan);
        true
    }

    pub(crate) fn on_recall(&mut self, inodes: &[InodeNo]) {
        self.requests.values_mut().for_each(|since| since.extend(inodes));
        if inodes.iter().any(|ino| self.loans.contains_key(ino)) {
            self.end_streak();
        }
    }

    /// Cancels the replies in flight, and returns the inodes that `lender` has lent.
    pub(crate) fn on_lender_ended(&mut self, lender: SessionId) -> Vec<InodeNo> {
        self.requests.clear();
        self.loans
            .iter()
            .filter(|(_, loan)| loan.id.lender == lender)
            .map(|(ino, _)| *ino)
            .collect()
    }

    /// Allows requests again, because another mount is still changing what this one uses.
    pub(crate) const fn end_streak(&mut self) {
        self.streak.requests = 0;
    }

    pub(crate) fn begin_end(&mut self, ino: InodeNo, gate: Option<GateId>) {
        if let Some(loan) = self.loans.get_mut(&ino) {
            loan.phase = Phase::Ending(gate);
        }
    }

    pub(crate) fn remove(&mut self, ino: InodeNo) {
        self.loans.remove(&ino);
    }

    /// The lenders that must commit before a sync returns, each with a number for
    /// [`Self::on_committed`].
    pub(crate) fn uncommitted_lenders(&self) -> Vec<(SessionId, u64)> {
        self.uncommitted.iter().map(|(lender, loan)| (*lender, loan.sequence)).collect()
    }

    /// Returns, once each, those of [`Self::uncommitted_lenders`] that have stopped lending.
    pub(crate) fn tick(&mut self) -> Vec<(SessionId, u64)> {
        let due = self.uncommitted.iter_mut().filter_map(|(lender, loan)| {
            loan.ticks = loan.ticks.saturating_add(1);
            (loan.ticks == COMMIT_DELAY_TICKS).then_some((*lender, loan.sequence))
        });
        due.collect()
    }

    pub(crate) fn on_committed(&mut self, lender: SessionId, sequence: u64) {
        if self.uncommitted.get(&lender).is_some_and(|latest| latest.sequence == sequence) {
            self.uncommitted.remove(&lender);
        }
    }

    /// Records an open of `ino`. Returns its generation if it is borrowed.
    pub(crate) fn on_open(&mut self, ino: InodeNo) -> Option<u32> {
        let generation = self.loans.get(&ino)?.inode.generation;
        self.opened.insert(ino, generation);
        Some(generation)
    }

    pub(crate) fn on_last_close(&mut self, ino: InodeNo) {
        self.opened.remove(&ino);
    }

    /// The generation of an open file, if it was opened under a loan.
    pub(crate) fn opened_generation(&self, ino: InodeNo) -> Option<u32> {
        self.opened.get(&ino).copied().filter(|_| !Bug::LoanOfReusedInode.is_enabled())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::{
        layout::{inode::Inode, version::Version},
        sharing::message::loan::LentInode,
    };

    const FILE: InodeNo = InodeNo(7);

    fn loan() -> Loan {
        Loan {
            id: LoanId { lender: SessionId(1), number: 1 },
            until: Time::ZERO,
            phase: Phase::Active,
            inode: Inode::freed(Version::ZERO, 0).into(),
            size: Some(FileSize { bytes: 10, unallocated_pages: 0 }),
            pages: BTreeMap::new(),
            data: FilePart { offset: 4, bytes: Bytes::from_static(b"456789") },
        }
    }

    #[test]
    fn recall_overtakes_the_reply() {
        let mut borrowed = Borrowed::default();
        let (early, _) = borrowed.begin_request(Time::ZERO).unwrap();
        borrowed.on_recall(&[FILE]);
        let (late, _) = borrowed.begin_request(Time::ZERO).unwrap();
        assert!(!borrowed.insert(early, FILE, loan()));
        assert!(borrowed.insert(late, FILE, loan()));
    }

    #[test]
    fn requests_are_limited_until_a_recall() {
        let mut borrowed = Borrowed::default();
        let batches = Vec::from_iter(std::iter::from_fn(|| borrowed.begin_request(Time::ZERO)));
        assert_eq!(batches.len(), MAX_REQUESTS as usize);
        assert_eq!((batches[3].1, batches[4].1, batches[15].1), (1, 8, MAX_BATCH));
        borrowed.insert(batches[0].0, FILE, loan());
        borrowed.on_recall(&[FILE]);
        assert_eq!(borrowed.begin_request(Time::ZERO).map(|(_, batch)| batch), Some(1));
    }

    #[test]
    fn read_needs_every_existing_byte() {
        assert_eq!(loan().read(6, 100).unwrap(), "6789");
        assert_eq!(loan().read(10, u64::MAX).unwrap(), "");
        assert_eq!(loan().read(3, 2), None);
    }

    #[test]
    fn recall_overtakes_a_request_of_ten_years() {
        for sequence in crate::state::LARGE_COUNTS {
            let mut borrowed = Borrowed { sequence, ..Borrowed::default() };
            let (early, _) = borrowed.begin_request(Time::ZERO).unwrap();
            borrowed.on_recall(&[FILE]);
            let (late, _) = borrowed.begin_request(Time::ZERO).unwrap();
            assert_eq!([early, late], [sequence + 1, sequence + 2]);
            assert!(!borrowed.insert(early, FILE, loan()));
            assert!(borrowed.insert(late, FILE, loan()));
        }
    }

    #[test]
    fn loan_ids_of_ten_years_are_compared_in_full() {
        let lent = |id, data: &'static str| {
            let message = LentInode {
                ino: FILE.0,
                loan: id,
                block: Bytes::copy_from_slice(&Inode::freed(Version::ZERO, 0).encode()),
                data: data.into(),
                ..LentInode::default()
            };
            let received = LentInode::decode(&message.encode_to_vec()[..]).unwrap();
            received.into_loan(SessionId(1), Time::ZERO).unwrap().1
        };
        for id in crate::state::LARGE_COUNTS {
            let mut borrowed = Borrowed::default();
            let (request, _) = borrowed.begin_request(Time::ZERO).unwrap();
            assert!(borrowed.insert(request, FILE, lent(id, "first")));
            borrowed.insert(request, FILE, lent(id, "same loan"));
            borrowed.insert(request, FILE, lent(id + (1 << 32), "other loan"));
            let loan = borrowed.get(FILE).unwrap();
            assert_eq!(loan.id.number, id);
            assert_eq!(loan.data.bytes, "same loan");
        }
    }
}

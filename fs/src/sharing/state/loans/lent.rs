//! The loans that this mount has given.

use std::{collections::BTreeMap, ops::RangeBounds, time::Duration};

use lockservice::SessionId;
use world::Time;

use super::{GRACE, RECALL_TIMEOUT, TERM};
use crate::layout::{geometry::InodeNo, hash::NameHash, inode::Timestamp};

/// How long the first loan of an unchanged inode is remembered.
const HISTORY_LIFETIME: Duration = Duration::from_secs(10);

/// An unchanged inode is lent for this long, so that a scan of a large directory can finish.
const MAX_UNCHANGED_TIME: Duration = TERM.saturating_mul(2);

struct Loan {
    /// The same for all replies until the loan is recalled, so their contents belong together.
    id: u64,
    /// Each borrower, with the time at which its loan counts as ended.
    borrowers: BTreeMap<SessionId, Time>,
    is_recalled: bool,
}

/// The first loan of an inode since its last change.
struct FirstLoan {
    /// The inode's change time.
    changed: Timestamp,
    lent: Time,
}

/// An entry that this mount has added to a directory.
#[derive(Clone, Copy)]
pub(crate) struct NewEntry {
    pub dir: InodeNo,
    pub hash: NameHash,
}

/// The inodes to recall from one borrower.
#[derive(Default)]
pub(crate) struct Recall {
    pub inodes: Vec<InodeNo>,
    /// When the last of the loans ends without an answer.
    pub deadline: Time,
}

/// Invariant: an inode in `loans` is held exclusively, and does not change.
#[derive(Default)]
pub(crate) struct Lent {
    loans: BTreeMap<InodeNo, Loan>,
    last_id: u64,
    /// The number of operations that wait to change each inode. No loan of it begins meanwhile.
    writers: BTreeMap<InodeNo, u32>,
    /// The number of borrowers of each inode that have not answered a recall in time. Each may have
    /// the file open, and counts as one handle on this mount.
    unanswered: BTreeMap<InodeNo, u32>,
    history: BTreeMap<InodeNo, FirstLoan>,
    /// The entry that was added last, which a borrower may want.
    pub newest_entry: Option<NewEntry>,
}

impl Lent {
    pub(crate) fn contains(&self, ino: InodeNo) -> bool {
        self.loans.contains_key(&ino)
    }

    /// Whether `borrower` has a loan of `ino` that it has not begun to end.
    pub(crate) fn is_lent_to(&self, ino: InodeNo, borrower: SessionId, now: Time) -> bool {
        let deadline = self.loans.get(&ino).and_then(|loan| loan.borrowers.get(&borrower));
        deadline.is_some_and(|deadline| deadline.since(now) > RECALL_TIMEOUT - TERM + 2 * GRACE)
    }

    pub(crate) fn is_being_recalled(&self, ino: InodeNo) -> bool {
        self.writers.contains_key(&ino) || self.loans.get(&ino).is_some_and(|it| it.is_recalled)
    }

    pub(crate) fn len(&self) -> usize {
        self.loans.len()
    }

    pub(crate) fn inodes_in(&self, range: impl RangeBounds<InodeNo>) -> Vec<InodeNo> {
        self.loans.range(range).map(|(ino, _)| *ino).collect()
    }

    /// Whether another mount may have `ino` open without holding its open lock.
    pub(crate) fn may_be_open_elsewhere(&self, ino: InodeNo) -> bool {
        self.contains(ino) || self.unanswered.contains_key(&ino)
    }

    /// Records a loan and returns its ID. Refuses an inode that is about to change, and one that
    /// has not changed for long, which a shared lock serves better.
    pub(crate) fn lend(
        &mut self,
        ino: InodeNo,
        changed: Timestamp,
        to: SessionId,
        now: Time,
    ) -> Option<u64> {
        if self.is_being_recalled(ino) {
            return None;
        }
        let first = self.history.entry(ino).or_insert(FirstLoan { changed, lent: now });
        if first.changed != changed {
            *first = FirstLoan { changed, lent: now };
        }
        if now.since(first.lent) >= MAX_UNCHANGED_TIME {
            return None;
        }
        self.last_id += 1;
        let id = self.last_id;
        let new = || Loan { id, borrowers: BTreeMap::new(), is_recalled: false };
        let loan = self.loans.entry(ino).or_insert_with(new);
        assert!(!loan.is_recalled, "a recalled loan gets another borrower");
        loan.borrowers.insert(to, now + RECALL_TIMEOUT);
        Some(loan.id)
    }

    /// Marks the loans of `inodes` as recalled, and returns those that were not, by borrower.
    pub(crate) fn begin_recall(&mut self, inodes: &[InodeNo]) -> BTreeMap<SessionId, Recall> {
        let mut recalls: BTreeMap<SessionId, Recall> = BTreeMap::new();
        for ino in inodes {
            let Some(loan) = self.loans.get_mut(ino).filter(|it| !it.is_recalled) else { continue };
            loan.is_recalled = true;
            for (borrower, deadline) in &loan.borrowers {
                let recall = recalls.entry(*borrower).or_default();
                recall.inodes.push(*ino);
                recall.deadline = recall.deadline.max(*deadline);
            }
        }
        recalls
    }

    /// Ends the recalled loans of `borrower`.
    pub(crate) fn finish_recall(&mut self, inodes: &[InodeNo], borrower: SessionId) {
        for ino in inodes {
            let Some(loan) = self.loans.get_mut(ino) else { continue };
            loan.borrowers.remove(&borrower);
            if loan.borrowers.is_empty() {
                self.loans.remove(ino);
            }
        }
    }

    /// Returns the inodes whose loans have all run out, and prunes the history.
    pub(crate) fn tick(&mut self, now: Time) -> Vec<InodeNo> {
        self.history.retain(|_, first| now.since(first.lent) < HISTORY_LIFETIME);
        let has_run_out = |loan: &Loan| loan.borrowers.values().all(|deadline| *deadline <= now);
        self.loans.iter().filter(|(_, loan)| has_run_out(loan)).map(|(ino, _)| *ino).collect()
    }

    pub(crate) fn add_writer(&mut self, ino: InodeNo) {
        *self.writers.entry(ino).or_default() += 1;
    }

    pub(crate) fn remove_writer(&mut self, ino: InodeNo) {
        decrement(&mut self.writers, ino);
    }

    pub(crate) fn add_unanswered(&mut self, ino: InodeNo) {
        *self.unanswered.entry(ino).or_default() += 1;
    }

    pub(crate) fn has_unanswered(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Returns `false` if a failure has reset the count.
    pub(crate) fn remove_unanswered(&mut self, ino: InodeNo) -> bool {
        decrement(&mut self.unanswered, ino)
    }

    /// One item for each handle that stands for a borrower.
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = InodeNo> {
        self.unanswered.iter().flat_map(|(ino, count)| (0..*count).map(|_| *ino))
    }
}

/// Returns whether `ino` had a count.
fn decrement(counts: &mut BTreeMap<InodeNo, u32>, ino: InodeNo) -> bool {
    let Some(count) = counts.remove(&ino) else { return false };
    if count > 1 {
        counts.insert(ino, count - 1);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeNo = InodeNo(7);
    const READER: SessionId = SessionId(2);

    fn version(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 0 }
    }

    #[test]
    fn loan_ends_with_its_last_borrower() {
        let mut lent = Lent::default();
        let id = lent.lend(FILE, version(1), READER, Time::ZERO);
        assert_eq!(lent.lend(FILE, version(1), SessionId(3), Time::ZERO + GRACE), id);
        let recalls = lent.begin_recall(&[FILE]);
        assert_eq!(recalls[&SessionId(3)].deadline, Time::ZERO + GRACE + RECALL_TIMEOUT);
        assert!(lent.begin_recall(&[FILE]).is_empty());
        lent.finish_recall(&[FILE], READER);
        assert!(lent.contains(FILE) && lent.lend(FILE, version(1), READER, Time::ZERO).is_none());
        lent.finish_recall(&[FILE], SessionId(3));
        assert!(!lent.contains(FILE));
        assert!(lent.lend(FILE, version(2), READER, Time::ZERO) > id);
    }

    #[test]
    fn unchanged_inode_is_lent_for_a_limited_time() {
        let mut lent = Lent::default();
        assert!(lent.lend(FILE, version(1), READER, Time::ZERO).is_some());
        assert!(lent.lend(FILE, version(1), READER, Time::ZERO + MAX_UNCHANGED_TIME).is_none());
        assert!(lent.lend(FILE, version(2), READER, Time::ZERO + MAX_UNCHANGED_TIME).is_some());
    }

    #[test]
    fn waiting_writer_goes_first() {
        let mut lent = Lent::default();
        lent.add_writer(FILE);
        assert!(lent.lend(FILE, version(1), READER, Time::ZERO).is_none());
        lent.remove_writer(FILE);
        assert!(lent.lend(FILE, version(1), READER, Time::ZERO).is_some());
    }

    #[test]
    fn loan_ids_of_ten_years_stay_distinct() {
        for last_id in crate::state::LARGE_COUNTS {
            let mut lent = Lent { last_id, ..Lent::default() };
            for round in 1..=3 {
                let id = lent.lend(FILE, version(round), READER, Time::ZERO);
                assert_eq!(id, Some(last_id + round.cast_unsigned()));
                assert_eq!(lent.begin_recall(&[FILE])[&READER].inodes, [FILE]);
                lent.finish_recall(&[FILE], READER);
                assert!(!lent.contains(FILE));
            }
        }
    }
}

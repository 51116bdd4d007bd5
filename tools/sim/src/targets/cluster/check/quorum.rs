//! Q1 and Q2: no batch that a write quorum has acknowledged is lost on its way to the journal's ring.
//!
//! Sectors are identified by their content, so these checks know nothing of the journal's format.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{SECTOR, protocol::message::checksum, quorum::Batch};

use super::CheckResults;

/// The invariants' names in reports.
pub(in crate::targets::cluster) const SEALED: &str = "Q1 a read quorum has every committed batch";
pub(in crate::targets::cluster) const RECOVERED: &str =
    "Q2 a recovered journal has every committed batch";

/// The checksum of a sector.
type Sector = u32;

fn sectors(bytes: &[u8]) -> impl Iterator<Item = Sector> {
    bytes.chunks(SECTOR as usize).map(checksum)
}

#[derive(Default)]
struct Journal {
    /// The committed sectors that may not be in the ring, each with the position of its batch.
    committed: BTreeMap<Sector, u64>,
    /// The sectors that the latest seal has returned.
    sealed: Option<BTreeSet<Sector>>,
}

/// What the quorum journals of one volume have acknowledged.
#[derive(Default)]
pub(in crate::targets::cluster) struct QuorumHistory {
    journals: BTreeMap<u64, Journal>,
    /// The sectors of all completed writes to rings.
    in_ring: BTreeSet<Sector>,
    /// The number of commits of journals with six replicas.
    pub(in crate::targets::cluster) commits_on_six: u64,
}

impl QuorumHistory {
    pub(in crate::targets::cluster) fn ring_written(&mut self, bytes: &[u8]) {
        self.in_ring.extend(sectors(bytes));
    }

    /// Returns whether the ring lacks a part of `batches`.
    pub(in crate::targets::cluster) fn needs_copy(&self, batches: &[Batch]) -> bool {
        batches.iter().flat_map(|it| sectors(&it.bytes)).any(|it| !self.in_ring.contains(&it))
    }

    /// Returns whether only the replicas of some unsealed journal have one of its commits.
    pub(in crate::targets::cluster) fn has_uncopied_commit(&self) -> bool {
        let unsealed = self.journals.values().filter(|journal| journal.sealed.is_none());
        unsealed.flat_map(|journal| journal.committed.keys()).any(|it| !self.in_ring.contains(it))
    }

    /// Records an acknowledged append. The acknowledgement may arrive after the seal.
    pub(in crate::targets::cluster) fn committed(
        &mut self,
        results: &mut CheckResults,
        session: u64,
        batch: &Batch,
    ) {
        let journal = self.journals.entry(session).or_default();
        journal.committed.extend(sectors(&batch.bytes).map(|sector| (sector, batch.at)));
        if journal.sealed.is_some() {
            results.record(SEALED, self.missing(session, true));
        }
    }

    pub(in crate::targets::cluster) fn sealed(
        &mut self,
        results: &mut CheckResults,
        session: u64,
        batches: &[Batch],
    ) {
        let found = batches.iter().flat_map(|batch| sectors(&batch.bytes)).collect();
        self.journals.entry(session).or_default().sealed = Some(found);
        results.record(SEALED, self.missing(session, true));
    }

    pub(in crate::targets::cluster) fn recovered(&self, results: &mut CheckResults, session: u64) {
        if self.journals.contains_key(&session) {
            results.record(RECOVERED, self.missing(session, false));
        }
    }

    /// Describes a committed batch that is not in the ring, nor with `counts_seal` in the latest seal.
    fn missing(&self, session: u64, counts_seal: bool) -> Option<String> {
        let journal = self.journals.get(&session)?;
        let sealed = journal.sealed.as_ref().filter(|_| counts_seal);
        let is_kept =
            |it: &Sector| self.in_ring.contains(it) || sealed.is_some_and(|all| all.contains(it));
        let (_, at) = journal.committed.iter().find(|(sector, _)| !is_kept(sector))?;
        Some(format!("the batch of session {session} at position {at} is missing"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_batch_that_is_not_sealed_or_not_copied() {
        let batch = Batch { at: 0, bytes: vec![7; 1024].into() };
        let violated = |found: &[Batch], is_copied: bool| {
            let (mut history, mut results) = (QuorumHistory::default(), CheckResults::default());
            history.committed(&mut results, 1, &batch);
            history.sealed(&mut results, 1, found);
            history.ring_written(if is_copied { &batch.bytes } else { &[] });
            history.recovered(&mut results, 1);
            results.violation.map(|(name, _)| name)
        };
        assert_eq!(violated(&[], true), Some(SEALED));
        assert_eq!(violated(std::slice::from_ref(&batch), false), Some(RECOVERED));
        assert_eq!(violated(std::slice::from_ref(&batch), true), None);
    }
}

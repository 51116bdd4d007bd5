//! Where a group may have garbage. Every member of a chain knows that, so that a new head need not
//! scan the group.
//!
//! The head records the chunks that its mutations may have left garbage in, and removes those that it
//! has collected. It sends the rest through the chain as a *summary*. Another member keeps the last
//! summary, and adds every chunk that has changed since.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use world::Time;

use crate::{
    ids::{ChainVersion, Volume},
    protocol::{codec::MAX_SUMMARY_CHUNKS, mutation::GarbageSummary},
    snapshot::Catalog,
    store::HashRange,
};

/// The shortest time between two summaries that differ only in their chunks.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(30);

/// One member's record of where its group may have garbage.
#[derive(Default)]
pub(super) struct Garbage {
    /// The catalog's removals as of the last pass over the whole group.
    scanned: Option<u64>,
    /// The hashes of the chunks that changed since.
    chunks: BTreeSet<u64>,
    /// For the last epoch of each published snapshot, the chunks with replaced versions that it may
    /// read.
    deferred: BTreeMap<Volume, BTreeSet<u64>>,
    /// The chain version, the value of `scanned` and the time of the last summary that was sent.
    sent: Option<(ChainVersion, u64, Time)>,
    /// The other members may list chunks that this one does not.
    is_summary_outdated: bool,
}

impl Garbage {
    pub(super) fn add_chunks(&mut self, chunks: impl IntoIterator<Item = u64>) {
        self.chunks.extend(chunks);
    }

    /// Examines `chunks` once the published snapshot that ends with `epoch` is deleted.
    pub(super) fn defer(&mut self, epoch: Volume, chunks: impl IntoIterator<Item = u64>) {
        self.deferred.entry(epoch).or_default().extend(chunks);
    }

    /// Records that the other members have added chunks.
    pub(super) const fn outdate_summary(&mut self) {
        self.is_summary_outdated = true;
    }

    /// The hashes to examine. They count as examined unless they are [put back](Self::put_back).
    pub(super) fn take(&mut self, group: HashRange, catalog: &Catalog) -> Vec<HashRange> {
        let mut chunks = std::mem::take(&mut self.chunks);
        let is_due = |epoch: &Volume, _: &mut BTreeSet<u64>| {
            catalog.family(*epoch).is_none_or(|family| !family.may_be_published(epoch.epoch()))
        };
        chunks.extend(self.deferred.extract_if(.., is_due).flat_map(|(_, chunks)| chunks));
        self.is_summary_outdated |= !chunks.is_empty();
        if self.scanned.replace(catalog.removals()) != Some(catalog.removals()) {
            return vec![group];
        }
        chunks.into_iter().map(|hash| HashRange { first: hash, last: hash }).collect()
    }

    /// Makes the next round examine `ranges` from [`Self::take`] again.
    pub(super) fn put_back(&mut self, ranges: &[HashRange]) {
        for range in ranges {
            if range.first == range.last {
                self.chunks.insert(range.first);
            } else {
                self.scanned = None;
            }
        }
    }

    /// Whether the members of `chain` need a summary.
    pub(super) fn is_summary_due(&self, chain: ChainVersion, now: Time) -> bool {
        self.sent.is_none_or(|(sent_chain, scanned, at)| {
            (sent_chain, Some(scanned)) != (chain, self.scanned)
                || (self.is_summary_outdated && now.since(at) >= SUMMARY_INTERVAL)
        })
    }

    /// Makes a summary, and counts it as sent. Returns `None` if it would be too large; the members
    /// then keep their own lists.
    pub(super) fn summarize(&mut self, chain: ChainVersion, now: Time) -> Option<GarbageSummary> {
        let scanned = self.scanned?;
        let chunks: BTreeSet<u64> =
            self.deferred.values().flatten().chain(&self.chunks).copied().collect();
        if chunks.len() > MAX_SUMMARY_CHUNKS {
            return None;
        }
        self.sent = Some((chain, scanned, now));
        self.is_summary_outdated = false;
        Some(GarbageSummary { scanned, chunks: chunks.into_iter().collect() })
    }

    /// Replaces this record with the head's.
    pub(super) fn adopt(&mut self, group: HashRange, summary: &GarbageSummary) {
        let chunks = summary.chunks.iter().copied().filter(|hash| group.contains(*hash)).collect();
        *self = Self { scanned: Some(summary.scanned), chunks, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::BLOCK;

    const GROUP: HashRange = HashRange { first: 0, last: 1 << 20 };
    const CHAIN: ChainVersion = ChainVersion(3);

    fn take(garbage: &mut Garbage) -> Vec<(u64, u64)> {
        garbage.take(GROUP, &Catalog::default()).iter().map(|it| (it.first, it.last)).collect()
    }

    #[test]
    fn member_continues_from_a_summary() {
        let (mut head, mut member) = (Garbage::default(), Garbage::default());
        assert_eq!(take(&mut head), [(GROUP.first, GROUP.last)]);
        head.add_chunks([5]);
        head.defer(Volume(1), [7]);
        member.add_chunks([1]);
        member.adopt(GROUP, &head.summarize(CHAIN, Time::ZERO).unwrap());
        member.add_chunks([9]);
        assert_eq!(take(&mut member), [(5, 5), (7, 7), (9, 9)]);
        member.put_back(&[HashRange { first: 7, last: 7 }]);
        assert_eq!(take(&mut member), [(7, 7)]);
        member.put_back(&[GROUP]);
        assert_eq!(take(&mut member), [(GROUP.first, GROUP.last)]);
    }

    #[test]
    fn summary_is_sent_only_after_a_change() {
        let (mut head, later) = (Garbage::default(), Time::ZERO + SUMMARY_INTERVAL);
        take(&mut head);
        head.summarize(CHAIN, Time::ZERO).unwrap();
        assert!(!head.is_summary_due(CHAIN, later));
        assert!(head.is_summary_due(ChainVersion(4), Time::ZERO));
        head.outdate_summary();
        assert!(!head.is_summary_due(CHAIN, Time::ZERO) && head.is_summary_due(CHAIN, later));
        head.add_chunks(0..BLOCK / 8);
        assert_eq!(head.summarize(CHAIN, later), None);
    }
}

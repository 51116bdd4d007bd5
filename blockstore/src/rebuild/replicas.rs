//! Decides which replicas of one group are current, as a pure function.
//!
//! Every member records a chain version before it serves that version, and each version shares a
//! member with the one before. So if all members of the newest recorded version have reported, no
//! later version has served, and that version's states say who has every acknowledged write. As in
//! GFS, the other replicas are stale whatever their blocks' versions.
//!
//! Without a usable record, the replicas are merged and the highest version of each block wins.
//! That loses no write, but restores blocks that a stale replica has not discarded.

use std::collections::{BTreeMap, BTreeSet};

use super::report::Report;
use crate::{
    ids::ServerId,
    protocol::{chain_record::RecordedChain, inventory::Summary, link::ReplicaState},
    store::HashRange,
};

/// Why a group's data may not be current. Later variants are worse.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Doubt {
    /// A member is missing. The chain may have continued on that member after the others lost
    /// contact.
    Unconfirmed,
    /// No record says which replica is current, and the replicas differ. They are merged.
    Merged,
    /// Only outdated or incomplete replicas remain.
    Stale,
    /// No replica remains. The group reads as zeros.
    Lost,
}

/// The new chain of a group.
#[derive(Default, Debug)]
pub(super) struct Replicas {
    /// The current replicas. Empty if no server has the group.
    pub(super) members: BTreeMap<ServerId, ReplicaState>,
    /// Stale replicas, which are backfilled from the members or dropped.
    pub(super) spares: Vec<ServerId>,
    /// Servers that should have the group, and have not reported.
    pub(super) missing: BTreeSet<ServerId>,
    /// The number of replicas in the newest recorded chain.
    pub(super) recorded_copies: Option<usize>,
    pub(super) doubt: Option<Doubt>,
}

/// What is known about the cluster apart from one group's record.
pub(super) struct Cluster<'a> {
    pub(super) reports: &'a BTreeMap<ServerId, &'a Report>,
    /// Servers that are believed to exist, and have not reported.
    pub(super) unreported: BTreeSet<ServerId>,
    /// Some server has a record, and so has every server with blocks.
    pub(super) has_records: bool,
    /// The number of replicas that a group is expected to have among the reports.
    pub(super) copies: usize,
    /// Servers that are known to run on old images of their disks.
    pub(super) rolled_back: BTreeSet<ServerId>,
}

type Holders = BTreeMap<ServerId, Summary>;

impl Cluster<'_> {
    /// Chooses the replicas of the group `hashes`.
    pub(super) fn choose(&self, hashes: HashRange) -> Replicas {
        let summaries = self
            .reports
            .iter()
            .map(|(id, report)| (*id, report.inventory.summary(hashes.first, hashes.last)));
        let holders: Holders = summaries.filter(|(_, summary)| summary.blocks > 0).collect();
        let newest_block = holders.values().map(|summary| summary.newest).max().unwrap_or_default();
        let chains = self
            .reports
            .values()
            .filter_map(|report| report.inventory.record.chain_at(hashes.first));
        match chains.max_by_key(|chain| (chain.version, chain.in_sync)) {
            Some(chain) if chain.version >= newest_block => {
                let has_served = chain.in_sync || chain.version == newest_block;
                self.choose_from_record(hashes, chain, has_served, &holders)
            }
            // No server that reported has ever belonged to the chain.
            None if self.has_records && holders.is_empty() => Replicas {
                missing: self.unreported.clone(),
                doubt: Some(Doubt::Lost),
                ..Replicas::default()
            },
            // The record is absent, or a server could not write it.
            _ => self.merge(&holders),
        }
    }

    fn choose_from_record(
        &self,
        hashes: HashRange,
        chain: &RecordedChain,
        has_served: bool,
        holders: &Holders,
    ) -> Replicas {
        // An emptied directory, or an old copy of one, does not stand for the member.
        let is_original = |report: &&&Report| match report.inventory.record.chain_at(hashes.first) {
            _ if self.rolled_back.contains(&report.server) => false,
            Some(own) => own.version == chain.version || !has_served,
            None => report.lacks_record(),
        };
        let staying =
            chain.replicas.iter().filter(|(_, state)| **state != Some(ReplicaState::Leaving));
        let mut chosen =
            Replicas { recorded_copies: Some(staying.clone().count()), ..Replicas::default() };
        for (server, state) in staying {
            if !self.reports.contains_key(server) {
                chosen.missing.insert(*server);
            }
            let Some(state) = *state else { continue };
            if self.reports.get(server).filter(is_original).is_none() {
                chosen.doubt = Some(Doubt::Unconfirmed);
            } else if state <= ReplicaState::Stale {
                chosen.members.insert(*server, state);
            }
        }
        if chosen.members.is_empty() {
            chosen.members = holders.keys().map(|server| (*server, ReplicaState::Stale)).collect();
            chosen.doubt = Some(if holders.is_empty() { Doubt::Lost } else { Doubt::Stale });
        }
        let others = holders.keys().filter(|server| !chosen.members.contains_key(server));
        chosen.spares = others.copied().collect();
        chosen
    }

    fn merge(&self, holders: &Holders) -> Replicas {
        let first = holders.values().next();
        // A replica without blocks also differs from one that has some.
        let differ = holders.values().any(|summary| Some(summary) != first)
            || (1..self.copies).contains(&holders.len());
        let doubt = match (self.unreported.is_empty(), holders.is_empty()) {
            (false, true) => Some(Doubt::Lost),
            _ if differ => Some(Doubt::Merged),
            (false, false) => Some(Doubt::Unconfirmed),
            (true, _) => None,
        };
        let members = holders.keys().map(|server| (*server, ReplicaState::Stale)).collect();
        Replicas { members, missing: self.unreported.clone(), doubt, ..Replicas::default() }
    }
}

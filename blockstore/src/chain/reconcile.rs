//! Plans which blocks a resync or backfill copies, as a pure function.
//!
//! Up-to-date members are authoritative, like the in-sync replicas of CRAQ and GFS. Other members
//! are overwritten, and their extra blocks deleted. Only if all members restarted does the highest
//! version among them win.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bug::Bug,
    ids::{BlockId, BlockVersion},
    protocol::{link::ReplicaState, message::Tombstone},
};

/// The blocks of one member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Inventory {
    /// The version of each block.
    pub(crate) blocks: BTreeMap<BlockId, BlockVersion>,
    /// Discards that may not have reached all members. Fully discarded blocks are absent from
    /// `blocks`.
    pub(crate) tombstones: Vec<Tombstone>,
}

impl Inventory {
    /// The last mutation of `block` that the member knows of, or zero.
    fn version(&self, block: BlockId) -> BlockVersion {
        self.blocks.get(&block).copied().unwrap_or_else(|| {
            let tombstones = self.tombstones.iter().filter(|tombstone| tombstone.touches(block));
            tombstones.map(|tombstone| tombstone.version).max().unwrap_or_default()
        })
    }
}

/// A block to copy to the members that have another version of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Transfer {
    pub(crate) block: BlockId,
    /// The target version; zero deletes the block. A tombstone's version also denotes a deleted
    /// block.
    pub(crate) version: BlockVersion,
    /// Positions of the members that have the target version, authoritative ones first.
    pub(crate) from: Vec<usize>,
    /// Positions of the members that need the target version.
    pub(crate) to: Vec<usize>,
}

/// Positions of the authoritative members: the up-to-date ones, or else the restarted ones. Empty
/// if no member has the data.
pub(crate) fn authoritative(states: &[ReplicaState]) -> Vec<usize> {
    let with_state = |wanted: &[ReplicaState]| -> Vec<usize> {
        let positions = states.iter().enumerate();
        positions
            .filter(|(_, state)| wanted.contains(state))
            .map(|(position, _)| position)
            .collect()
    };
    if Bug::HighestWins.is_enabled() {
        return (0..states.len()).collect();
    }
    let up_to_date = with_state(&[ReplicaState::Serving, ReplicaState::Leaving]);
    if up_to_date.is_empty() { with_state(&[ReplicaState::Stale]) } else { up_to_date }
}

/// Positions of members with an older version to fall back on, newest first, for pages of the
/// target version that have no good copy.
///
/// Non-empty only if all members restarted. Each then has every flushed write, so a write that one
/// of them lacks was never flushed.
pub(crate) fn fallback_sources(
    states: &[ReplicaState],
    inventories: &[Inventory],
    transfer: &Transfer,
) -> Vec<usize> {
    let mut sources = authoritative(states);
    let version = |position: &usize| inventories[*position].version(transfer.block);
    sources.retain(|position| {
        states[*position] == ReplicaState::Stale && version(position) < transfer.version
    });
    sources.sort_by_key(|position| std::cmp::Reverse(version(position)));
    sources
}

/// Lists the necessary transfers in block order. Both arguments are indexed by position in the
/// chain.
pub(crate) fn plan(states: &[ReplicaState], inventories: &[Inventory]) -> Vec<Transfer> {
    let authoritative = authoritative(states);
    let blocks: BTreeSet<BlockId> =
        inventories.iter().flat_map(|inventory| inventory.blocks.keys().copied()).collect();
    let version_at = |position: usize, block: BlockId| inventories[position].version(block);
    let mut plan = Vec::new();
    for block in blocks {
        let Some(version) = authoritative.iter().map(|position| version_at(*position, block)).max()
        else {
            break;
        };
        let positions = 0..states.len();
        let to: Vec<usize> = positions
            .clone()
            .filter(|position| {
                states[*position] != ReplicaState::Leaving
                    && version_at(*position, block) != version
            })
            .filter(|position| {
                states[*position] != ReplicaState::Syncing || !Bug::JoinEmpty.is_enabled()
            })
            .collect();
        if to.is_empty() {
            continue;
        }
        let mut from: Vec<usize> =
            positions.filter(|position| version_at(*position, block) == version).collect();
        from.sort_by_key(|position| !authoritative.contains(position));
        plan.push(Transfer { block, version, from, to });
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ChainVersion, Order, Volume};

    fn block(block: u64) -> BlockId {
        BlockId { volume: Volume(1), block }
    }

    fn version(chain: u64, order: u64) -> BlockVersion {
        BlockVersion { chain: ChainVersion(chain), order: Order(order) }
    }

    fn inventory(blocks: &[(u64, BlockVersion)]) -> Inventory {
        let blocks = blocks.iter().map(|(id, version)| (block(*id), *version)).collect();
        Inventory { blocks, tombstones: Vec::new() }
    }

    #[test]
    fn applied_write_is_copied_to_all() {
        let all = [ReplicaState::Serving, ReplicaState::Serving];
        let plan = plan(
            &all,
            &[
                inventory(&[(1, version(3, 9)), (2, version(1, 1))]),
                inventory(&[(2, version(1, 1))]),
            ],
        );
        let expected =
            Transfer { block: block(1), version: version(3, 9), from: vec![0], to: vec![1] };
        assert_eq!(plan, [expected]);
    }

    #[test]
    fn stale_member_revives_no_discarded_block() {
        let all = [ReplicaState::Serving, ReplicaState::Stale];
        let plan = plan(&all, &[inventory(&[]), inventory(&[(1, version(3, 9))])]);
        let expected = Transfer {
            block: block(1),
            version: BlockVersion::default(),
            from: vec![0],
            to: vec![1],
        };
        assert_eq!(plan, [expected]);
    }

    #[test]
    fn tombstone_deletes_only_older_versions() {
        let (old, discarded, later) = (version(3, 7), version(3, 8), version(3, 9));
        let (volume, last) = (Volume(1), 2 * crate::disk::BLOCK + 5);
        let tombstones = vec![Tombstone { volume, first: 0, last, version: discarded }];
        let first = Inventory { tombstones, ..inventory(&[(2, later)]) };
        let second = inventory(&[(0, old), (1, old), (2, later), (3, old)]);
        let plan = plan(&[ReplicaState::Serving, ReplicaState::Serving], &[first, second]);
        let expected =
            |id| Transfer { block: block(id), version: discarded, from: vec![0], to: vec![1] };
        let back = Transfer { block: block(3), version: old, from: vec![1], to: vec![0] };
        assert_eq!(plan, [expected(0), expected(1), back]);
    }

    #[test]
    fn higher_version_on_joiner_is_replaced() {
        // The second member applied a write that no other member received, and then lost its lease.
        let all = [ReplicaState::Serving, ReplicaState::Syncing];
        let plan =
            plan(&all, &[inventory(&[(1, version(3, 8))]), inventory(&[(1, version(3, 9))])]);
        assert_eq!(plan[0].version, version(3, 8));
        assert_eq!((&plan[0].from[..], &plan[0].to[..]), (&[0][..], &[1][..]));
    }

    #[test]
    fn highest_stale_version_wins_over_joiner() {
        let all = [ReplicaState::Stale, ReplicaState::Stale, ReplicaState::Syncing];
        let plan = plan(
            &all,
            &[
                inventory(&[(1, version(3, 8))]),
                inventory(&[(1, version(3, 9))]),
                inventory(&[(1, version(9, 9))]),
            ],
        );
        assert_eq!(plan[0].version, version(3, 9));
        assert_eq!((&plan[0].from[..], &plan[0].to[..]), (&[1][..], &[0, 2][..]));
    }

    #[test]
    fn fallback_requires_all_members_stale() {
        let inventories = [3, 9, 5].map(|order| inventory(&[(1, version(3, order))]));
        let all_stale = [ReplicaState::Stale; 3];
        let transfer = plan(&all_stale, &inventories).remove(0);
        assert_eq!(fallback_sources(&all_stale, &inventories, &transfer), [2, 0]);
        let one_up_to_date = [ReplicaState::Stale, ReplicaState::Serving, ReplicaState::Stale];
        assert_eq!(fallback_sources(&one_up_to_date, &inventories, &transfer), [0_usize; 0]);
    }

    #[test]
    fn leaving_member_is_only_a_source() {
        let all = [ReplicaState::Syncing, ReplicaState::Leaving];
        let plan =
            plan(&all, &[inventory(&[(2, version(1, 1))]), inventory(&[(1, version(3, 9))])]);
        assert_eq!(plan.len(), 2);
        assert!(plan.iter().all(|transfer| transfer.to == [0] && transfer.from == [1]));
    }

    #[test]
    fn joiners_are_never_authoritative() {
        assert!(plan(&[ReplicaState::Syncing], &[inventory(&[(1, version(1, 1))])]).is_empty());
        assert!(authoritative(&[ReplicaState::Syncing]).is_empty());
    }
}

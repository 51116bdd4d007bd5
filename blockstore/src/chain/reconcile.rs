//! Plans which blocks a resync or backfill copies, as a pure function.
//!
//! Up-to-date members are authoritative, like the in-sync replicas of CRAQ and GFS. Other members
//! are overwritten, and their extra blocks deleted. Only if all members restarted does the highest
//! version among them win.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bug::{self, Bug},
    ids::{BlockId, BlockVersion},
    protocol::{link::ReplicaState, message::Tombstone},
};

/// The blocks of one member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Holding {
    /// The version of each block.
    pub(crate) blocks: BTreeMap<BlockId, BlockVersion>,
    /// Discards that may not have reached all members. Fully discarded blocks are absent from
    /// `blocks`.
    pub(crate) swept: Vec<Tombstone>,
}

impl Holding {
    /// The last mutation of `block` that the member knows of, or zero.
    fn version(&self, block: BlockId) -> BlockVersion {
        self.blocks.get(&block).copied().unwrap_or_else(|| {
            let swept = self.swept.iter().filter(|swept| swept.touches(block));
            swept.map(|swept| swept.version).max().unwrap_or_default()
        })
    }
}

/// A block to copy to the members that have another version of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Bring {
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
pub(crate) fn judges(standings: &[ReplicaState]) -> Vec<usize> {
    let of = |wanted: &[ReplicaState]| -> Vec<usize> {
        let places = standings.iter().enumerate();
        places.filter(|(_, standing)| wanted.contains(standing)).map(|(place, _)| place).collect()
    };
    if bug::is_enabled(Bug::HighestWins) {
        return (0..standings.len()).collect();
    }
    let fresh = of(&[ReplicaState::Serving, ReplicaState::Leaving]);
    if fresh.is_empty() { of(&[ReplicaState::Stale]) } else { fresh }
}

/// Positions of members with an older version to fall back on, newest first, for pages of the
/// target version that have no good copy.
///
/// Non-empty only if all members restarted. Each then has every flushed write, so a write that one
/// of them lacks was never flushed.
pub(crate) fn older(standings: &[ReplicaState], holdings: &[Holding], bring: &Bring) -> Vec<usize> {
    let mut older = judges(standings);
    let version = |place: &usize| holdings[*place].version(bring.block);
    older
        .retain(|place| standings[*place] == ReplicaState::Stale && version(place) < bring.version);
    older.sort_by_key(|place| std::cmp::Reverse(version(place)));
    older
}

/// Lists the necessary transfers in block order. Both arguments are indexed by position in the
/// chain.
pub(crate) fn plan(standings: &[ReplicaState], holdings: &[Holding]) -> Vec<Bring> {
    let judges = judges(standings);
    let blocks: BTreeSet<BlockId> =
        holdings.iter().flat_map(|holding| holding.blocks.keys().copied()).collect();
    let has = |place: usize, block: BlockId| holdings[place].version(block);
    let mut plan = Vec::new();
    for block in blocks {
        let Some(version) = judges.iter().map(|place| has(*place, block)).max() else { break };
        let places = 0..standings.len();
        let to: Vec<usize> = places
            .clone()
            .filter(|place| {
                standings[*place] != ReplicaState::Leaving && has(*place, block) != version
            })
            .filter(|place| {
                standings[*place] != ReplicaState::Syncing || !bug::is_enabled(Bug::JoinEmpty)
            })
            .collect();
        if to.is_empty() {
            continue;
        }
        let mut from: Vec<usize> = places.filter(|place| has(*place, block) == version).collect();
        from.sort_by_key(|place| !judges.contains(place));
        plan.push(Bring { block, version, from, to });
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

    fn holding(blocks: &[(u64, BlockVersion)]) -> Holding {
        let blocks = blocks.iter().map(|(id, version)| (block(*id), *version)).collect();
        Holding { blocks, swept: Vec::new() }
    }

    #[test]
    fn applied_write_is_copied_to_all() {
        let all = [ReplicaState::Serving, ReplicaState::Serving];
        let plan = plan(
            &all,
            &[holding(&[(1, version(3, 9)), (2, version(1, 1))]), holding(&[(2, version(1, 1))])],
        );
        let expected =
            Bring { block: block(1), version: version(3, 9), from: vec![0], to: vec![1] };
        assert_eq!(plan, [expected]);
    }

    #[test]
    fn stale_member_revives_no_discarded_block() {
        let all = [ReplicaState::Serving, ReplicaState::Stale];
        let plan = plan(&all, &[holding(&[]), holding(&[(1, version(3, 9))])]);
        let expected =
            Bring { block: block(1), version: BlockVersion::default(), from: vec![0], to: vec![1] };
        assert_eq!(plan, [expected]);
    }

    #[test]
    fn tombstone_deletes_only_older_versions() {
        let (old, gone, later) = (version(3, 7), version(3, 8), version(3, 9));
        let (volume, last) = (Volume(1), 2 * crate::disk::BLOCK + 5);
        let swept = vec![Tombstone { volume, first: 0, last, version: gone }];
        let first = Holding { swept, ..holding(&[(2, later)]) };
        let second = holding(&[(0, old), (1, old), (2, later), (3, old)]);
        let plan = plan(&[ReplicaState::Serving, ReplicaState::Serving], &[first, second]);
        let expected = |id| Bring { block: block(id), version: gone, from: vec![0], to: vec![1] };
        let back = Bring { block: block(3), version: old, from: vec![1], to: vec![0] };
        assert_eq!(plan, [expected(0), expected(1), back]);
    }

    #[test]
    fn higher_version_on_joiner_is_replaced() {
        // The second member applied a write that no other member received, and then lost its lease.
        let all = [ReplicaState::Serving, ReplicaState::Syncing];
        let plan = plan(&all, &[holding(&[(1, version(3, 8))]), holding(&[(1, version(3, 9))])]);
        assert_eq!(plan[0].version, version(3, 8));
        assert_eq!((&plan[0].from[..], &plan[0].to[..]), (&[0][..], &[1][..]));
    }

    #[test]
    fn highest_stale_version_wins_over_joiner() {
        let all = [ReplicaState::Stale, ReplicaState::Stale, ReplicaState::Syncing];
        let plan = plan(
            &all,
            &[
                holding(&[(1, version(3, 8))]),
                holding(&[(1, version(3, 9))]),
                holding(&[(1, version(9, 9))]),
            ],
        );
        assert_eq!(plan[0].version, version(3, 9));
        assert_eq!((&plan[0].from[..], &plan[0].to[..]), (&[1][..], &[0, 2][..]));
    }

    #[test]
    fn fallback_requires_all_members_stale() {
        let held = [3, 9, 5].map(|order| holding(&[(1, version(3, order))]));
        let anew = [ReplicaState::Stale; 3];
        let bring = plan(&anew, &held).remove(0);
        assert_eq!(older(&anew, &held, &bring), [2, 0]);
        let one_is_fresh = [ReplicaState::Stale, ReplicaState::Serving, ReplicaState::Stale];
        assert_eq!(older(&one_is_fresh, &held, &bring), []);
    }

    #[test]
    fn leaving_member_is_only_a_source() {
        let all = [ReplicaState::Syncing, ReplicaState::Leaving];
        let plan = plan(&all, &[holding(&[(2, version(1, 1))]), holding(&[(1, version(3, 9))])]);
        assert_eq!(plan.len(), 2);
        assert!(plan.iter().all(|bring| bring.to == [0] && bring.from == [1]));
    }

    #[test]
    fn joiners_are_never_authoritative() {
        assert!(plan(&[ReplicaState::Syncing], &[holding(&[(1, version(1, 1))])]).is_empty());
        assert!(judges(&[ReplicaState::Syncing]).is_empty());
    }
}

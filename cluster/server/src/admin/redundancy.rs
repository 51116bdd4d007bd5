//! Counts the placement groups that lack copies.

use std::collections::BTreeSet;

use blockstore::{
    ids::ServerId,
    map::MapView,
    protocol::link::{Chain, ReplicaState},
};

/// The number of groups whose current replicas are in too few domains. `domain_of` returns `None`
/// for a server that is down. A group that is only being moved or split has all its replicas,
/// although its chain resyncs.
pub fn count_incomplete<D: Ord>(view: &MapView, domain_of: impl Fn(ServerId) -> Option<D>) -> u32 {
    let is_complete = |chain: &&Chain| {
        let current = chain.members.iter().filter(|it| it.standing == ReplicaState::Serving);
        let domains: BTreeSet<D> = current.filter_map(|it| domain_of(it.server)).collect();
        domains.len() >= usize::from(view.replication)
    };
    view.bits.groups().saturating_sub(view.chains.iter().filter(is_complete).count() as u32)
}

#[cfg(test)]
mod tests {
    use blockstore::{
        ids::{ChainVersion, Group, GroupBits, Incarnation},
        protocol::link::Member,
    };

    use super::*;

    /// One group that needs two replicas, and whose chain is resyncing.
    fn view(states: &[ReplicaState]) -> MapView {
        let member = |(standing, server): (&ReplicaState, u64)| Member {
            server: ServerId(server),
            incarnation: Incarnation(1),
            address: "host:1".parse().unwrap(),
            standing: *standing,
        };
        let chain = Chain {
            group: Group(0),
            version: ChainVersion(2),
            members: states.iter().zip(1..).map(member).collect(),
            equal: false,
            intact: ChainVersion(1),
            joiner: None,
            spare: Vec::new(),
        };
        MapView {
            version: 1,
            bits: GroupBits(0),
            replication: 2,
            chains: vec![chain],
            absent: vec![],
        }
    }

    #[test]
    fn split_or_moving_group_lacks_no_copy() {
        use ReplicaState::{Serving, Stale, Syncing};
        assert_eq!(count_incomplete(&view(&[Serving, Serving]), Some), 0);
        assert_eq!(count_incomplete(&view(&[Serving, Serving, Syncing]), Some), 0);
        assert_eq!(count_incomplete(&view(&[Serving, Stale]), Some), 1);
        assert_eq!(count_incomplete(&view(&[Serving, Serving]), |id| (id.0 == 1).then_some(id)), 1);
        assert_eq!(count_incomplete(&view(&[Serving, Serving]), |_| Some("rack")), 1);
    }
}

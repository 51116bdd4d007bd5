//! Transfers of leadership with scripted outcomes.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use replica::{Follower, GroupReport, Index, NodeReport, Term};
use world::testing::{test_world, virtual_time};

use super::*;

const GROUP: GroupId = GroupId(1);

struct Elections {
    leader: Mutex<u64>,
    /// The winner after each transfer, or `None` if the leader gives up.
    winners: Mutex<VecDeque<Option<u64>>>,
}

#[async_trait]
impl Coordinators for Elections {
    async fn survey(&self, _: Time) -> Survey {
        let me = NodeId(*self.leader.lock());
        let follower = |node| Follower {
            node,
            voter: true,
            matched: Index(1),
            chunks: None,
            rebuilding: false,
        };
        let status = Status {
            group: GROUP,
            me,
            role: replica::Role::Leader { term: Term(1), ready: true },
            term: Term(1),
            leader: Some(me),
            voters: (1..=3).map(NodeId).collect(),
            outgoing: Vec::new(),
            learners: Vec::new(),
            last: Index(1),
            commit: Index(1),
            applied: Index(1),
            checkpoint: Index(0),
            log_bytes: 0,
            rebuilding: false,
            version: wire::VERSIONS.newest,
            versions: wire::VERSIONS,
            followers: (1..=3).map(NodeId).filter(|it| *it != me).map(follower).collect(),
            stopped: None,
        };
        Survey::from_replies((1..=3).map(NodeId).map(|node| {
            let follows = replica::Role::Follower { leader: Some(me) };
            let role = if node == me { status.role } else { follows };
            let status = Status { me: node, role, ..status.clone() };
            let mut report = NodeReport::default();
            report.groups.push(GroupReport { status, book: BTreeMap::new() });
            (format!("127.0.0.1:{node}").parse().unwrap(), report)
        }))
    }

    async fn send(
        &self,
        _: &Address,
        _: (GroupId, AdminCommand),
        _: Time,
    ) -> Result<Result<(), replica::Error>, wire::Error> {
        let Some(winner) = self.winners.lock().pop_front().expect("too many transfers") else {
            return Ok(Err(replica::Error::Unchanged("too late".to_owned())));
        };
        *self.leader.lock() = winner;
        Ok(Ok(()))
    }
}

/// Coordinator 1 leads at first.
fn admin<'a>(world: &'a World, winners: &[Option<u64>]) -> RaftAdmin<'a> {
    let elections = Elections { leader: 1.into(), winners: Mutex::new(winners.to_vec().into()) };
    RaftAdmin::on(world, Box::new(elections), Duration::from_secs(50))
}

/// Transfers leadership to coordinator 2, and returns the leader.
async fn transfer(winners: &[Option<u64>]) -> Outcome<NodeId> {
    let world = test_world();
    let admin = admin(&world, winners);
    admin.transfer(&(GROUP, "locks".to_owned()), NodeId(2)).await?;
    Ok(admin.survey().await.leader(GROUP).unwrap().me)
}

#[virtual_time]
#[test]
async fn transfer_is_repeated_until_its_target_leads() {
    for winners in [&[Some(2)][..], &[Some(3), Some(2)], &[None, Some(3), None, Some(2)]] {
        assert_eq!(transfer(winners).await.unwrap(), NodeId(2), "{winners:?}");
    }
}

#[virtual_time]
#[test]
async fn transfer_fails_after_a_few_attempts() {
    for (winner, reason) in [(None, "too late"), (Some(3), "coordinator 3 has it")] {
        let failure = transfer(&[winner; 4]).await.unwrap_err();
        assert!(failure.kind == Kind::Failed && failure.to_string().contains(reason), "{failure}");
    }
}

#[virtual_time]
#[test]
async fn hand_over_needs_a_successor() {
    let (world, groups) = (test_world(), [(GROUP, "locks".to_owned())]);
    let admin = admin(&world, &[Some(1), Some(2)]);
    let failure = admin.hand_over_all(&groups, NodeId(1), &[NodeId(2), NodeId(3)]).await;
    assert!(failure.unwrap_err().to_string().contains("no other coordinator"));
    admin.hand_over_all(&groups, NodeId(1), &[NodeId(3)]).await.unwrap();
    assert_eq!(admin.survey().await.leader(GROUP).unwrap().me, NodeId(2));
}

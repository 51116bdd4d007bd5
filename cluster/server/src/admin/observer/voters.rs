//! Finds the coordinators that would not count if another one failed now.

use std::{collections::BTreeMap, time::Duration};

use client::coordinators::survey::Survey;
use futures_util::future::join_all;
use monitor::{ClusterState, Finding, Lag};
use nodes::NodeRecord;
use replica::{GroupId, Role, Status, StatusClient};
use wire::{Identity, NodeId, auth::Grant};
use world::{Address, World};

use crate::admin::raft_groups;

/// A member lags if it needs longer than this to apply what the leader had committed.
const MAX_LAG: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of one request for a coordinator's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// With this many voters, a coordinator that is no member counts as retired if its machine runs
/// without it.
const ENOUGH_VOTERS: usize = 3;

/// Compares the coordinators with the leaders in one survey.
pub(super) struct Voters<'a> {
    world: &'a World,
    me: Identity,
    survey: &'a Survey,
    leaders: Vec<&'a Status>,
}

impl<'a> Voters<'a> {
    pub(super) fn new(world: &'a World, me: Identity, survey: &'a Survey) -> Self {
        let groups = raft_groups::groups(survey.lock_shards().unwrap_or(1));
        let leaders = groups.iter().filter_map(|(group, _)| survey.leader(*group)).collect();
        Self { world, me, survey, leaders }
    }

    /// The groups without a leader, and the coordinators that are missing or lag. A member that is
    /// down is no finding.
    pub(super) async fn findings(
        &self,
        machines: &[NodeRecord],
        state: &ClusterState,
    ) -> Vec<Finding> {
        let (mut missing, mut lagging) = (Vec::new(), Vec::new());
        for (node, address) in self.expected(machines) {
            missing.push(self.missing(node, address, runs_other_servers(machines, node, state)));
        }
        for node in self.survey.members() {
            lagging.push(self.lagging(node));
        }
        let (missing, lagging) = tokio::join!(join_all(missing), join_all(lagging));
        self.leaderless_group()
            .into_iter()
            .chain(missing.into_iter().chain(lagging).flatten())
            .collect()
    }

    /// The finding for a cluster that has lost a coordinator's machine, if only two voters are left.
    pub(super) fn not_replaced(&self) -> Option<Finding> {
        let has_two = self.leaders.iter().any(|leader| leader.voters.len() == 2);
        has_two.then_some(Finding::CoordinatorNotReplaced)
    }

    /// Only requests for its locks would notice a lock shard without a leader.
    fn leaderless_group(&self) -> Option<Finding> {
        let has_leader = |group: GroupId| {
            let mut statuses =
                self.survey.replies().filter_map(|it| self.survey.status(it.0, group));
            statuses.any(|status| status.leader.is_some())
        };
        let mut groups = raft_groups::groups(self.survey.lock_shards()?).into_iter();
        let (_, group) = groups.find(|(group, _)| !has_leader(*group))?;
        Some(Finding::NoLeader { group })
    }

    /// The coordinators that should be in every group: those of the machines, the members of any
    /// group, and those that wait to be added.
    fn expected(&self, machines: &[NodeRecord]) -> BTreeMap<NodeId, Address> {
        let of_machine = |record: &NodeRecord| {
            let node = NodeId(record.coordinator().filter(|_| !record.machine.host.is_empty())?);
            Some((node, record.machine.address_of(&Grant::Coordinator(node)).ok()?))
        };
        let mut expected: BTreeMap<_, _> = machines.iter().filter_map(of_machine).collect();
        let members = self.survey.members();
        for (node, address, reply) in self.survey.replies() {
            if members.contains(&node) || reply.groups.iter().all(|it| it.status.rebuilding) {
                expected.entry(node).or_insert_with(|| address.clone());
            }
        }
        expected
    }

    async fn missing(
        &self,
        node: NodeId,
        address: Address,
        is_machine_up: bool,
    ) -> Option<Finding> {
        if self.leaders.iter().all(|leader| is_member(leader, node)) {
            return None;
        }
        let answers = self.survey.has_replied(node) || {
            let client = StatusClient::new(self.world, self.me, &address);
            client.fetch(self.world.clock.now() + STATUS_TIMEOUT).await.is_ok()
        };
        let has_enough = self.leaders.iter().all(|leader| leader.voters.len() >= ENOUGH_VOTERS);
        let is_retired = !answers && is_machine_up && has_enough;
        let address = answers.then(|| address.to_string());
        (!is_retired).then_some(Finding::CoordinatorMissing { node: node.0, address })
    }

    /// Under load a follower is always a little behind, so this waits for it.
    async fn lagging(&self, node: NodeId) -> Option<Finding> {
        let mut worst = self.first_lag(node, |group| self.survey.status(node, group))?;
        let address = self.survey.address(node)?;
        let client = StatusClient::new(self.world, self.me, address);
        let deadline = self.world.clock.now() + MAX_LAG;
        while worst.1 != Lag::Rebuilding && self.world.clock.now() < deadline {
            if let Ok(reply) = client.fetch(self.world.clock.now() + STATUS_TIMEOUT).await {
                let statuses = || reply.groups.iter().map(|report| &report.status);
                worst = self.first_lag(node, |group| statuses().find(|it| it.group == group))?;
            }
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
        let (leader, lag) = worst;
        let is_current = |other: &&NodeId| {
            let matched =
                leader.followers.iter().find(|it| it.node == **other).map(|it| it.matched);
            **other != node && self.survey.has_replied(**other) && matched >= Some(leader.commit)
        };
        let moved_to = Some(address.to_string());
        Some(Finding::CoordinatorLagging {
            node: node.0,
            group: raft_groups::name(leader.group),
            lag,
            moved_to: moved_to
                .filter(|it| self.recorded_address(leader, node).is_some_and(|old| old != it)),
            successor: leader.voters.iter().find(is_current).map(|node| node.0),
        })
    }

    /// The leader of the first group in which `node` lags, and how it does.
    fn first_lag<'s>(
        &self,
        node: NodeId,
        status_in: impl Fn(GroupId) -> Option<&'s Status>,
    ) -> Option<(&'a Status, Lag)> {
        let mut groups = self.leaders.iter().filter(|leader| is_member(leader, node));
        groups.find_map(|leader| Some((*leader, lag(leader, status_in(leader.group)?)?)))
    }

    /// The address at which `leader` calls `node`.
    fn recorded_address(&self, leader: &Status, node: NodeId) -> Option<&'a String> {
        let (.., reply) = self.survey.replies().find(|(other, ..)| *other == leader.me)?;
        let group = reply.groups.iter().find(|report| report.status.group == leader.group)?;
        group.book.get(&node).or_else(|| reply.peers.get(&node))
    }
}

fn runs_other_servers(machines: &[NodeRecord], coordinator: NodeId, state: &ClusterState) -> bool {
    let record = machines.iter().find(|record| record.coordinator() == Some(coordinator.0));
    let own = record.map(NodeRecord::block_servers).unwrap_or_default();
    state.servers_of(monitor::Role::Block).any(|server| server.up && own.contains(&server.node))
}

fn is_member(leader: &Status, node: NodeId) -> bool {
    leader.voters.contains(&node) || leader.learners.contains(&node)
}

fn lag(leader: &Status, member: &Status) -> Option<Lag> {
    if member.rebuilding || leader.learners.contains(&member.me) {
        return Some(Lag::Rebuilding);
    }
    match member.role {
        // A stopped coordinator counts as down.
        Role::Stopped => None,
        Role::Candidate | Role::Follower { leader: None } => Some(Lag::NoLeader),
        Role::Follower { .. } | Role::Leader { .. } => {
            let entries = leader.commit.0.saturating_sub(member.applied.0);
            (entries > 0).then_some(Lag::Entries(entries))
        }
    }
}

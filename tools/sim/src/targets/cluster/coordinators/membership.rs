//! The coordinators' side of `plumeria raft`: their status, and changes of their Raft group.

use raft::{Event, MemberId, Ticket};
use replica::{AdminCommand, Follower, GroupId, GroupReport, NodeReport, Role, Status};
use tokio::sync::oneshot;
use wire::{NodeId, VERSIONS};

use super::Coordinators;
use crate::targets::raft::Fault;

/// The group of the lock table. The simulated volume map has no Raft group.
pub(in crate::targets::cluster) const GROUP: GroupId = GroupId(1);

impl Coordinators {
    /// Returns the state of a member that can answer now.
    fn raft_status(&self, member_index: usize) -> Option<&raft::Status> {
        let group = &self.quorum.group;
        let is_running = group.members[member_index].paused <= group.now;
        group.statuses[member_index].as_ref().filter(|_| is_running)
    }

    /// Answers a query of a coordinator's status.
    pub(in crate::targets::cluster) fn report(&self, member_index: usize) -> Option<NodeReport> {
        let status = to_replica_status(self.raft_status(member_index)?);
        let mut report = NodeReport::default();
        report.groups.push(GroupReport { status, book: [].into() });
        Some(report)
    }

    /// Passes `command` to a member. The result is dropped if the member is down or crashes.
    pub(in crate::targets::cluster) fn execute(
        &mut self,
        member_index: usize,
        command: &AdminCommand,
    ) -> oneshot::Receiver<Result<(), replica::Error>> {
        let (sender, result) = oneshot::channel();
        let Some(status) = self.raft_status(member_index) else { return result };
        let ticket = Ticket(self.quorum.group.events);
        let event = match command {
            AdminCommand::Change(change) => {
                Event::Change { ticket, target: change.target(&status.configuration) }
            }
            AdminCommand::Transfer(to) => Event::Transfer { ticket, to: MemberId(to.0) },
        };
        self.quorum.group.members[member_index].admin_requests.insert(ticket, sender);
        self.quorum.group.step(member_index, event);
        result
    }

    /// Stops the restores from images, for a change of the members. Returns false while one of them
    /// has not recovered.
    pub(in crate::targets::cluster) fn begin_change(&mut self) -> bool {
        self.is_changing = true;
        self.are_intact()
    }

    /// Allows restores again if the leader counts the member as a voter. Returns whether it does.
    pub(in crate::targets::cluster) fn end_change(&mut self, member_index: usize) -> bool {
        let group = &self.quorum.group;
        let leader = group.leader().and_then(|leader| group.statuses[leader].as_ref());
        let id = group.members[member_index].id;
        self.is_changing = !leader.is_some_and(|it| it.configuration.voters.contains(&id));
        !self.is_changing
    }

    /// Restarts a coordinator with an empty directory and `joining = true`.
    pub(in crate::targets::cluster) fn reinstall(&mut self, member_index: usize) {
        let group = &mut self.quorum.group;
        group.crash(member_index, Fault::EmptyDisk);
        group.members[member_index].disk.replace();
        group.members[member_index].config.voters.clear();
        group.discard_image();
    }
}

fn to_replica_status(status: &raft::Status) -> Status {
    let node = |id: MemberId| NodeId(id.0);
    let nodes = |ids: &[MemberId]| ids.iter().copied().map(node).collect();
    let follower = |it: &raft::FollowerStatus| Follower {
        node: node(it.id),
        voter: it.voter,
        matched: it.matched,
        chunks: it.chunks,
        rebuilding: it.rebuilding,
    };
    let leader = status.leader.map(node);
    Status {
        group: GROUP,
        me: node(status.id),
        role: match status.role {
            raft::Role::Leader { ready } => Role::Leader { term: status.term, ready },
            raft::Role::Follower { .. } => Role::Follower { leader },
            raft::Role::Candidate => Role::Candidate,
        },
        term: status.term,
        leader,
        voters: nodes(&status.configuration.voters),
        outgoing: nodes(&status.configuration.outgoing),
        learners: nodes(&status.configuration.learners),
        last: status.last,
        commit: status.commit,
        applied: status.applied,
        checkpoint: status.checkpoint,
        log_bytes: status.log_bytes as u64,
        rebuilding: status.rebuilding,
        version: VERSIONS.newest,
        versions: VERSIONS,
        followers: status.followers.iter().map(follower).collect(),
        stopped: None,
    }
}

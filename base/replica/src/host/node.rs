//! The Raft node of a hosted group, and the callers that wait for its effects.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::{Event, Index, Node, Sequence, Term, Ticket};
use wire::NodeId;
use world::Time;

use super::{
    command::Command,
    request::{Reply, Request, Step, Waiter},
};
use crate::{
    config::{member, node},
    error::Error,
    session::LogTime,
};

/// The Raft node and the callers that wait for it.
pub(crate) struct Core {
    pub(crate) node: Node,
    pub(super) next_ticket: u64,
    /// Proposals that the node has not yet accepted or refused.
    pub(super) proposals: BTreeMap<Ticket, Reply<Bytes>>,
    /// Reads in progress, each with its `leader` flag.
    pub(super) reads: BTreeMap<Ticket, (Reply<()>, bool)>,
    /// Membership changes and leadership transfers in progress.
    pub(super) admin_requests: BTreeMap<Ticket, Reply<()>>,
    /// Proposals that are in the log, by index.
    pub(super) appended: BTreeMap<Index, Waiter>,
    /// The log time and the clock time at which this node became leader.
    pub(super) log_time_base: (LogTime, Time),
    pub(super) role: raft::Role,
    /// The last persist issued. A persist is in flight while this is ahead of `stored`.
    pub(super) issued: Sequence,
    /// The last persist completed.
    pub(super) stored: Sequence,
    /// The earliest time of the next query of the leader's status.
    pub(super) next_leader_query: Time,
    /// Set while `node` is being replaced during bootstrap. Events are dropped meanwhile.
    pub(crate) paused: bool,
    /// Why the group has stopped.
    pub(crate) stopped: Option<String>,
}

impl Core {
    pub(crate) fn new(node: Node) -> Self {
        Self {
            node,
            next_ticket: 1,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            admin_requests: BTreeMap::new(),
            appended: BTreeMap::new(),
            log_time_base: (LogTime::default(), Time::ZERO),
            role: raft::Role::Follower { leader: None },
            issued: Sequence::default(),
            stored: Sequence::default(),
            next_leader_query: Time::ZERO,
            paused: false,
            stopped: None,
        }
    }

    /// Replaces the node with a new one that has no persist in flight.
    pub(crate) fn replace(&mut self, node: Node) {
        self.node = node;
        (self.issued, self.stored) = (Sequence::default(), Sequence::default());
        self.paused = false;
    }

    fn ticket(&mut self) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        ticket
    }

    /// Returns the log time for a command proposed at `now`.
    fn stamp(&self, now: Time) -> LogTime {
        let (from, since) = self.log_time_base;
        let elapsed = u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX);
        LogTime(from.0.saturating_add(elapsed))
    }

    /// Returns whether a persist is in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.issued > self.stored
    }

    /// Returns whether commands wait for the persist in flight. A follower refuses them at once,
    /// because its disk may hang.
    pub(super) fn batches_commands(&self) -> bool {
        self.is_leader() && self.is_busy()
    }

    pub(super) fn is_leader(&self) -> bool {
        matches!(self.role, raft::Role::Leader { .. })
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        match self.role {
            raft::Role::Follower { leader } => leader.map(node),
            _ => None,
        }
    }

    fn propose(&mut self, now: Time, command: &Command, reply: Reply<Bytes>) {
        let ticket = self.ticket();
        self.proposals.insert(ticket, reply);
        let command = command.encode();
        self.node.handle(now.as_duration(), Event::Propose { ticket, command });
    }

    pub(super) fn handle_request(&mut self, now: Time, request: Request, steps: &mut Vec<Step>) {
        let at = now.as_duration();
        match request {
            Request::Plain(command, reply) => self.propose(now, &Command::Plain(command), reply),
            Request::Once(caller, command, reply) => {
                self.propose(now, &Command::Call(self.stamp(now), caller, command), reply);
            }
            Request::Enrol(reply) => self.propose(now, &Command::Enrol(self.stamp(now)), reply),
            Request::SetAddresses(addresses, reply) => {
                self.propose(now, &Command::SetAddresses(addresses), reply);
            }
            Request::Upgrade(version, reply) => {
                self.propose(now, &Command::Upgrade(version), reply);
            }
            Request::Read { leader: true, reply, .. } if !self.is_leader() => {
                let leader = self.leader();
                steps.push(Step::Complete(reply, Err(Error::NotLeader { leader })));
            }
            Request::Read { mode, leader, reply } => {
                let ticket = self.ticket();
                self.reads.insert(ticket, (reply, leader));
                self.node.handle(at, Event::Read { ticket, mode });
            }
            Request::Change(change, reply) => {
                let ticket = self.ticket();
                self.admin_requests.insert(ticket, reply);
                let target = change.target(&self.node.status().configuration);
                self.node.handle(at, Event::Change { ticket, target });
            }
            Request::Transfer(to, reply) => {
                let ticket = self.ticket();
                self.admin_requests.insert(ticket, reply);
                self.node.handle(at, Event::Transfer { ticket, to: member(to) });
            }
        }
    }

    /// Returns whether the node is running and still rebuilding.
    pub(super) fn is_rebuilding(&self) -> bool {
        self.node.status().rebuilding && self.stopped.is_none() && !self.paused
    }

    /// Returns whether the node is rebuilding and has neither a term nor entries.
    pub(super) fn is_blank(&self) -> bool {
        let status = self.node.status();
        self.is_rebuilding() && status.term == Term::ZERO && status.last == Index::ZERO
    }
}

//! Linearizable reads at the leader (ReadIndex; thesis, section 6.4).
//!
//! One heartbeat round confirms all reads that were waiting when it began. A read that arrives
//! during a round waits for the next one, because an earlier round does not prove leadership at the
//! time of the read. A lease read needs no round while the lease is valid (section 6.4.1). A
//! follower gets the read index in a reply; a local read waits until that index is applied.

use std::collections::VecDeque;
use std::time::Duration;

use crate::bug::Bug;
use crate::effect::Effect;
use crate::ids::{Index, MemberId, Round, Sequence, Serial, Ticket};
use crate::message::{Body, ReadMode};
use crate::node::{Node, State};

/// The origin of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client of this node.
    Local(Ticket),
    /// A follower's ReadIndex request.
    Follower(MemberId, Serial),
}

/// The reads of a leader, by stage.
#[derive(Default)]
pub(crate) struct Reads {
    /// Reads that wait for the next round.
    waiting: Vec<Requester>,
    /// Reads that the round in flight will confirm.
    in_flight: Option<Batch>,
    /// Confirmed local reads that wait for the state machine to reach their index.
    confirmed: VecDeque<(Index, Ticket)>,
}

struct Batch {
    round: Round,
    index: Index,
    requesters: Vec<Requester>,
}

impl Reads {
    pub(crate) fn add(&mut self, requester: Requester) {
        match &mut self.in_flight {
            Some(batch) if Bug::ReadJoinsRound.is_enabled() => batch.requesters.push(requester),
            _ => self.waiting.push(requester),
        }
    }

    /// Returns whether reads are waiting and no round is in flight for reads.
    pub(crate) fn wants_round(&self) -> bool {
        self.in_flight.is_none() && !self.waiting.is_empty()
    }

    /// Assigns the waiting reads to `round`, with the commit index `index` as their read index.
    pub(crate) fn begin(&mut self, round: Round, index: Index) {
        let requesters = std::mem::take(&mut self.waiting);
        self.in_flight = Some(Batch { round, index, requesters });
    }

    /// Confirms the batch in flight if `round` covers it. Returns the read index and the follower
    /// requests to reply to.
    pub(crate) fn confirm(&mut self, round: Round) -> Option<(Index, Vec<(MemberId, Serial)>)> {
        let Batch { index, requesters, .. } = self
            .in_flight
            .take_if(|batch| batch.round <= round || Bug::ReadUnproven.is_enabled())?;
        let mut others = Vec::new();
        for requester in requesters {
            match requester {
                Requester::Local(ticket) => self.confirmed.push_back((index, ticket)),
                Requester::Follower(member, serial) => others.push((member, serial)),
            }
        }
        Some((index, others))
    }

    /// Removes the next confirmed read whose index is at most `applied`.
    fn pop_ready(&mut self, applied: Index) -> Option<(Index, Ticket)> {
        self.confirmed.pop_front_if(|(index, _)| *index <= applied)
    }

    /// Returns all incomplete reads.
    pub(crate) fn abandon(self) -> impl Iterator<Item = Requester> {
        let in_flight = self.in_flight.into_iter().flat_map(|b| b.requesters);
        let confirmed = self.confirmed.into_iter().map(|(_, ticket)| Requester::Local(ticket));
        confirmed.chain(in_flight).chain(self.waiting)
    }
}

impl Node {
    /// Serves a read from the lease if allowed, and otherwise queues it for a round.
    pub(crate) fn read_at_leader(&mut self, requester: Requester, mode: ReadMode) {
        let lease_valid = self
            .lease_expiry()
            .is_some_and(|end| self.now < end || Bug::LeaseWithoutEnd.is_enabled());
        let use_lease = mode == ReadMode::Lease && lease_valid;
        let (commit, State::Leader(leader)) = (self.commit, &mut self.state) else { return };
        match requester {
            _ if !use_lease => leader.reads.add(requester),
            Requester::Local(ticket) => leader.reads.confirmed.push_back((commit, ticket)),
            Requester::Follower(to, serial) => self.send_read_index(to, serial, Some(commit)),
        }
    }

    /// Handles a follower's ReadIndex request.
    pub(crate) fn handle_read_index(&mut self, from: MemberId, serial: Serial, mode: ReadMode) {
        match self.state {
            State::Leader(_) => self.read_at_leader(Requester::Follower(from, serial), mode),
            _ => self.send_read_index(from, serial, None),
        }
    }

    pub(crate) fn send_read_index(&mut self, to: MemberId, serial: Serial, index: Option<Index>) {
        let after = if index.is_some() { Sequence::ZERO } else { self.persist_for_hard() };
        self.send(to, Body::ReadIndexReply { serial, index }, after);
    }

    /// Returns the lease's expiry time, if this leader has a lease and has committed in its term.
    pub(crate) fn lease_expiry(&self) -> Option<Duration> {
        let State::Leader(leader) = &self.state else { return None };
        let length = if Bug::LongLease.is_enabled() {
            self.config.election_max
        } else {
            self.config.lease()
        };
        leader.lease.end(length).filter(|_| self.commit >= leader.first)
    }

    /// Starts a round for the waiting reads, unless one is in flight.
    pub(crate) fn begin_reads(&mut self) {
        let (commit, sent) = (self.commit, self.clock);
        let State::Leader(leader) = &mut self.state else { return };
        let commit_known = commit >= leader.first || Bug::ReadBeforeNoop.is_enabled();
        if leader.reads.wants_round() && commit_known {
            let round = leader.begin_round(sent);
            leader.force_heartbeat = true;
            leader.reads.begin(round, commit);
        }
    }

    /// Confirms the lease and the reads up to the newest round that a quorum has acknowledged.
    pub(crate) fn confirm_reads(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let round = leader.quorum_value(self, leader.round, |p| p.round);
        let State::Leader(leader) = &mut self.state else { return };
        leader.lease.confirm(round);
        let Some((index, others)) = leader.reads.confirm(round) else { return };
        for (to, serial) in others {
            self.send_read_index(to, serial, Some(index));
        }
    }

    /// Completes the reads whose index the state machine has applied.
    pub(crate) fn release_reads(&mut self) {
        if !self.outbox.is_done(self.restoring) && !Bug::ReadBeforeRestore.is_enabled() {
            return;
        }
        self.release_follower_reads();
        let (applied, State::Leader(leader)) = (self.applied, &mut self.state) else { return };
        while let Some((index, ticket)) = leader.reads.pop_ready(applied) {
            self.outbox.push(Effect::ReadReady { ticket, index });
        }
    }
}

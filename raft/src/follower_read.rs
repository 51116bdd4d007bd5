//! Follower reads: the follower gets a read index from the leader and serves the reads from its own
//! state machine (thesis, section 6.4).
//!
//! One ReadIndex request is in flight at a time, and it covers all waiting reads of one mode. The
//! request is resent if no reply arrives, and fails after an election timeout or a leader change.
//! The leader's side is in `read`.

use std::collections::VecDeque;
use std::time::Duration;

use crate::effect::Effect;
use crate::ids::{Index, MemberId, Serial, Ticket};
use crate::message::{Body, ReadMode};
use crate::node::{Node, State};
use crate::read::Requester;

/// The reads of a follower, by stage.
#[derive(Default)]
pub(crate) struct FollowerReads {
    /// Reads that no request covers yet.
    waiting: VecDeque<(Ticket, ReadMode)>,
    in_flight: Option<ReadIndexRequest>,
    /// Reads that have their read index and wait for the state machine to reach it.
    confirmed: VecDeque<(Index, Vec<Ticket>)>,
}

/// A ReadIndex request to the leader, and the reads that it covers.
struct ReadIndexRequest {
    serial: Serial,
    mode: ReadMode,
    tickets: Vec<Ticket>,
    started_at: Duration,
    /// When the request was last sent or resent.
    sent_at: Duration,
}

impl FollowerReads {
    /// Returns when the request in flight must be resent or failed.
    pub(crate) fn deadline(&self, node: &Node) -> Option<Duration> {
        let in_flight = self.in_flight.as_ref()?;
        let resend_at = in_flight.sent_at + node.config.heartbeat * 2;
        Some(resend_at.min(in_flight.started_at + node.config.election_max))
    }
}

impl Node {
    /// Handles a client's read in any role.
    pub(crate) fn handle_read(&mut self, ticket: Ticket, mode: ReadMode) {
        match &mut self.state {
            State::Leader(_) => self.read_at_leader(Requester::Local(ticket), mode),
            State::Follower(follower) if follower.leader.is_some() => {
                self.follower_reads.waiting.push_back((ticket, mode));
            }
            _ => self.outbox.push(Effect::ReadRefused { ticket, leader: None }),
        }
    }

    /// Sends a ReadIndex request for the waiting reads, unless one is in flight.
    pub(crate) fn request_read_index(&mut self) {
        let State::Follower(follower) = &self.state else { return };
        let Some(leader) = follower.leader else { return };
        let (None, Some((_, mode))) =
            (&self.follower_reads.in_flight, self.follower_reads.waiting.front())
        else {
            return;
        };
        let mode = *mode;
        let waiting = std::mem::take(&mut self.follower_reads.waiting);
        let (batch, later): (VecDeque<_>, VecDeque<_>) =
            waiting.into_iter().partition(|(_, other)| *other == mode);
        self.follower_reads.waiting = later;
        self.serial = Serial(self.serial.0.wrapping_add(1));
        let tickets = batch.into_iter().map(|(ticket, _)| ticket).collect();
        let (serial, started_at) = (self.serial, self.now);
        self.follower_reads.in_flight =
            Some(ReadIndexRequest { serial, mode, tickets, started_at, sent_at: started_at });
        self.send(leader, Body::ReadIndex { serial, mode }, self.persist_for_hard());
    }

    /// Resends the request in flight if its reply is late, or fails it after an election timeout.
    pub(crate) fn retry_read_index(&mut self) {
        let (now, config) = (self.now, &self.config);
        let (resend_interval, timeout) = (config.heartbeat * 2, config.election_max);
        let Some(in_flight) = &mut self.follower_reads.in_flight else { return };
        if now >= in_flight.started_at + timeout {
            self.refuse_follower_reads(self.leader(), false);
        } else if now >= in_flight.sent_at + resend_interval {
            in_flight.sent_at = now;
            let body = Body::ReadIndex { serial: in_flight.serial, mode: in_flight.mode };
            if let Some(leader) = self.leader() {
                self.send(leader, body, self.persist_for_hard());
            }
        }
    }

    pub(crate) fn handle_read_index_reply(&mut self, serial: Serial, index: Option<Index>) {
        let Some(in_flight) =
            self.follower_reads.in_flight.take_if(|request| request.serial == serial)
        else {
            return;
        };
        match index {
            Some(index) => self.follower_reads.confirmed.push_back((index, in_flight.tickets)),
            None => {
                let leader = self.leader();
                for ticket in in_flight.tickets {
                    self.outbox.push(Effect::ReadRefused { ticket, leader });
                }
            }
        }
    }

    /// Refuses the reads of the request in flight and, with `include_waiting`, all other waiting
    /// reads.
    pub(crate) fn refuse_follower_reads(
        &mut self,
        leader: Option<MemberId>,
        include_waiting: bool,
    ) {
        let in_flight =
            self.follower_reads.in_flight.take().into_iter().flat_map(|request| request.tickets);
        let mut tickets: Vec<Ticket> = in_flight.collect();
        if include_waiting {
            tickets.extend(self.follower_reads.waiting.drain(..).map(|(ticket, _)| ticket));
        }
        for ticket in tickets {
            self.outbox.push(Effect::ReadRefused { ticket, leader });
        }
    }

    /// Completes the reads whose index the state machine has applied.
    pub(crate) fn release_follower_reads(&mut self) {
        let applied = self.applied;
        while let Some((index, tickets)) =
            self.follower_reads.confirmed.pop_front_if(|(at, _)| *at <= applied)
        {
            for ticket in tickets {
                self.outbox.push(Effect::ReadReady { ticket, index });
            }
        }
    }
}

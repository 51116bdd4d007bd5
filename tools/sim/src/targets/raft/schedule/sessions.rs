//! Clients with sessions, which record the history for the linearizability check.
//!
//! Each session has one operation in flight, retries it until it gets a reply, and sometimes
//! abandons it. A retry keeps its sequence number, so the operation takes effect once. An abandoned
//! operation has an unknown outcome. It can no longer take effect after the session's next command
//! completes, because the store rejects old sequence numbers.

use std::{collections::BTreeMap, time::Duration};

use raft::{Event, MemberId, ReadMode, Ticket};

use super::{Actor, Schedule};
use crate::{
    linearizability::{Operation, Outcome},
    runtime::rng::Rng,
    targets::raft::{
        command::{Command, Reply, Request, Step, Value},
        group::ClientReply,
        model::History,
    },
};

/// Values of this length are not appended to.
const MAX_VALUE_LEN: usize = 6;

/// One attempt of a session's operation.
#[derive(Debug)]
pub(super) struct Attempt {
    ticket: Ticket,
    payload: Payload,
}

#[derive(Clone, Debug)]
enum Payload {
    /// A command that goes through the log.
    Command(Step),
    /// A read that bypasses the log.
    Read(u8, ReadMode),
}

struct Pending {
    called: u64,
    payload: Payload,
    tickets: Vec<Ticket>,
    since: Duration,
}

struct Session {
    client: u32,
    sequence: u32,
    hint: usize,
    /// Whether `hint` comes from a redirect and should be used for the next attempt.
    redirected: bool,
    /// The timer generation. Timers of earlier generations are ignored.
    generation: u64,
    pending: Option<Pending>,
    /// The last value read from each key.
    known: BTreeMap<u8, Option<Value>>,
    /// History indexes of the commands abandoned since the last completed one.
    abandoned: Vec<usize>,
}

/// All sessions of a schedule.
pub(super) struct Sessions {
    sessions: Vec<Session>,
    tickets: BTreeMap<Ticket, usize>,
    history: History,
    /// The logical clock of the history.
    clock: u64,
    /// The id of the last write.
    number: u32,
    keys: u64,
}

impl Sessions {
    pub(super) fn new(rng: &mut Rng, members: usize) -> Self {
        let sessions = (1..=rng.between(2, 6)).map(|client| Session {
            client: client as u32,
            sequence: 0,
            hint: rng.pick(members),
            redirected: false,
            generation: 0,
            pending: None,
            known: BTreeMap::new(),
            abandoned: Vec::new(),
        });
        Self {
            sessions: sessions.collect(),
            tickets: BTreeMap::new(),
            history: Vec::new(),
            clock: 0,
            number: 0,
            keys: rng.between(1, 4),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.sessions.len()
    }

    pub(super) fn waits_for(&self, ticket: Ticket) -> bool {
        self.tickets.contains_key(&ticket)
    }

    /// Returns whether no operation is in flight.
    pub(super) fn are_idle(&self) -> bool {
        self.sessions.iter().all(|s| s.pending.is_none())
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Generates the session's next operation.
    fn generate(&mut self, session: usize, rng: &mut Rng, mode: ReadMode) -> Payload {
        let key = rng.between(0, self.keys) as u8;
        self.number += 1;
        let number = self.number;
        let Session { known, sequence, client, .. } = &mut self.sessions[session];
        let output = known.get(&key).cloned().flatten();
        let request = match rng.pick(10) {
            0..=4 => return Payload::Read(key, mode),
            5 => Request::Get,
            6 => Request::Cas(output, number),
            7 if output.as_ref().is_none_or(|v| v.len() < MAX_VALUE_LEN) => Request::Append(number),
            8 => Request::Delete,
            _ => Request::Put(number),
        };
        *sequence += 1;
        Payload::Command(Step { client: *client, sequence: *sequence, key, request })
    }

    /// Completes the pending operation, or abandons it if `output` is `None`.
    fn close(&mut self, session: usize, output: Option<Reply>) {
        let at = self.tick();
        let session = &mut self.sessions[session];
        let Some(pending) = session.pending.take() else { return };
        for ticket in &pending.tickets {
            self.tickets.remove(ticket);
        }
        let (key, request, logged) = match pending.payload {
            Payload::Command(step) => (step.key, step.request, true),
            Payload::Read(key, _) => (key, Request::Get, false),
        };
        if let Some(Reply::Value(value)) = &output {
            session.known.insert(key, value.clone());
        }
        let outcome = match output {
            Some(output) => {
                if logged {
                    for abandoned in session.abandoned.drain(..) {
                        self.history[abandoned].outcome = Outcome::Unknown { until: Some(at) };
                    }
                }
                Outcome::Returned { at, output }
            }
            // An abandoned read constrains nothing.
            None if !logged || request == Request::Get => return,
            None => {
                session.abandoned.push(self.history.len());
                Outcome::Unknown { until: None }
            }
        };
        let (client, called) = (u64::from(session.client), pending.called);
        self.history.push(Operation { client, called, input: (key, request), outcome });
    }

    /// Returns the history. Operations still in flight count as abandoned.
    pub(super) fn take_history(&mut self) -> History {
        for session in 0..self.count() {
            self.close(session, None);
        }
        std::mem::take(&mut self.history)
    }
}

/// Counts the operations with an unknown outcome.
pub(super) fn unknown(history: &History) -> u64 {
    history.iter().filter(|o| matches!(o.outcome, Outcome::Unknown { .. })).count() as u64
}

impl Schedule {
    /// Handles a session's timer: starts, retries or abandons an operation.
    pub(super) fn session(&mut self, session: usize, generation: u64) {
        if self.sessions.sessions[session].generation != generation {
            return;
        }
        let now = self.group.now;
        let finished = self.healed.as_ref().is_some_and(|h| h.wrote && h.read);
        match &self.sessions.sessions[session].pending {
            None if finished => return,
            None => {
                let mode = self.read_mode();
                let payload = self.sessions.generate(session, &mut self.rng, mode);
                let called = self.sessions.tick();
                let pending = Pending { called, payload, tickets: Vec::new(), since: now };
                self.sessions.sessions[session].pending = Some(pending);
            }
            Some(pending) => {
                let overdue = now > pending.since + Duration::from_millis(1500);
                // Each unknown outcome doubles the checker's search space.
                let may_abandon = self.sessions.sessions[session].abandoned.len() < 2;
                if overdue && may_abandon && self.healed.is_none() && self.rng.chance(50) {
                    self.sessions.close(session, None);
                    return self.set_timer(session, 20);
                }
                let any = self.rng.pick(self.group.members.len());
                let state = &mut self.sessions.sessions[session];
                if !std::mem::take(&mut state.redirected) {
                    state.hint = any;
                }
            }
        }
        self.send_attempt(session);
    }

    /// Sets the session's timer to fire within `max_millis`.
    fn set_timer(&mut self, session: usize, max_millis: u64) {
        let at = self.group.now + self.rng.millis(1, max_millis);
        let state = &mut self.sessions.sessions[session];
        state.generation += 1;
        let generation = state.generation;
        self.group.at(at, Actor::Session { session, generation });
    }

    /// Sends the pending operation to the presumed leader.
    fn send_attempt(&mut self, session: usize) {
        let ticket = self.next_ticket();
        let timeout_millis = self.rng.between(40, 400);
        let state = &mut self.sessions.sessions[session];
        let Some(pending) = &mut state.pending else { return };
        pending.tickets.push(ticket);
        let asked = Box::new(Attempt { ticket, payload: pending.payload.clone() });
        let member_index = state.hint;
        self.sessions.tickets.insert(ticket, session);
        if !self.drops_message() {
            let at = self.group.now + self.group.net.client_latency();
            self.group.at(at, Actor::Request { member_index, asked });
        }
        self.set_timer(session, timeout_millis);
    }

    /// Delivers a session's request, which may be long obsolete.
    pub(super) fn deliver_request(&mut self, member_index: usize, asked: Box<Attempt>) {
        let member = &mut self.group.members[member_index];
        if member.paused > self.group.now {
            let at = member.paused;
            return self.group.at(at, Actor::Request { member_index, asked });
        }
        if member.node.is_none() {
            return;
        }
        let ticket = asked.ticket;
        let event = match asked.payload {
            Payload::Command(step) => {
                let command = Command { ticket, step: Some(step) }.encode();
                Event::Propose { ticket, command }
            }
            Payload::Read(key, mode) => {
                member.reading.insert(ticket, key);
                Event::Read { ticket, mode }
            }
        };
        self.group.step(member_index, event);
    }

    /// Delivers a reply. A reply to any attempt completes the pending operation.
    pub(super) fn deliver_reply(&mut self, message: ClientReply) {
        let (ticket, reply) = match message {
            ClientReply::Refused(ticket, leader) => return self.redirect(ticket, leader),
            ClientReply::Done(ticket, reply) => (ticket, reply),
            ClientReply::Value(ticket, value) => (ticket, Some(Reply::Value(value))),
        };
        let Some(session) = self.sessions.tickets.get(&ticket).copied() else { return };
        if reply.is_none() || reply == Some(Reply::Stale) {
            let payload = format!("pending command {ticket:?} got the reply {reply:?}");
            self.group.violation.get_or_insert(("no duplicate apply", payload));
            return;
        }
        self.sessions.close(session, reply);
        self.set_timer(session, 30);
    }

    fn redirect(&mut self, ticket: Ticket, leader: Option<MemberId>) {
        let Some(session) = self.sessions.tickets.get(&ticket).copied() else { return };
        let state = &mut self.sessions.sessions[session];
        if state.pending.as_ref().and_then(|pending| pending.tickets.last()) != Some(&ticket) {
            return;
        }
        let known = leader.map(|l| l.0 as usize - 1).filter(|l| *l < self.group.members.len());
        let fallback = self.rng.pick(self.group.members.len());
        state.hint = known.unwrap_or(fallback);
        state.redirected = true;
        // Back off for longer if the leader is unknown.
        let max_millis = if known.is_some() { 3 } else { 60 };
        let at = self.group.now + self.rng.millis(1, max_millis);
        state.generation += 1;
        let generation = state.generation;
        self.group.at(at, Actor::Session { session, generation });
    }
}

//! Transcript commands for clerk machines, whose messages are delivered step by step.
//!
//! - `clerk NAME..` creates clerks.
//! - `acquire C SPAN MODE [extend SPAN] [try]` acquires, `prefetch C N,N MODE` hints, and
//!   `cancel-acquire C tN` cancels.
//! - `send C [lost]` sends a batch, `deliver C [N]` delivers events, and `reconnect C` reopens the
//!   stream.
//! - `flushed C rN` completes a revocation, `unpin C pN` drops a pin, and `evict C SPAN` releases.
//! - `time C SECONDS` sets the clock, and `evict-idle C SPAN SECONDS LIMIT` releases idle locks.
//! - `advisory-lock C ..` is like `advisory`; `advisory-cancel C tN` cancels that request and
//!   `advisory-abandon C tN` abandons it.
//! - `state C` prints the held locks, `closing C` starts closing, and `end C` expires the session.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use world::Time;

use super::{interpreter::Interpreter, syntax};
use crate::{
    Error, Name, SessionId, Shard,
    clerk::machine::{AcquireStatus, Effect, Machine, PinId, RevocationId},
    protocol::message::{Command, Event, Reply, Ticket},
};

#[derive(Default)]
pub(super) struct Clerk {
    pub(super) machine: Machine,
    /// By shard.
    pub(super) streams: BTreeMap<Shard, VecDeque<Event>>,
}

fn number(word: &str) -> u64 {
    word.trim_start_matches(|c: char| c.is_ascii_alphabetic()).parse().unwrap()
}

impl Interpreter {
    pub(super) fn clerk(&mut self, words: &[&str]) -> Vec<String> {
        if words[0] == "clerk" {
            for name in &words[1..] {
                self.play(&format!("open {name}"));
                let session = self.session(name);
                self.clerks.insert(session, Clerk::default());
                self.reconnect(session);
                self.deliver(session, usize::MAX);
            }
            return Vec::new();
        }
        let session = self.session(words[1]);
        match words[0] {
            "acquire" => self.want(session, words),
            "prefetch" => {
                let names: Vec<Name> = words[2].split(',').map(syntax::name).collect();
                let tickets = self.machine(session).hint(&names, syntax::mode(words[3]));
                let asks: Vec<String> =
                    tickets.iter().map(|t| format!("requested as t{}", t.0)).collect();
                if asks.is_empty() { vec!["nothing to request".into()] } else { asks }
            }
            "send" => self.send(session, words.get(2) == Some(&"lost")),
            "deliver" => {
                let limit = words.get(2).map_or(usize::MAX, |word| word.parse().unwrap());
                self.deliver(session, limit)
            }
            "flushed" => self.act(session, |m| m.revoked(RevocationId(number(words[2])))),
            "unpin" => self.act(session, |m| m.unpin(PinId(number(words[2])))),
            "evict" => self.act(session, |m| m.revoke(syntax::span(words[2]), None)),
            "cancel-acquire" => self.act(session, |m| m.cancel(Ticket(number(words[2])))),
            "advisory-lock" => {
                let (claim, wait_mode) = syntax::claim(words);
                let (ticket, effects) =
                    self.machine(session).request_advisory(claim, wait_mode).unwrap();
                let mut output = vec![format!("requested as t{}", ticket.0)];
                output.extend(self.format_effects(&effects));
                output
            }
            "advisory-cancel" => self.act(session, |m| m.cancel_advisory(Ticket(number(words[2])))),
            "advisory-abandon" => {
                self.act(session, |m| m.abandon_advisory(Ticket(number(words[2]))))
            }
            "closing" => self.act(session, Machine::close),
            "end" => self.act(session, |m| m.end(Error::Expired)),
            "reconnect" => {
                self.reconnect(session);
                Vec::new()
            }
            "time" => {
                self.machine(session).now = Time(number(words[2]) * 1_000_000_000);
                Vec::new()
            }
            "evict-idle" => {
                let within = syntax::span(words[2]);
                let idle = Duration::from_secs(number(words[3]));
                let limit = words[4].parse().unwrap();
                self.act(session, |m| m.release_idle(within, idle, limit))
            }
            "state" => {
                let machine = self.machine(session);
                let line = syntax::all(&machine.held.all());
                vec![format!(
                    "{line} (newest #{}, flushing {})",
                    machine.newest.0,
                    machine.pending_revocations()
                )]
            }
            other => panic!("no such command: {other}"),
        }
    }

    fn machine(&mut self, session: SessionId) -> &mut Machine {
        &mut self.clerks.get_mut(&session).unwrap().machine
    }

    fn act(
        &mut self,
        session: SessionId,
        act: impl FnOnce(&mut Machine) -> Vec<Effect>,
    ) -> Vec<String> {
        let effects = act(self.machine(session));
        self.format_effects(&effects)
    }

    fn format_effects(&self, effects: &[Effect]) -> Vec<String> {
        effects.iter().filter_map(|e| syntax::effect(e, |s| self.name(s))).collect()
    }

    fn want(&mut self, session: SessionId, words: &[&str]) -> Vec<String> {
        let need = syntax::span(words[2]);
        let extended = words.iter().position(|word| *word == "extend");
        let extended = extended.map_or(need, |at| syntax::span(words[at + 1]));
        let wait = !words.contains(&"try");
        let (want, effects) =
            self.machine(session).acquire((need, extended, syntax::mode(words[3])), wait);
        let first = match want {
            AcquireStatus::Have(pin, held) => {
                format!("cached, p{}, {}", pin.0, syntax::held(&held))
            }
            AcquireStatus::Asked(ticket) => format!("requested as t{}", ticket.0),
            AcquireStatus::Revoking => "waits for a revocation".to_owned(),
            AcquireStatus::Asking => "waits for an earlier request".to_owned(),
            AcquireStatus::Straddles => "error: the range spans several groups".to_owned(),
            AcquireStatus::Over(error) => format!("error: {error}"),
        };
        let mut output = vec![first];
        output.extend(self.format_effects(&effects));
        output
    }

    fn send(&mut self, session: SessionId, lost: bool) -> Vec<String> {
        let shard = self.shard;
        let Some((seq, asks)) = self.machine(session).batch(shard) else {
            return vec!["nothing to send".to_owned()];
        };
        let batch = Command::Batch { session, seq, asks: asks.to_vec() };
        let mut output = vec![format!("batch {} of {}", seq.0, asks.len())];
        let reply = self.table_reply(batch);
        output.extend(reply.1);
        match reply.0 {
            _ if lost => {}
            Reply::Moved { group, by } => {
                let effects = self.machine(session).batch_rejected(shard, seq, (group, by));
                output.extend(self.format_effects(&effects));
            }
            _ => self.machine(session).acked(shard, seq),
        }
        output
    }

    fn reconnect(&mut self, session: SessionId) {
        let shard = self.shard;
        self.machine(session).begin_listen(shard);
        let events = self.table.listen(session).into();
        self.clerks.get_mut(&session).unwrap().streams.insert(shard, events);
    }

    fn deliver(&mut self, session: SessionId, limit: usize) -> Vec<String> {
        let mut output = Vec::new();
        for _ in 0..limit {
            let clerk = self.clerks.get_mut(&session).unwrap();
            let stream = clerk.streams.entry(self.shard).or_default();
            let Some(event) = stream.pop_front() else { break };
            output.push(format!("event: {}", syntax::event(&event, |s| self.name(s))));
            let shard = self.shard;
            let effects = self.machine(session).event(shard, event);
            output
                .extend(self.format_effects(&effects).into_iter().map(|line| format!("  {line}")));
        }
        output
    }
}

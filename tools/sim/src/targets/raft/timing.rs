//! Timing trials: the failover time after a leader crash, and the effect of a flapping follower.
//!
//! Each trial has its own group on a healthy network, with 1 to 4 ms per message and up to 3 ms per
//! sync. The usual invariants are checked after every step.

use std::time::Duration;

use raft::{Config, Event, MemberId, Term, Ticket};

use super::{Command, Machine, faults::Fault, group::Group, member::Member, net::Net};
use crate::{Error, runtime::rng::Rng};

/// The maximum election timeout in the trials.
pub const ELECTION_MAX: Duration = Duration::from_millis(300);

enum Actor {
    Command,
    Kill,
    Flap(bool),
    End,
}

struct Trial {
    seed: u64,
    group: Group<Actor>,
    rng: Rng,
    ticket: Ticket,
}

impl Trial {
    fn new(seed: u64, size: u64) -> Self {
        let mut rng = Rng::new(seed);
        let voters: Vec<MemberId> = (1..=size).map(MemberId).collect();
        let config = |id: &MemberId| Config {
            election_min: Duration::from_millis(150),
            election_max: ELECTION_MAX,
            heartbeat: Duration::from_millis(40),
            ..Config::new(*id, voters.clone())
        };
        let member = |id| Member::new(config(id), 1000, 200, Box::new(Machine::default()));
        let members = voters.iter().map(member).collect();
        let net = Net::new(rng.fork(), 4);
        let group = Group::new(rng.fork(), members, net, None);
        Self { seed, group, rng, ticket: Ticket::ZERO }
    }

    /// Proposes a command and schedules the next, so that the logs differ slightly when a fault
    /// occurs.
    fn command(&mut self) {
        self.ticket = self.ticket.next();
        let command = Command { ticket: self.ticket, step: None }.encode();
        if let Some(leader) = self.group.leader() {
            self.group.step(leader, Event::Propose { ticket: self.ticket, command });
        }
        let at = self.group.now + self.rng.millis(1, 20);
        self.group.at(at, Actor::Command);
    }

    fn next(&mut self) -> Result<Option<Actor>, Error> {
        let Some(actor) = self.group.next() else { return Ok(Some(Actor::End)) };
        if let Some((invariant, what)) = self.group.violation.take() {
            let step = self.group.events;
            return Err(Error::Violated { seed: self.seed, step, invariant, what });
        }
        Ok(actor)
    }

    /// Returns the leader's term, if there is a leader.
    fn term(&self) -> Option<Term> {
        self.group.leader().and_then(|l| self.group.statuses[l].as_ref()).map(|s| s.term)
    }

    fn stuck(&self, what: &str) -> Error {
        Error::Stuck { seed: self.seed, step: self.group.events, what: what.to_owned() }
    }
}

/// Kills the leader of a group of `size` at a random time. Returns the time until the next leader
/// is elected.
///
/// # Errors
/// If an invariant is violated or no leader is elected within ten seconds.
pub fn kill(seed: u64, size: u64) -> Result<Duration, Error> {
    let mut trial = Trial::new(seed, size);
    trial.group.at(Duration::from_millis(1), Actor::Command);
    let at = Duration::from_millis(1500) + trial.rng.millis(0, 1000);
    trial.group.at(at, Actor::Kill);
    trial.group.at(at + Duration::from_secs(10), Actor::End);
    let mut killed = None;
    loop {
        match trial.next()? {
            Some(Actor::Command) => trial.command(),
            Some(Actor::Kill) => {
                let Some(leader) = trial.group.leader() else {
                    return Err(trial.stuck("no initial leader was elected"));
                };
                killed = Some(trial.group.now);
                trial.group.kill(leader, Fault::Crash);
            }
            Some(Actor::Flap(_)) | None => {}
            Some(Actor::End) => return Err(trial.stuck("no leader was elected after the crash")),
        }
        if let Some(killed) = killed
            && trial.group.leader().is_some()
        {
            return Ok(trial.group.now - killed);
        }
    }
}

/// Repeatedly disconnects one of two followers for 20 s. Returns the number of elections that this
/// caused.
///
/// # Errors
/// If an invariant is violated or the group has no leader.
pub fn flap(seed: u64) -> Result<u64, Error> {
    let mut trial = Trial::new(seed, 3);
    trial.group.at(Duration::from_millis(1), Actor::Command);
    let begin = Duration::from_millis(1500);
    trial.group.at(begin, Actor::Flap(true));
    trial.group.at(begin + Duration::from_secs(20), Actor::End);
    let mut began = None;
    loop {
        match trial.next()? {
            Some(Actor::Command) => trial.command(),
            Some(Actor::Flap(down)) => {
                let first = trial.group.leader().zip(trial.term());
                let Some((leader, term)) = began.or(first) else {
                    return Err(trial.stuck("no initial leader was elected"));
                };
                began = Some((leader, term));
                let victim = (leader + 1) % 3;
                let until = trial.group.now + trial.rng.millis(5, 600);
                for other in (0..3).filter(|o| down && *o != victim) {
                    trial.group.net.block((other, victim), Fault::Flap, until);
                    trial.group.net.block((victim, other), Fault::Flap, until);
                }
                trial.group.at(until, Actor::Flap(!down));
            }
            Some(Actor::Kill) | None => {}
            Some(Actor::End) => {
                let term = trial.term().ok_or_else(|| trial.stuck("the group lost its leader"))?;
                return Ok(began.map_or(0, |(_, first)| term.0 - first.0));
            }
        }
    }
}

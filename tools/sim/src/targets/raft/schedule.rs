//! One Raft schedule: the group, its actors, and the final checks.
//!
//! Faults are injected until enough events have occurred. Then all faults are healed, the group
//! must make progress, and the sessions' history is checked for linearizability.

mod nemesis;
mod operator;
mod sessions;

use std::time::Duration;

use raft::{Config, Event, MemberId, ReadMode, Status, Ticket};

use super::{
    Command, Machine, Options, Report, StateMachine,
    faults::{Fault, choose},
    group::{ClientReply, Group},
    member::Member,
    model::Store,
    net::Net,
};
use crate::{
    Error,
    linearizability::{self, Verdict},
    runtime::rng::Rng,
};
use sessions::{Attempt, Sessions};

/// A schedule fails if it has seen too few fault kinds after this many events.
const MAX_EVENTS: u64 = 50_000;
/// The time limit for progress after healing. Some schedules must catch up a thousand entries, one
/// per message, over slow links that reorder.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The linearizability checker's budget per key.
const SEARCH_BUDGET: u64 = 2_000_000;

/// An event of a client, the operator or the fault injector.
#[derive(Debug)]
enum Actor {
    /// Clients without a session send a burst of requests.
    Burst,
    /// The next fault is injected.
    Fault,
    /// The link between two members changes state, and will do so this many more times.
    Flap(usize, usize, u64),
    /// The operator changes the membership or transfers leadership.
    Operator,
    /// A session's timer fires.
    Session { session: usize, generation: u64 },
    /// A session's request arrives at a member.
    Request { member_index: usize, asked: Box<Attempt> },
    /// A member's reply arrives at a session.
    Reply(ClientReply),
}

/// The progress made since all faults were healed.
struct Healed {
    at: Duration,
    /// The first ticket issued after healing.
    first: Ticket,
    wrote: bool,
    read: bool,
}

/// The state of one simulated run.
pub(super) struct Schedule {
    seed: u64,
    rng: Rng,
    group: Group<Actor>,
    sessions: Sessions,
    /// The fault kinds that this schedule injects.
    fault_kinds: Vec<Fault>,
    /// Whether the operator changes the group.
    reconfigures: bool,
    ticket: Ticket,
    /// The maximum time between two faults, in milliseconds.
    max_fault_gap_millis: u64,
    /// The percentage of bursts that go to the presumed leader.
    hint_percent: u64,
    /// The minimum number of events before healing.
    min_events: u64,
    /// How many more faults may be injected.
    faults_left: u64,
    healed: Option<Healed>,
}

impl Schedule {
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::new(seed);
        let size = [3, 3, 3, 3, 3, 3, 5, 5, 5, 4, 2, 1][rng.pick(12)];
        let reconfigures = rng.chance(50);
        let total = if reconfigures { (size + rng.between(0, 4)).clamp(2, 7) } else { size };
        let max_latency_millis = [4, 4, 20, 50][rng.pick(4)];
        let members =
            members(&mut rng, size, total, &options.without, &|_| Box::new(Machine::default()));
        let drifts = members.1;
        let net = Net::new(rng.fork(), max_latency_millis);
        let mut group = Group::new(rng.fork(), members.0, net, options.lines);
        if drifts {
            group.fault_counts.add(Fault::Drift);
        }
        group.lazy_poll_percent = rng.between(0, 40);
        let mut fault_kinds = choose(&mut rng, size as usize, reconfigures);
        fault_kinds.retain(|fault| !options.without.contains(fault));
        Self {
            seed,
            max_fault_gap_millis: [60, 300, 300][rng.pick(3)],
            hint_percent: rng.between(40, 90),
            min_events: rng.between(500, 1500),
            sessions: Sessions::new(&mut rng, total as usize),
            reconfigures,
            ticket: Ticket::ZERO,
            faults_left: options.strikes.unwrap_or(u64::MAX),
            healed: None,
            fault_kinds,
            group,
            rng,
        }
    }

    /// Runs the schedule and returns its result and trace.
    pub(super) fn run(mut self) -> (Result<Report, Error>, Vec<String>) {
        let mut end = self.run_events();
        if end.is_ok() {
            end = self.check_history();
        }
        let (report, lines) = self.group.finish();
        (end.map(|()| report), lines)
    }

    fn run_events(&mut self) -> Result<(), Error> {
        self.group.at(Duration::from_millis(1), Actor::Burst);
        self.group.at(Duration::from_millis(50), Actor::Fault);
        if self.reconfigures {
            self.group.at(Duration::from_millis(400), Actor::Operator);
        }
        for session in 0..self.sessions.count() {
            self.group.at(Duration::from_millis(2), Actor::Session { session, generation: 0 });
        }
        while let Some(event) = self.group.next() {
            if let Some(actor) = event {
                self.act(actor);
            }
            self.forward_replies();
            if let Some((invariant, what)) = self.group.violation.take() {
                let step = self.group.events;
                return Err(Error::Violated { seed: self.seed, step, invariant, what });
            }
            if self.is_complete()? {
                return Ok(());
            }
        }
        Err(self.stuck("the event queue is empty"))
    }

    fn act(&mut self, actor: Actor) {
        match actor {
            Actor::Burst => self.burst(),
            Actor::Fault => self.inject_next_fault(),
            Actor::Flap(one, other, times) => self.flap(one, other, times),
            Actor::Operator => self.send_admin_request(),
            Actor::Session { session, generation } => self.session(session, generation),
            Actor::Request { member_index, asked } => self.deliver_request(member_index, asked),
            Actor::Reply(reply) => self.deliver_reply(reply),
        }
    }

    /// Forwards the members' replies to the sessions.
    fn forward_replies(&mut self) {
        for reply in std::mem::take(&mut self.group.replies) {
            let ticket = match &reply {
                ClientReply::Done(ticket, _)
                | ClientReply::Value(ticket, _)
                | ClientReply::Refused(ticket, _) => *ticket,
            };
            if let Some(healed) = &mut self.healed
                && ticket >= healed.first
            {
                healed.wrote |= matches!(reply, ClientReply::Done(..));
                healed.read |= matches!(reply, ClientReply::Value(..));
            }
            if self.sessions.waits_for(ticket) {
                let at = self.group.now + self.group.net.client_latency();
                if !self.drops_message() {
                    self.group.at(at, Actor::Reply(reply));
                }
            }
        }
    }

    /// Decides whether a message between a client and a member is lost.
    fn drops_message(&mut self) -> bool {
        let lossy = self.healed.is_none() && self.fault_kinds.contains(&Fault::Loss);
        let drops_message = lossy && self.rng.chance(4);
        if drops_message {
            self.group.fault_counts.add(Fault::Loss);
        }
        drops_message
    }

    /// Heals the faults when it is time, and returns whether the schedule is complete.
    fn is_complete(&mut self) -> Result<bool, Error> {
        let events = self.group.events;
        let Some(healed) = &self.healed else {
            let kinds = self.group.fault_counts.kinds();
            if events >= self.min_events && (kinds >= 3 || self.faults_left == 0) {
                self.heal();
            } else if events > MAX_EVENTS {
                return Err(Error::Tame { seed: self.seed, events, kinds });
            }
            return Ok(false);
        };
        if healed.wrote && healed.read && self.sessions.are_idle() && self.divergence().is_none() {
            return Ok(true);
        }
        if self.group.now > healed.at + RECOVERY_TIMEOUT {
            let what = format!(
                "a command {}, a read {}, sessions are {}, {}",
                if healed.wrote { "was acknowledged" } else { "was not acknowledged" },
                if healed.read { "was answered" } else { "was not answered" },
                if self.sessions.are_idle() { "idle" } else { "waiting" },
                self.divergence().unwrap_or_else(|| "all members have converged".to_owned()),
            );
            return Err(self.stuck(&what));
        }
        Ok(false)
    }

    /// Describes why the members have not converged under one leader, or returns `None` if they
    /// have.
    fn divergence(&self) -> Option<String> {
        let Some(leader) = self.group.leader() else {
            return Some("there is no leader".to_owned());
        };
        let Some(status) = &self.group.statuses[leader] else { return Some(String::new()) };
        if status.configuration.is_joint() || status.changing {
            return Some(format!("the change to {:?} has not completed", status.configuration));
        }
        let reached = self.group.members[leader].machine.index();
        let lags = |id: &MemberId| {
            let member_index = id.0 as usize - 1;
            let at = |s: &Status| s.commit == reached && s.applied == reached && !s.rebuilding;
            self.group.members[member_index].machine.index() != reached
                || !self.group.statuses[member_index].as_ref().is_some_and(at)
        };
        let lagging: Vec<MemberId> =
            status.configuration.members().into_iter().filter(lags).collect();
        (!lagging.is_empty())
            .then(|| format!("{lagging:?} have not caught up with {:?} at {reached:?}", status.id))
    }

    fn stuck(&self, what: &str) -> Error {
        Error::Stuck { seed: self.seed, step: self.group.events, what: what.to_owned() }
    }

    fn check_history(&mut self) -> Result<(), Error> {
        let history = self.sessions.take_history();
        let report = &mut self.group.report;
        report.count("histories judged", 1);
        report.count("operations in them", history.len() as u64);
        report.count("with unknown outcome", sessions::unknown(&history));
        let what = match linearizability::check(&Store, &history, SEARCH_BUDGET) {
            Verdict::Linearizable { .. } => return Ok(()),
            Verdict::Violated { report } => report,
            Verdict::Exhausted { key } => {
                format!("the linearizability check ran out of budget on key {key}")
            }
        };
        let step = self.group.events;
        Err(Error::Violated { seed: self.seed, step, invariant: "linearizable histories", what })
    }

    fn next_ticket(&mut self) -> Ticket {
        self.ticket = self.ticket.next();
        self.ticket
    }

    fn read_mode(&mut self) -> ReadMode {
        if self.rng.chance(60) { ReadMode::Quorum } else { ReadMode::Lease }
    }

    /// Sends a burst of sessionless requests, usually to the presumed leader.
    fn burst(&mut self) {
        if self.healed.as_ref().is_some_and(|h| h.wrote && h.read) {
            return;
        }
        let next = self.group.now + self.rng.millis(1, 25);
        self.group.at(next, Actor::Burst);
        let count = self.group.members.len();
        let hint = self.group.hint;
        let member_index =
            if self.rng.chance(self.hint_percent) { hint } else { self.rng.pick(count) };
        let member = &self.group.members[member_index];
        if member.node.is_none() || member.paused > self.group.now {
            self.group.hint = self.rng.pick(count);
            return;
        }
        let write = self.rng.chance(60);
        let mode = self.read_mode();
        for _ in 0..self.rng.between(1, 6) {
            let ticket = self.next_ticket();
            if write {
                let command = Command { ticket, step: None }.encode();
                self.group.step(member_index, Event::Propose { ticket, command });
            } else {
                self.group.read(member_index, ticket, 0, mode);
            }
        }
    }
}

/// Creates the members of a schedule. Also returns whether their clocks drift.
pub(crate) fn members(
    rng: &mut Rng,
    size: u64,
    total: u64,
    without: &[Fault],
    machine: &dyn Fn(MemberId) -> Box<dyn StateMachine>,
) -> (Vec<Member>, bool) {
    let voters: Vec<MemberId> = (1..=size).map(MemberId).collect();
    // The maximum deviation in either direction, in thousandths.
    let drift = if rng.chance(30) { [25, 50, 100][rng.pick(3)] } else { 0 };
    let drift = if without.contains(&Fault::Drift) { 0 } else { drift };
    let keep = rng.between(0, 30);
    let checkpoint_every = rng.between(5, 60);
    let window = rng.between(1, 9) as usize;
    // One entry per message produces more kinds of divergence between logs.
    let batch_bytes = if rng.chance(50) { 1 } else { rng.between(1, 400) } as usize;
    let chunk_bytes = [16, 50, 200, 4000][rng.pick(4)];
    let chunk_window = rng.between(1, 5);
    let uncommitted_bytes = if rng.chance(20) { 600 } else { 1 << 20 };
    let members = (1..=total).map(MemberId).map(|id| {
        let config = Config {
            election_min: Duration::from_millis(100),
            election_max: Duration::from_millis(200),
            heartbeat: Duration::from_millis(25),
            drift: 2 * drift as u32,
            batch_bytes,
            window,
            chunk_bytes,
            chunk_window,
            keep,
            uncommitted_bytes,
            catch_up_patience: Duration::from_millis(1500),
            ..Config::new(id, if id.0 <= size { voters.clone() } else { Vec::new() })
        };
        let rate = rng.between(1000 - drift, 1001 + drift);
        Member::new(config, rate, checkpoint_every, machine(id))
    });
    (members.collect(), drift > 0)
}

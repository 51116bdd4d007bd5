//! A Raft group in simulated time: members, network, disks, event queue and invariant checks.
//!
//! Clients, faults and the operator are *actors*. The group queues their events and returns them to
//! the schedule. The queue determines all ordering, and the seed all randomness.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use raft::{Body, Event, MemberId, Message, ReadMode, Role, Status, Ticket, codec};

use super::{
    command::{Reply, Value},
    disk::{Done, Image, Job},
    faults::{Fault, FaultCounts},
    member::{Action, Member},
    net::{Link, Net},
};
use crate::{
    runtime::{
        event_queue::EventQueue,
        rng::Rng,
        simulation::{Report, Trace},
    },
    targets::raft::check::{self, Delta, Invariant, LeaderMessage, Logs, Step, StepOutput},
};

enum GroupEvent<A> {
    Deliver { link: Link, number: u64, step: u64, bytes: Bytes },
    Synced { member_index: usize, incarnation: u64 },
    ChunkRead { member_index: usize, incarnation: u64, event: Box<Event> },
    Wake { member_index: usize, incarnation: u64, at: Duration },
    Poll { member_index: usize, incarnation: u64 },
    LeaderStatus { member_index: usize, incarnation: u64, status: Box<Status> },
    Restart { member_index: usize },
    Actor(A),
}

/// A member's reply to a client.
#[derive(Debug)]
pub(crate) enum ClientReply {
    /// A command was applied. Session commands have a reply.
    Done(Ticket, Option<Reply>),
    /// The result of a read.
    Value(Ticket, Option<Value>),
    /// The request was refused; the member suggests this leader.
    Refused(Ticket, Option<MemberId>),
}

/// A simulated group. `A` is the type of actor events.
pub(crate) struct Group<A> {
    pub(crate) now: Duration,
    pub(crate) rng: Rng,
    pub(crate) members: Vec<Member>,
    pub(crate) net: Net,
    pub(crate) fault_counts: FaultCounts,
    /// By member index: the time until which its disk is slow.
    pub(crate) slow: BTreeMap<usize, Duration>,
    /// The number of events that members have handled.
    pub(crate) events: u64,
    pub(crate) report: Report,
    /// The index of the presumed leader, from the members' latest hints.
    pub(crate) hint: usize,
    /// The percentage of events after which the driver delays polling for effects.
    pub(crate) lazy_poll_percent: u64,
    /// The first violation: the invariant's name and the details.
    pub(crate) violation: Option<(&'static str, String)>,
    /// Replies that the schedule has not collected yet.
    pub(crate) replies: Vec<ClientReply>,
    /// Each member's status after its last step.
    pub(crate) statuses: Vec<Option<Status>>,
    /// The maximum downtime of a crashed member, in milliseconds.
    pub(crate) max_downtime_millis: u64,
    pub(super) image: Option<Image>,
    logs: Logs,
    checks: Vec<Box<dyn Invariant>>,
    /// For each of `checks`, how often it had something to check.
    check_counts: Vec<u64>,
    /// The output of the current step.
    output: StepOutput,
    queue: EventQueue<GroupEvent<A>>,
    trace: Trace,
}

impl<A> Group<A> {
    pub(crate) fn new(rng: Rng, members: Vec<Member>, net: Net, lines: Option<usize>) -> Self {
        Self::starting_at(Duration::ZERO, rng, members, net, lines)
    }

    /// Creates a group whose members start at `now`.
    pub(crate) fn starting_at(
        now: Duration,
        rng: Rng,
        members: Vec<Member>,
        net: Net,
        lines: Option<usize>,
    ) -> Self {
        let checks = check::all();
        let count = members.len();
        let mut group = Self {
            now,
            rng,
            net,
            fault_counts: FaultCounts::default(),
            slow: BTreeMap::new(),
            events: 0,
            report: Report::default(),
            hint: 0,
            lazy_poll_percent: 0,
            violation: None,
            replies: Vec::new(),
            statuses: vec![None; count],
            max_downtime_millis: 500,
            image: None,
            logs: Logs::new(count),
            check_counts: vec![0; checks.len()],
            checks,
            output: StepOutput::default(),
            queue: EventQueue::default(),
            trace: Trace::new(lines),
            members,
        };
        for member_index in 0..count {
            group.schedule(now, GroupEvent::Restart { member_index });
        }
        group
    }

    /// Returns the final report and the trace.
    pub(crate) fn finish(mut self) -> (Report, Vec<String>) {
        self.report.count("schedules", 1);
        self.report.count("events", self.events);
        self.report.faults = self.fault_counts.named();
        for (check, n) in self.checks.iter().zip(&self.check_counts) {
            self.report.judged.insert(check.name(), *n);
        }
        let lines = self.trace.take();
        (self.report, lines)
    }

    fn schedule(&mut self, at: Duration, queued: GroupEvent<A>) {
        self.queue.push(at, queued);
    }

    /// Schedules an actor event.
    pub(crate) fn at(&mut self, at: Duration, actor: A) {
        self.schedule(at, GroupEvent::Actor(actor));
    }

    /// Returns the time of the next event.
    pub(crate) fn due(&self) -> Option<Duration> {
        self.queue.next_time()
    }

    /// Processes the next event, or returns it if it belongs to an actor. Returns `None` if the
    /// queue is empty.
    pub(crate) fn next(&mut self) -> Option<Option<A>> {
        let (at, queued) = self.queue.pop()?;
        self.now = at;
        match queued {
            GroupEvent::Actor(actor) => return Some(Some(actor)),
            other => self.dispatch(other),
        }
        Some(None)
    }

    fn dispatch(&mut self, queued: GroupEvent<A>) {
        let member_index = match &queued {
            GroupEvent::Actor(_) => return,
            GroupEvent::Restart { member_index } => return self.restart(*member_index),
            GroupEvent::Deliver { link, .. } => link.1,
            GroupEvent::Synced { member_index, incarnation }
            | GroupEvent::ChunkRead { member_index, incarnation, .. }
            | GroupEvent::Wake { member_index, incarnation, .. }
            | GroupEvent::LeaderStatus { member_index, incarnation, .. }
            | GroupEvent::Poll { member_index, incarnation } => {
                if self.members[*member_index].life != *incarnation {
                    return;
                }
                *member_index
            }
        };
        if self.members[member_index].paused > self.now {
            // Defer the event until the pause ends.
            return self.schedule(self.members[member_index].paused, queued);
        }
        match queued {
            GroupEvent::Deliver { link, number, step, bytes } => {
                if self.net.arrives(link, number, self.now, &mut self.fault_counts) {
                    self.deliver(member_index, step, bytes);
                }
            }
            GroupEvent::Synced { .. } => self.synced(member_index),
            GroupEvent::ChunkRead { event, .. } => self.step(member_index, *event),
            GroupEvent::Wake { at, .. } => {
                if self.members[member_index].wake == Some(at) {
                    self.members[member_index].wake = None;
                    self.step(member_index, Event::Wake);
                }
            }
            GroupEvent::Poll { .. } => {
                self.members[member_index].poll_scheduled = false;
                self.drain(member_index);
                self.check_invariants(member_index);
            }
            GroupEvent::LeaderStatus { status, .. } => {
                if self.finish_leader_query(member_index, &status) {
                    self.step(member_index, Event::Wake);
                }
            }
            GroupEvent::Actor(_) | GroupEvent::Restart { .. } => {}
        }
    }

    fn deliver(&mut self, member_index: usize, step: u64, bytes: Bytes) {
        match codec::decode(bytes) {
            Ok(message) if self.is_withheld(&message) => {}
            Ok(message) => {
                self.record_evidence(member_index, &message);
                let from_leader = matches!(message.body, Body::Append(_) | Body::Install(_));
                self.output.heard = from_leader.then_some(LeaderMessage {
                    from: message.from,
                    term: message.term,
                    sent: step,
                });
                self.step(member_index, Event::Received(message));
            }
            Err(error) => self.violation = Some(("messages as bytes", error.to_string())),
        }
    }

    fn log(&mut self, line: impl FnOnce() -> String) {
        self.trace.log(line);
    }

    /// Delivers an event to a member, performs the effects, and checks the invariants.
    pub(crate) fn step(&mut self, member_index: usize, event: Event) {
        if self.members[member_index].node.is_none() {
            self.output.heard = None;
            return;
        }
        let (now, id) = (self.now, self.members[member_index].id);
        self.log(|| format!("{now:?} {id:?} <- {event:?}"));
        self.events += 1;
        if let Event::Read { ticket, mode } = &event {
            self.output.asked.push((*ticket, *mode));
        }
        let member = &mut self.members[member_index];
        member.handle(self.now, event);
        if self.rng.chance(self.lazy_poll_percent) {
            if !member.poll_scheduled {
                member.poll_scheduled = true;
                let incarnation = member.life;
                let at = self.now + self.rng.millis(0, 2);
                self.schedule(at, GroupEvent::Poll { member_index, incarnation });
            }
        } else {
            self.drain(member_index);
        }
        self.check_invariants(member_index);
    }

    /// Starts a client read of `key` at a member.
    pub(crate) fn read(&mut self, member_index: usize, ticket: Ticket, key: u8, mode: ReadMode) {
        let member = &mut self.members[member_index];
        if member.node.is_some() {
            member.reading.insert(ticket, key);
        }
        self.step(member_index, Event::Read { ticket, mode });
    }

    /// Performs a member's pending effects, unless it crashes between two of them.
    fn drain(&mut self, member_index: usize) {
        while let Some(effect) = self.members[member_index].poll() {
            let id = self.members[member_index].id;
            self.log(|| format!("    {id:?} -> {effect:?}"));
            for action in self.members[member_index].perform(effect, &mut self.output) {
                self.execute(member_index, action);
            }
            if let Some(left) = &mut self.members[member_index].crash_after {
                *left -= 1;
                if *left == 0 {
                    self.power_off(member_index, Fault::Crash);
                    return self.schedule_restart(member_index);
                }
            }
        }
        let incarnation = self.members[member_index].life;
        if let Some((status, delay)) = self.start_leader_query(member_index) {
            let status = Box::new(status);
            let answer = GroupEvent::LeaderStatus { member_index, incarnation, status };
            self.schedule(self.now + delay, answer);
        }
        let member = &mut self.members[member_index];
        if let Some(at) = member.deadline() {
            let at = at.max(self.now + Duration::from_micros(1));
            if member.wake.is_none_or(|wake| at < wake) {
                member.wake = Some(at);
                self.schedule(at, GroupEvent::Wake { member_index, incarnation, at });
            }
        }
    }

    fn execute(&mut self, member_index: usize, action: Action) {
        match action {
            Action::Write(job) => {
                if self.members[member_index].disk.corrupt_next_chunk
                    && matches!(&job, Job::Persist(p) if !p.chunks.is_empty())
                {
                    self.fault_counts.add(Fault::SpoiledChunk);
                }
                self.members[member_index].disk.write(job);
                self.sync(member_index);
            }
            Action::Send(message) => self.send(member_index, &message),
            Action::Read(event) => {
                let at = self.now + self.rng.millis(0, 3);
                let (incarnation, event) = (self.members[member_index].life, Box::new(event));
                self.schedule(at, GroupEvent::ChunkRead { member_index, incarnation, event });
            }
            Action::Hint(leader) => {
                let known = leader.map(|l| l.0 as usize - 1).filter(|l| *l < self.members.len());
                self.hint = known.unwrap_or_else(|| self.rng.pick(self.members.len()));
            }
            Action::Elected => self.report.count("leaders elected", 1),
            Action::Violation(what) => {
                self.violation.get_or_insert(("the driver's contract", what.to_owned()));
            }
        }
    }

    fn send(&mut self, member_index: usize, message: &Message) {
        let link = (member_index, (message.to.0 as usize).wrapping_sub(1));
        if link.1 >= self.members.len() {
            let what = format!("{message:?} is addressed to an unknown member");
            self.violation.get_or_insert(("the driver's contract", what));
            return;
        }
        let bytes = codec::encode(message);
        let (number, times) = self.net.send(link, self.now, &mut self.fault_counts);
        let step = self.events;
        for at in times {
            self.schedule(at, GroupEvent::Deliver { link, number, step, bytes: bytes.clone() });
        }
    }

    /// Starts a sync if the disk is idle and has queued jobs.
    fn sync(&mut self, member_index: usize) {
        if !self.members[member_index].disk.begin() {
            return;
        }
        let slow = self.slow.get(&member_index).is_some_and(|until| self.now < *until);
        let duration = if slow { self.rng.millis(20, 250) } else { self.rng.millis(0, 3) };
        if slow {
            self.fault_counts.add(Fault::SlowDisk);
        }
        let incarnation = self.members[member_index].life;
        self.schedule(self.now + duration, GroupEvent::Synced { member_index, incarnation });
    }

    fn synced(&mut self, member_index: usize) {
        if self.members[member_index].node.is_none() {
            return;
        }
        let incarnation = self.members[member_index].life;
        for done in self.members[member_index].disk.done() {
            let event = match done {
                Done::Persisted(sequence) => Event::Persisted(sequence),
                Done::Checkpoint(name) => Event::CheckpointTaken(name),
                Done::Damaged(name) => Event::CheckpointDamaged(name),
            };
            // The member may crash between two completions.
            if self.members[member_index].life == incarnation {
                self.step(member_index, event);
            }
        }
        self.sync(member_index);
    }

    /// Crashes a member, which loses unsynced data, and schedules its restart.
    pub(crate) fn crash(&mut self, member_index: usize, fault: Fault) {
        if self.members[member_index].node.is_some() {
            self.power_off(member_index, fault);
            self.schedule_restart(member_index);
            self.check_invariants(member_index);
        }
    }

    /// Cuts the power of all running members until `until`.
    pub(crate) fn power_off_all(&mut self, until: Duration) {
        for member_index in 0..self.members.len() {
            if self.members[member_index].node.is_some() {
                self.kill(member_index, Fault::PowerLoss);
                self.schedule(until, GroupEvent::Restart { member_index });
            }
        }
    }

    /// Crashes a member without scheduling a restart.
    pub(crate) fn kill(&mut self, member_index: usize, fault: Fault) {
        self.power_off(member_index, fault);
        self.check_invariants(member_index);
    }

    fn power_off(&mut self, member_index: usize, fault: Fault) {
        let member = &mut self.members[member_index];
        member.stop();
        self.fault_counts.add(fault);
        if member.disk.crash(&mut self.rng) {
            self.fault_counts.add(Fault::LostWrites);
        }
        let (now, id) = (self.now, self.members[member_index].id);
        self.log(|| format!("{now:?} {id:?} crashes"));
    }

    fn schedule_restart(&mut self, member_index: usize) {
        let at = self.now + self.rng.millis(0, self.max_downtime_millis);
        self.schedule(at, GroupEvent::Restart { member_index });
    }

    /// Starts a member if it is down.
    pub(crate) fn restart(&mut self, member_index: usize) {
        let seed = self.rng.next_u64();
        let member = &mut self.members[member_index];
        if member.node.is_some() {
            return;
        }
        if let Err(error) = member.start(seed) {
            self.violation.get_or_insert(("what a disk may hold", error.to_string()));
            return;
        }
        self.step(member_index, Event::Wake);
    }

    /// Returns the index of the running leader with the highest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |s: &&Status| matches!(s.role, Role::Leader { .. });
        let newest = self.statuses.iter().flatten().filter(leads).max_by_key(|s| s.term)?;
        Some(newest.id.0 as usize - 1)
    }

    /// Adds the output of one step to the report.
    fn count(&mut self, output: &StepOutput) {
        for (what, times) in [
            ("commands acknowledged", output.acknowledged.len() as u64),
            ("reads answered", output.answered.len() as u64),
            ("checkpoints installed", u64::from(output.restored.is_some())),
            ("changes of the group", output.changed),
            ("transfers of leadership", output.transferred),
        ] {
            self.report.count(what, times);
        }
    }

    /// Checks every invariant after a step of one member, and collects its replies.
    fn check_invariants(&mut self, member_index: usize) {
        let mut output = std::mem::take(&mut self.output);
        self.count(&output);
        let node = self.members[member_index].node.as_ref();
        let before = std::mem::replace(&mut self.statuses[member_index], node.map(|n| n.status()));
        let delta = match self.logs.update(
            member_index,
            self.members[member_index].life,
            node,
            self.events,
        ) {
            Ok(delta) => delta,
            Err(what) => {
                self.violation.get_or_insert(("log matching", what));
                Delta::default()
            }
        };
        let step = Step {
            number: self.events,
            now: self.now,
            members: &self.members,
            statuses: &self.statuses,
            before: before.as_ref(),
            logs: &self.logs,
            delta,
            moved: member_index,
            seen: &output,
        };
        for (check, count) in self.checks.iter_mut().zip(&mut self.check_counts) {
            match check.check(&step) {
                Ok(checked) => *count += u64::from(checked),
                Err(what) => {
                    self.violation.get_or_insert((check.name(), what));
                }
            }
        }
        self.replies
            .extend(output.acknowledged.drain(..).map(|a| ClientReply::Done(a.ticket, a.reply)));
        let values = output.answered.drain(..);
        self.replies
            .extend(values.filter_map(|a| a.value.map(|v| ClientReply::Value(a.ticket, v))));
        self.replies
            .extend(output.refused.drain(..).map(|(ticket, to)| ClientReply::Refused(ticket, to)));
    }
}

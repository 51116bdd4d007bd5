//! Drives one [`raft::Node`]: feeds it events under one lock and routes its effects in order.
//!
//! Persists go to the runtime's log writer, messages to the transport, and everything that touches
//! the state machine or replies to a caller to the apply queue. The node's lock is not held while a
//! message is sent or a command is applied. Commands queue up while the group's previous persist is
//! in flight, and are then proposed as one batch: one persist, and one append per follower.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use raft::{Checkpoint, Effect, Event, Index, Message, Sequence, Term};
use tokio::sync::watch;
use wire::Version;
use world::{Time, World};

use super::{
    generation::{self, Generation, Verdict},
    node::Core,
    request::{Request, Requests, Step, Waiter},
    runtime::{GroupCallbacks, Runtime, Work},
    state::ReplicatedState,
};
use crate::{
    config::{GroupConfig, node},
    error::Error,
    machine::StateMachine,
    net::transport::Transport,
    session::LogTime,
    status::{Follower, Role, Status},
    storage::checkpoint::CheckpointStore,
};

/// The state of one hosted group, shared by its handles and tasks.
pub(crate) struct Shared<M> {
    pub(crate) world: World,
    pub(crate) config: GroupConfig,
    pub(crate) runtime: Runtime,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) core: Mutex<Core>,
    /// Requests that have not been passed to the node yet.
    pub(crate) requests: Mutex<Requests>,
    /// Messages for the transport, in order.
    pub(crate) outgoing: Mutex<VecDeque<Message>>,
    /// Held by the thread that drains `outgoing`.
    pub(crate) sending: Mutex<()>,
    /// Held from reading the replicated addresses until their replacement is applied.
    pub(crate) changing_addresses: tokio::sync::Mutex<()>,
    /// The apply queue.
    pub(crate) steps: Mutex<VecDeque<Step>>,
    pub(crate) machine: Mutex<ReplicatedState<M>>,
    pub(crate) checkpoints: CheckpointStore,
    pub(crate) role: watch::Sender<Role>,
    pub(crate) applied: watch::Sender<Index>,
    /// The newest applied timestamp, in milliseconds of log time.
    pub(crate) log_time: AtomicU64,
    /// The group's active version, as of the last applied entry.
    pub(crate) version: AtomicU16,
    /// The runtime needs a checkpoint in order to delete old log segments.
    pub(crate) checkpoint_requested: AtomicBool,
    /// When the runtime's timer must wake this group.
    pub(crate) due: Arc<AtomicU64>,
    /// For background work that outlives a call.
    pub(crate) weak_self: Weak<Self>,
}

impl<M: StateMachine> Shared<M> {
    /// Passes an event to the node and processes the effects.
    pub(crate) fn event(&self, event: Event) {
        self.with_core(|core, now| core.node.handle(now.as_duration(), event));
    }

    /// Passes a message to the node, unless sender and node belong to different generations.
    pub(crate) fn receive(&self, message: Message) {
        let (sender, mut is_superseded) = (message.from, false);
        let mut leader_to_query = None;
        self.with_core(|core, now| {
            match generation::check_sender(core.node.term(), message.term) {
                Verdict::Accept => core.node.handle(now.as_duration(), Event::Received(message)),
                Verdict::Ignore => {}
                Verdict::Superseded => is_superseded = true,
            }
            leader_to_query = core.start_leader_query(now, self.config.election_max);
        });
        if let Some(leader) = leader_to_query {
            self.query_leader(leader);
        }
        if is_superseded {
            let reason = Generation::explain_superseded(node(sender));
            tracing::error!(group = %self.config.group, "stopping the Raft group: {reason}");
            self.stop(&reason);
        }
    }

    /// Queues a request. The reply arrives on the request's channel.
    pub(crate) fn submit(&self, request: Request) {
        {
            let mut requests = self.requests.lock();
            match request {
                Request::Plain(..) | Request::Once(..) | Request::Enrol(_) => {
                    requests.commands.push(request);
                }
                Request::SetAddresses(..)
                | Request::Upgrade(..)
                | Request::Read { .. }
                | Request::Change(..)
                | Request::Transfer(..) => requests.others.push(request),
            }
        }
        self.serve_requests();
    }

    /// Passes the queued requests to the node, unless a persist is in flight or another thread
    /// holds the node. In both cases this runs again afterwards.
    fn serve_requests(&self) {
        loop {
            let (commands, others) = {
                let requests = self.requests.lock();
                (!requests.commands.is_empty(), !requests.others.is_empty())
            };
            if !commands && !others {
                return;
            }
            {
                let Some(mut core) = self.core.try_lock() else { return };
                if core.stopped.is_some() {
                    // Dropping a request closes its reply channel, which the caller notices.
                    self.requests.lock().clear();
                    return;
                }
                if core.paused || (core.batches_commands() && !others) {
                    return;
                }
                self.pump(&mut core);
            }
            self.drain();
        }
    }

    /// Runs `act` on the node and processes the effects. Does nothing if stopped or paused.
    pub(super) fn with_core(&self, act: impl FnOnce(&mut Core, Time)) {
        self.lock_core(|core| {
            if core.stopped.is_none() && !core.paused {
                act(core, self.world.clock.now());
                self.pump(core);
            }
        });
    }

    /// Runs `f` with the node locked. All blocking access to the node must use this method: a
    /// submitter that found the lock taken relies on its holder to process the queue.
    pub(crate) fn lock_core<R>(&self, f: impl FnOnce(&mut Core) -> R) -> R {
        let result = f(&mut self.core.lock());
        self.drain();
        self.serve_requests();
        result
    }

    /// Processes the node's effects, passes it the queued requests, and sets its timer.
    fn pump(&self, core: &mut Core) {
        let mut steps = Vec::new();
        self.process_effects(core, &mut steps);
        if core.stopped.is_none() {
            let (mut taken, commands) = {
                let mut requests = self.requests.lock();
                let others = std::mem::take(&mut requests.others);
                let commands = if core.batches_commands() {
                    Vec::new()
                } else {
                    std::mem::take(&mut requests.commands)
                };
                (others, commands)
            };
            taken.extend(commands);
            if !taken.is_empty() {
                let now = self.world.clock.now();
                for request in taken {
                    core.handle_request(now, request, &mut steps);
                }
                self.process_effects(core, &mut steps);
            }
        }
        if !steps.is_empty() {
            self.steps.lock().extend(steps);
        }
        let due =
            core.node.deadline().map_or(Time::NEVER, |due| self.align_wakeup(core, time(due)));
        self.due.store(due.0, Ordering::SeqCst);
        self.runtime.arm(due);
    }

    /// Rounds a wake-up time up to a common grid, so that all leaders send heartbeats together.
    /// Their messages then share a batch, and the process sleeps in between.
    fn align_wakeup(&self, core: &Core, due: Time) -> Time {
        let heartbeat = self.config.heartbeat;
        // The leaders' grid is slightly longer than the heartbeat interval, so that a slightly late
        // heartbeat does not skip a whole step. Elections use a fine grid so that they do not
        // coincide.
        let grid = if core.is_leader() { heartbeat + heartbeat / 10 } else { heartbeat / 16 };
        let grid = u64::try_from(grid.as_nanos()).unwrap_or(1).max(1);
        Time(due.0.div_ceil(grid).saturating_mul(grid))
    }

    fn process_effects(&self, core: &mut Core, steps: &mut Vec<Step>) {
        while let Some(effect) = core.node.poll() {
            if let Effect::Halted(cause) = effect {
                return self.stop_core(core, &self.record_halt(cause), steps);
            }
            self.process_effect(core, effect, steps);
        }
    }

    fn process_effect(&self, core: &mut Core, effect: Effect, steps: &mut Vec<Step>) {
        let group = self.config.group;
        match effect {
            Effect::Persist(persist) => {
                core.issued = persist.sequence;
                self.runtime.push(group, Work::Persist(persist));
            }
            Effect::Trim(index) => self.runtime.push(group, Work::Trim(index)),
            Effect::Send(message) => self.outgoing.lock().push_back(message),
            Effect::Apply(entries) => {
                let appended = &mut core.appended;
                let entries = entries.into_iter().map(|entry| {
                    let waiter = appended.remove(&entry.index);
                    (entry, waiter)
                });
                steps.push(Step::Apply(entries.collect()));
            }
            Effect::Restore(checkpoint) => {
                let later = core.appended.split_off(&checkpoint.last.index.next());
                let covered = std::mem::replace(&mut core.appended, later);
                steps.push(Step::Restore(checkpoint));
                let covered = covered.into_values();
                steps.extend(covered.map(|waiter| Step::Fail(waiter.reply, Error::Covered)));
            }
            Effect::ReadChunk { to, checkpoint, offset, limit } => {
                self.read_chunk(to, checkpoint, offset, limit);
            }
            Effect::Accepted { ticket, index, term } => {
                if let Some(reply) = core.proposals.remove(&ticket) {
                    let before = core.appended.insert(index, Waiter { term, reply });
                    // An earlier proposal had this index, and its entry was overwritten.
                    let lost = Error::NotLeader { leader: None };
                    steps.extend(before.map(|waiter| Step::Fail(waiter.reply, lost)));
                }
            }
            Effect::ProposalRefused { ticket, leader, why } => {
                let reply = core.proposals.remove(&ticket);
                steps.extend(reply.map(|reply| Step::Fail(reply, Error::refused(why, leader))));
            }
            Effect::ReadReady { ticket, .. } => {
                if let Some((reply, leader)) = core.reads.remove(&ticket) {
                    let deposed = leader && !core.is_leader();
                    let not_leader = Error::NotLeader { leader: core.leader() };
                    steps.push(Step::Complete(
                        reply,
                        if deposed { Err(not_leader) } else { Ok(()) },
                    ));
                }
            }
            Effect::ReadRefused { ticket, leader } => {
                let leader = leader.map(node);
                if let Some((reply, _)) = core.reads.remove(&ticket) {
                    steps.push(Step::Complete(reply, Err(Error::NotLeader { leader })));
                }
            }
            Effect::Changed { ticket, .. } | Effect::Transferred { ticket } => {
                steps.extend(
                    core.admin_requests.remove(&ticket).map(|reply| Step::Complete(reply, Ok(()))),
                );
            }
            Effect::ChangeRefused { ticket, leader, why }
            | Effect::TransferRefused { ticket, leader, why } => {
                let result = Err(Error::refused(why, leader));
                steps.extend(
                    core.admin_requests.remove(&ticket).map(|reply| Step::Complete(reply, result)),
                );
            }
            Effect::Role { term, role } => {
                steps.push(Step::Role(self.update_role(core, term, role)));
            }
            Effect::Halted(_) => {}
        }
    }

    fn update_role(&self, core: &mut Core, term: Term, role: raft::Role) -> Role {
        core.role = role;
        if role == (raft::Role::Leader { ready: false }) {
            let applied = LogTime(self.log_time.load(Ordering::Relaxed));
            core.log_time_base = (applied, self.world.clock.now());
            self.queue_least_upgrade();
        }
        match role {
            raft::Role::Follower { leader } => Role::Follower { leader: leader.map(node) },
            raft::Role::Candidate => Role::Candidate,
            raft::Role::Leader { ready } => Role::Leader { term, ready },
        }
    }

    /// Reads a checkpoint chunk for a follower, on a blocking thread.
    fn read_chunk(&self, to: raft::MemberId, checkpoint: Checkpoint, offset: u64, limit: u64) {
        let Some(shared) = self.weak_self.upgrade() else { return };
        self.world.tasks.blocking(Box::new(move || {
            match shared.checkpoints.read_chunk(&checkpoint, offset, limit) {
                Ok(Some(chunk)) => shared.event(Event::ChunkRead { to, chunk }),
                Ok(None) => shared.event(Event::ChunkGone { to, checkpoint }),
                Err(error) => {
                    tracing::error!(
                        group = %shared.config.group,
                        %error,
                        "cannot read the checkpoint for a follower; the transfer will be retried"
                    );
                    shared.event(Event::ChunkGone { to, checkpoint });
                }
            }
        }));
    }

    /// Stops the group, and reports `reason` to all waiting callers and in the status.
    pub(crate) fn stop(&self, reason: &str) {
        self.lock_core(|core| {
            if core.stopped.is_none() {
                let mut steps = Vec::new();
                self.stop_core(core, reason, &mut steps);
                self.steps.lock().extend(steps);
            }
        });
    }

    fn stop_core(&self, core: &mut Core, reason: &str, steps: &mut Vec<Step>) {
        core.stopped = Some(reason.to_owned());
        let stopped = || Error::Stopped(reason.to_owned());
        let replies = std::mem::take(&mut core.proposals).into_values();
        let appended = std::mem::take(&mut core.appended).into_values().map(|waiter| waiter.reply);
        steps.extend(replies.chain(appended).map(|reply| Step::Fail(reply, stopped())));
        let reads = std::mem::take(&mut core.reads).into_values().map(|(reply, _)| reply);
        let admin_requests = std::mem::take(&mut core.admin_requests).into_values();
        steps
            .extend(reads.chain(admin_requests).map(|reply| Step::Complete(reply, Err(stopped()))));
        steps.push(Step::Role(Role::Stopped));
        // Dropping a request closes its reply channel, which the caller notices.
        self.requests.lock().clear();
        self.outgoing.lock().clear();
        self.transport.detach(self.config.group);
        self.runtime.detach(self.config.group);
        self.checkpoints.close();
    }

    /// Returns the error that explains why the group has stopped.
    pub(crate) fn stopped(&self) -> Error {
        let reason = self.lock_core(|core| core.stopped.clone());
        Error::Stopped(reason.unwrap_or_else(|| "the host is being dropped".to_owned()))
    }

    /// Passes the queued messages to the transport. If another thread is doing so, that thread
    /// rechecks the queue.
    pub(crate) fn send_messages(&self) {
        while !self.outgoing.lock().is_empty() {
            let Some(_sending) = self.sending.try_lock() else { return };
            // Pop one at a time, so that the queue is unlocked if a reply arrives on this thread.
            let next = || self.outgoing.lock().pop_front();
            while let Some(message) = next() {
                let to = node(message.to);
                self.transport.send(self.config.group, to, message);
            }
        }
    }

    pub(crate) fn status(&self) -> Status {
        self.lock_core(|core| self.status_of(core))
    }

    fn status_of(&self, core: &Core) -> Status {
        let status = core.node.status();
        let mut role = *self.role.borrow();
        if core.stopped.is_some() {
            role = Role::Stopped;
        }
        let nodes = |members: &[raft::MemberId]| members.iter().copied().map(node).collect();
        Status {
            group: self.config.group,
            me: self.config.me,
            role,
            term: status.term,
            leader: status.leader.map(node).filter(|_| core.stopped.is_none()),
            voters: nodes(&status.configuration.voters),
            outgoing: nodes(&status.configuration.outgoing),
            learners: nodes(&status.configuration.learners),
            last: status.last,
            commit: status.commit,
            applied: *self.applied.borrow(),
            checkpoint: status.checkpoint,
            log_bytes: self.runtime.bytes(),
            rebuilding: status.rebuilding,
            version: Version(self.version.load(Ordering::Relaxed)),
            versions: self.runtime.owner().versions,
            followers: status
                .followers
                .iter()
                .map(|follower| Follower {
                    node: node(follower.id),
                    voter: follower.voter,
                    matched: follower.matched,
                    chunks: follower.chunks,
                    rebuilding: follower.rebuilding,
                })
                .collect(),
            stopped: core.stopped.clone(),
        }
    }
}

impl<M: StateMachine> GroupCallbacks for Shared<M> {
    fn persisted(&self, sequence: Sequence) {
        self.with_core(|core, now| {
            core.stored = core.stored.max(sequence);
            core.node.handle(now.as_duration(), Event::Persisted(sequence));
        });
    }

    fn damaged(&self, checkpoint: Checkpoint) {
        self.event(Event::CheckpointDamaged(checkpoint));
    }

    fn failed(&self, error: &Error) {
        self.stop(&error.to_string());
    }

    fn request_checkpoint(&self) {
        self.checkpoint_requested.store(true, Ordering::Relaxed);
        // An idle group applies nothing, so it would never check for a due checkpoint.
        self.steps.lock().push_back(Step::CheckCheckpoint);
        self.drain();
    }

    fn wake(&self) {
        self.event(Event::Wake);
    }
}

fn time(since_origin: Duration) -> Time {
    Time::ZERO + since_origin
}

#[cfg(test)]
mod tests;

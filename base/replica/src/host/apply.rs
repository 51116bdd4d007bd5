//! The apply queue: runs the steps that touch the state machine, in log order.
//!
//! The thread that queues steps also runs them, unless another thread is already doing so. A
//! committed command is thus applied and replied to on the thread that learned of the commit,
//! without a task switch.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::Ordering,
};

use bytes::Bytes;
use parking_lot::MutexGuard;
use raft::{Event, Payload};

use super::{
    driver::Shared,
    request::{Reply, Step},
    runtime::Work,
    state::{Outcome, ReplicatedState},
};
use crate::{
    error::{Error, REBUILD_HINT},
    machine::StateMachine,
};

/// A checkpoint is taken after at most this many bytes of commands.
const CHECKPOINT_AFTER_BYTES: usize = 32 << 20;
/// Larger batches of replies are sent by a separate task, so that they do not delay the log writer.
const MAX_INLINE_REPLIES: usize = 16;

/// A reply that is sent after the state's lock is released.
enum PendingReply {
    Command(Reply<Bytes>, Outcome),
    Other(Reply<()>, Result<(), Error>),
}

impl PendingReply {
    fn send(self) {
        // Sending fails if the caller has timed out.
        match self {
            Self::Command(reply, result) => drop(reply.send(result)),
            Self::Other(reply, result) => drop(reply.send(result)),
        }
    }
}

impl<M: StateMachine> Shared<M> {
    /// Sends the queued messages and runs the queued steps. If another thread is doing either, that
    /// thread rechecks the queue when it finishes.
    pub(crate) fn drain(&self) {
        self.send_messages();
        self.process_queue(false);
    }

    /// Runs the queued steps. Only a caller that `may_block` restores a checkpoint.
    fn process_queue(&self, may_block: bool) {
        loop {
            if self.steps.lock().is_empty() {
                return;
            }
            // A blocking thread has a restore that no other thread can run, so it waits for the
            // lock.
            let lock = if may_block { Some(self.machine.lock()) } else { self.machine.try_lock() };
            let Some(mut machine) = lock else { return };
            if machine.restoring && !may_block {
                return;
            }
            let steps = std::mem::take(&mut *self.steps.lock());
            let mut replies = Vec::new();
            let done = catch_unwind(AssertUnwindSafe(|| {
                self.run_steps(&mut machine, steps, may_block, &mut replies)
            }));
            let failure = match done {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                // The state machine may be inconsistent now and must not serve requests.
                Err(_) => {
                    let panicked = "the state machine panicked; see the log of this process";
                    Some(panicked.to_owned())
                }
            };
            self.finish(machine, replies, failure);
        }
    }

    fn run_steps(
        &self,
        machine: &mut ReplicatedState<M>,
        mut steps: VecDeque<Step>,
        may_block: bool,
        replies: &mut Vec<PendingReply>,
    ) -> Result<(), Error> {
        while let Some(step) = steps.pop_front() {
            if matches!(step, Step::Restore(_)) && !may_block {
                steps.push_front(step);
                machine.restoring = true;
                {
                    let mut waiting = self.steps.lock();
                    steps.append(&mut waiting);
                    *waiting = steps;
                }
                if let Some(shared) = self.weak_self.upgrade() {
                    self.world.tasks.blocking(Box::new(move || shared.process_queue(true)));
                }
                return Ok(());
            }
            self.run_step(machine, step, replies)?;
        }
        Ok(())
    }

    /// Publishes the apply position, starts a checkpoint if one is due, and sends the replies.
    fn finish(
        &self,
        mut machine: MutexGuard<'_, ReplicatedState<M>>,
        replies: Vec<PendingReply>,
        failure: Option<String>,
    ) {
        self.log_time.store(machine.sessions.now().0, Ordering::Relaxed);
        self.version.store(machine.version.0, Ordering::Relaxed);
        self.applied.send_if_modified(|applied| {
            let moved = machine.applied.index > *applied;
            *applied = machine.applied.index.max(*applied);
            moved
        });
        let checkpoint = if failure.is_none() { self.maybe_checkpoint(&mut machine) } else { None };
        drop(machine);
        if replies.len() > MAX_INLINE_REPLIES {
            self.world.spawn("raft replies", async move {
                replies.into_iter().for_each(PendingReply::send);
            });
        } else {
            replies.into_iter().for_each(PendingReply::send);
        }
        if let Some(write) = checkpoint {
            self.world.tasks.blocking(write);
        }
        if let Some(reason) = failure {
            self.stop(&reason);
        }
    }

    fn run_step(
        &self,
        machine: &mut ReplicatedState<M>,
        step: Step,
        replies: &mut Vec<PendingReply>,
    ) -> Result<(), Error> {
        match step {
            Step::Apply(entries) => {
                for (entry, waiter) in entries {
                    let outcome = machine.apply(&entry)?;
                    if matches!(entry.payload, Payload::Configuration(_)) {
                        self.publish_addresses(machine);
                    }
                    let Some(waiter) = waiter else { continue };
                    let result = match outcome {
                        Some(outcome) if waiter.term == entry.term => outcome,
                        // Another leader's entry has this index, so the command will never be
                        // applied.
                        _ => Err(Error::NotLeader { leader: None }),
                    };
                    replies.push(PendingReply::Command(waiter.reply, result));
                }
            }
            Step::Restore(checkpoint) => {
                machine.restoring = false;
                machine.restore(&checkpoint, &self.checkpoints).map_err(|damaged| {
                    Error::Refused(format!("the leader's checkpoint: {damaged}; {REBUILD_HINT}"))
                })?;
                self.publish_addresses(machine);
            }
            Step::Role(role) => {
                self.role.send_replace(role);
            }
            Step::Complete(reply, result) => replies.push(PendingReply::Other(reply, result)),
            Step::Fail(reply, error) => replies.push(PendingReply::Command(reply, Err(error))),
            Step::CheckCheckpoint => {}
        }
        Ok(())
    }

    /// Passes the replicated addresses to the transport.
    pub(crate) fn publish_addresses(&self, machine: &ReplicatedState<M>) {
        for (node, address) in &machine.addresses {
            self.transport.learn(*node, address);
        }
    }

    /// Captures a checkpoint if one is due, and returns the blocking work that writes and reports
    /// it.
    fn maybe_checkpoint(
        &self,
        machine: &mut ReplicatedState<M>,
    ) -> Option<Box<dyn FnOnce() + Send>> {
        let due = machine.entries >= self.config.checkpoint_every
            || machine.bytes >= CHECKPOINT_AFTER_BYTES
            || (machine.entries > 0 && self.checkpoint_requested.load(Ordering::Relaxed));
        if !due || machine.writing.swap(true, Ordering::AcqRel) {
            return None;
        }
        self.checkpoint_requested.store(false, Ordering::Relaxed);
        (machine.entries, machine.bytes) = (0, 0);
        let (last, configuration) = (machine.applied, machine.configuration.clone());
        let (encode, writing) = (machine.capture(), machine.writing.clone());
        let shared = self.weak_self.upgrade()?;
        Some(Box::new(move || {
            match shared.checkpoints.create(last, configuration, encode) {
                Ok(checkpoint) => {
                    shared.runtime.push(shared.config.group, Work::Cover(last.index));
                    shared.event(Event::CheckpointTaken(checkpoint));
                }
                Err(error) => shared.stop(&error.to_string()),
            }
            writing.store(false, Ordering::Release);
        }))
    }
}

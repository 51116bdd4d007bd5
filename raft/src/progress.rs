//! The leader's replication state for one follower. The leader decides commits elsewhere.

use std::collections::VecDeque;
use std::time::Duration;

use crate::checkpoint_sender::{Action, CheckpointSender, TransferContext};
use crate::ids::{Index, Round, Serial};
use crate::log::Log;
use crate::message::{Append, Body, Checkpoint, Chunk, Conflict, InstallReply, Position};
use crate::resend_budget::ResendBudget;

/// How the leader replicates to a follower. The modes match etcd's probe, replicate and snapshot.
#[derive(Debug)]
pub(crate) enum Mode {
    /// The follower's last matching index is unknown. One append is sent at a time.
    Probe {
        /// An append is unacknowledged. The next heartbeat repeats the consistency check.
        probe_sent: bool,
    },
    /// The logs match. Appends are pipelined up to `Config::window`, and `next` advances as they
    /// are sent.
    Replicate {
        /// The last index of each append in flight.
        inflights: VecDeque<Index>,
    },
    /// The follower needs compacted entries, so it is sent a checkpoint.
    Install(CheckpointSender),
}

/// The leader's view of one follower.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The highest index known to match the leader's log and to be durable on the follower.
    pub(crate) matched: Index,
    /// The next index to send. Entries between `matched` and `next` may be in flight.
    pub(crate) next: Index,
    pub(crate) mode: Mode,
    /// When the follower last replied in this term.
    pub(crate) last_contact: Duration,
    /// The newest heartbeat round that the follower has acknowledged.
    pub(crate) round: Round,
    /// Set while the follower is rebuilding after the loss of its state.
    pub(crate) rebuilding: Option<Rebuilding>,
    /// The follower's last incarnation that finished rebuilding.
    pub(crate) rebuilt: Option<Serial>,
    /// Set once the follower is removed from the group. The leader keeps contacting it until this
    /// deadline so that it learns of its removal.
    pub(crate) removal_deadline: Option<Duration>,
    pub(crate) budget: ResendBudget,
}

/// The leader's state and limits, shared by all followers during one `replicate` call.
pub(crate) struct LeaderView<'a> {
    pub(crate) log: &'a Log,
    pub(crate) now: Duration,
    pub(crate) commit: Index,
    pub(crate) round: Round,
    pub(crate) batch_bytes: usize,
    /// The maximum number of appends in flight.
    pub(crate) window: usize,
    pub(crate) chunk_bytes: u64,
    pub(crate) chunk_window: u64,
    /// How long a checkpoint transfer may stall before the follower is probed again.
    pub(crate) chunk_timeout: Duration,
}

/// The leader's record of a rebuilding member. See `rebuild`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rebuilding {
    pub(crate) incarnation: Serial,
    /// The newest round when the leader learned of the rebuild.
    pub(crate) round: Round,
    /// The index of the barrier entry.
    pub(crate) barrier: Index,
    /// Whether `Rebuilt` has been sent.
    pub(crate) notified: bool,
}

impl LeaderView<'_> {
    fn transfer_context(&self) -> TransferContext {
        let Self { now, round, chunk_bytes, chunk_window, chunk_timeout, .. } = *self;
        TransferContext { now, round, chunk_bytes, chunk_window, chunk_timeout }
    }

    fn append(&self, before: Index, entries: bool) -> Option<Append> {
        let prev = Position { index: before, term: self.log.term(before)? };
        let entries = if entries {
            self.log.slice(before.next(), self.log.last().index, self.batch_bytes)
        } else {
            Vec::new()
        };
        Some(Append { prev, entries, commit: self.commit, round: self.round })
    }
}

impl Progress {
    pub(crate) fn new(next: Index, now: Duration) -> Self {
        Self {
            matched: Index::ZERO,
            next,
            mode: Mode::Probe { probe_sent: false },
            last_contact: now,
            round: Round::ZERO,
            rebuilding: None,
            rebuilt: None,
            removal_deadline: None,
            budget: ResendBudget::default(),
        }
    }

    /// Discards the match index after the follower has lost its state.
    pub(crate) fn reset_match(&mut self) {
        self.matched = Index::ZERO;
        self.mode = Mode::Replicate { inflights: VecDeque::new() };
    }

    /// Returns the next append or checkpoint action that flow control allows.
    pub(crate) fn next_action(&mut self, view: &LeaderView<'_>) -> Option<Action> {
        if self.next <= view.log.base().index {
            return self.install(view);
        }
        let last = view.log.last().index;
        if !self.budget.allows_append(self.next.min(last), view.now) {
            return None;
        }
        let append = match &mut self.mode {
            Mode::Probe { probe_sent: true } => return None,
            Mode::Replicate { inflights } => {
                if self.next > last || inflights.len() >= view.window {
                    return None;
                }
                let append = view.append(self.next.back(), true)?;
                self.next = append.entries.last().map_or(self.next, |e| e.index.next());
                inflights.push_back(self.next.back());
                append
            }
            Mode::Probe { .. } | Mode::Install(_) => {
                self.mode = Mode::Probe { probe_sent: true };
                view.append(self.next.back(), true)?
            }
        };
        self.budget.record_append(&append, view.now);
        Some(Action::Send(Body::Append(append)))
    }

    fn install(&mut self, view: &LeaderView<'_>) -> Option<Action> {
        if !matches!(self.mode, Mode::Install(_)) {
            let checkpoint = view.log.checkpoint()?.clone();
            self.mode = Mode::Install(CheckpointSender::new(checkpoint, view.now));
        }
        let Mode::Install(sender) = &mut self.mode else { return None };
        sender.next_action(&view.transfer_context(), &mut self.budget)
    }

    /// Returns an append without entries, which carries the commit index and the round. Its
    /// consistency check also detects lost appends.
    pub(crate) fn heartbeat(&self, view: &LeaderView<'_>) -> Option<Body> {
        view.append(self.next.back().max(view.log.base().index), false).map(Body::Append)
    }

    /// Handles an acknowledgement up to `matched`. The leader's log starts after `base`.
    pub(crate) fn handle_accepted(&mut self, matched: Index, base: Index) {
        self.matched = self.matched.max(matched);
        let after = self.matched.next();
        let caught_up = match &mut self.mode {
            Mode::Replicate { inflights } => {
                while inflights.pop_front_if(|last| *last <= matched).is_some() {}
                self.next = self.next.max(after);
                return;
            }
            // A reply to an older append says nothing about the probe in flight.
            Mode::Probe { .. } => after >= self.next,
            Mode::Install(_) => self.matched >= base,
        };
        if caught_up {
            self.next = after;
            self.mode = Mode::Replicate { inflights: VecDeque::new() };
        } else if let Mode::Install(sender) = &self.mode
            && self.matched >= sender.checkpoint().last.index
        {
            // The follower has installed the checkpoint, but already needs a newer one.
            self.next = after;
            self.mode = Mode::Probe { probe_sent: false };
        }
    }

    /// Handles a failed consistency check at `prev`, which is above `matched`, by backing up one term
    /// (section 5.3).
    pub(crate) fn handle_rejected(&mut self, prev: Index, conflict: Conflict, log: &Log) {
        // A delayed or duplicated rejection may refer to an earlier probe, and is then ignored.
        let is_current = match self.mode {
            Mode::Replicate { .. } => true,
            Mode::Probe { .. } => prev == self.next.back(),
            Mode::Install(_) => false,
        };
        if !is_current {
            return;
        }
        let hint = conflict
            .term
            .and_then(|term| log.last_of(term, prev))
            .map_or(conflict.first, Index::next);
        let end = log.last().index.next();
        self.next = hint.min(prev).min(end).max(self.matched.next());
        self.mode = Mode::Probe { probe_sent: false };
    }

    pub(crate) fn handle_install_reply(&mut self, reply: &InstallReply, now: Duration) {
        if let Mode::Install(sender) = &mut self.mode {
            sender.handle_reply(reply, now);
        }
    }

    /// Returns the acknowledged and total bytes of the checkpoint transfer, if one is running.
    pub(crate) fn transfer_progress(&self) -> Option<(u64, u64)> {
        match &self.mode {
            Mode::Install(sender) => Some(sender.progress()),
            _ => None,
        }
    }

    /// Returns whether a chunk that the driver has read must still be sent.
    pub(crate) fn needs_chunk(&mut self, chunk: &Chunk) -> bool {
        matches!(&self.mode, Mode::Install(sender) if sender.needs_chunk(chunk))
    }

    /// Restarts the transfer with the `newest` checkpoint if it was sending the `lost` one.
    pub(crate) fn replace_lost_checkpoint(
        &mut self,
        lost: &Checkpoint,
        newest: Option<&Checkpoint>,
        now: Duration,
    ) {
        if let Mode::Install(sender) = &mut self.mode
            && sender.checkpoint() == lost
            && let Some(newest) = newest.filter(|newest| *newest != lost)
        {
            *sender = CheckpointSender::new(newest.clone(), now);
        }
    }

    /// Returns the last index of the checkpoint that is being sent, unless the transfer is
    /// abandoned.
    pub(crate) fn active_transfer_index(&self, now: Duration) -> Option<Index> {
        match &self.mode {
            Mode::Install(sender) if sender.is_active(now) => Some(sender.checkpoint().last.index),
            _ => None,
        }
    }
}

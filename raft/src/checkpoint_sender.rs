//! Sends a checkpoint to one follower.
//!
//! A transfer starts with a probe, because the follower may already have a prefix. The driver reads
//! the chunks, and the follower acknowledges each one once it is durable. A window of chunks in
//! flight bounds the memory on both sides. After a timeout the sender probes again and resumes from
//! the follower's position.

use std::time::Duration;

use bytes::Bytes;

use crate::ids::Round;
use crate::message::{Body, Checkpoint, Chunk, Install, InstallReply};
use crate::resend_budget::ResendBudget;

/// A transfer without a reply for this long no longer delays log compaction.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader's state of one checkpoint transfer.
#[derive(Debug)]
pub(crate) struct CheckpointSender {
    checkpoint: Checkpoint,
    /// The length of the prefix that is durable on the follower.
    acknowledged: u64,
    /// The offset of the next chunk to read.
    next: u64,
    /// The time of the last progress or probe; `None` before the first probe.
    last_progress: Option<Duration>,
    /// The time of the follower's last reply.
    last_reply: Duration,
    /// The offset of the last rewind. Further rejections at this offset are ignored.
    rewound_to: Option<u64>,
    /// A probe is in flight. Nothing is sent until its reply, so that a slow disk is not flooded.
    probing: bool,
}

/// The leader's state and limits that a transfer needs.
pub(crate) struct TransferContext {
    pub(crate) now: Duration,
    pub(crate) round: Round,
    pub(crate) chunk_bytes: u64,
    pub(crate) chunk_window: u64,
    /// How long a transfer may stall before the follower is probed again.
    pub(crate) chunk_timeout: Duration,
}

/// The leader's next action for a follower.
pub(crate) enum Action {
    Send(Body),
    Read(ChunkRequest),
}

/// A chunk for the driver to read.
pub(crate) struct ChunkRequest {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) offset: u64,
    pub(crate) limit: u64,
}

impl CheckpointSender {
    pub(crate) fn new(checkpoint: Checkpoint, now: Duration) -> Self {
        let (acknowledged, next, last_progress) = (0, 0, None);
        Self {
            checkpoint,
            acknowledged,
            next,
            last_progress,
            last_reply: now,
            rewound_to: None,
            probing: false,
        }
    }

    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Returns the acknowledged and total bytes.
    pub(crate) fn progress(&self) -> (u64, u64) {
        (self.acknowledged, self.checkpoint.size)
    }

    /// Returns a probe if one is due, or else the next chunk to read if the window and the budget
    /// allow.
    pub(crate) fn next_action(
        &mut self,
        context: &TransferContext,
        budget: &mut ResendBudget,
    ) -> Option<Action> {
        let size = self.checkpoint.size;
        if self
            .last_progress
            .is_none_or(|last_progress| context.now >= last_progress + context.chunk_timeout)
        {
            self.last_progress = Some(context.now);
            self.probing = true;
            return Some(Action::Send(self.probe(context)));
        }
        if self.probing {
            return None;
        }
        let window = context.chunk_bytes.saturating_mul(context.chunk_window);
        if self.next >= size || self.next >= self.acknowledged.saturating_add(window) {
            return None;
        }
        let (offset, limit) = (self.next, context.chunk_bytes.min(size - self.next));
        if !budget.take_chunk(&self.checkpoint, offset, limit, context.now) {
            return None;
        }
        self.next += limit;
        Some(Action::Read(ChunkRequest { checkpoint: self.checkpoint.clone(), offset, limit }))
    }

    /// Returns an empty chunk, which asks for the follower's progress. An empty checkpoint consists
    /// of just this chunk.
    fn probe(&self, context: &TransferContext) -> Body {
        let checkpoint = self.checkpoint.clone();
        let chunk = Chunk { checkpoint, offset: self.acknowledged, data: Bytes::new() };
        Body::Install(Install { chunk, round: context.round })
    }

    pub(crate) fn handle_reply(&mut self, reply: &InstallReply, now: Duration) {
        let size = self.checkpoint.size;
        let same_checkpoint =
            (reply.last, reply.digest) == (self.checkpoint.last, self.checkpoint.digest);
        if !same_checkpoint || reply.received > size {
            return;
        }
        self.last_reply = now;
        if std::mem::take(&mut self.probing) {
            (self.acknowledged, self.next) = (reply.received, reply.received);
            self.last_progress = Some(now);
            self.rewound_to = None;
        } else if reply.again {
            // The follower lost its prefix, or a chunk was lost. Rewind once per offset.
            if self.rewound_to != Some(reply.received) {
                self.rewound_to = Some(reply.received);
                self.acknowledged = reply.received;
                self.next = reply.received;
                self.last_progress = Some(now);
            }
        } else if reply.received > self.acknowledged {
            self.acknowledged = reply.received;
            self.next = self.next.max(reply.received);
            self.last_progress = Some(now);
        }
    }

    /// Returns whether this chunk was requested and is still needed.
    pub(crate) fn needs_chunk(&self, chunk: &Chunk) -> bool {
        let end = chunk.offset + chunk.data.len() as u64;
        chunk.checkpoint == self.checkpoint
            && !chunk.data.is_empty()
            && chunk.offset >= self.acknowledged
            && end <= self.next
    }

    /// Returns whether the follower has replied recently.
    pub(crate) fn is_active(&self, now: Duration) -> bool {
        now < self.last_reply + ABANDON_TIMEOUT
    }
}

//! Receives a checkpoint from the leader in chunks (figure 13 of the paper).
//!
//! A chunk is acknowledged once it is durable, so an interrupted transfer resumes where it stopped.
//! Each chunk goes directly into a persist. `checkpoint` decides whether to accept a checkpoint.

use crate::bug::Bug;
use crate::ids::{Sequence, Term};
use crate::message::{Checkpoint, Chunk};

/// The follower's state of one checkpoint transfer.
pub(crate) struct CheckpointReceiver {
    pub(crate) checkpoint: Checkpoint,
    /// The term of the leader that sends the checkpoint.
    term: Term,
    /// The length of the prefix that is written or queued for writing.
    received: u64,
    /// Chunks for the next persist.
    unpersisted: Vec<Chunk>,
    /// The persist that contains the last chunk, once that chunk has arrived.
    last_persist: Option<Sequence>,
}

/// The result of receiving a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkResult {
    /// The chunk will be written, or is a duplicate.
    Accepted,
    /// The chunk does not continue the received prefix. The leader must resend from its end.
    OutOfOrder,
    /// The chunk belongs to a checkpoint that a newer one has superseded.
    Superseded,
}

impl CheckpointReceiver {
    /// Resumes a transfer that a restart interrupted.
    pub(crate) fn resumed(checkpoint: Checkpoint, received: u64) -> Self {
        // A complete checkpoint is fetched again, so that the driver verifies its digest.
        let received = if received >= checkpoint.size { 0 } else { received };
        Self { checkpoint, term: Term::ZERO, received, unpersisted: Vec::new(), last_persist: None }
    }

    pub(crate) fn new(checkpoint: Checkpoint, term: Term) -> Self {
        Self { checkpoint, term, received: 0, unpersisted: Vec::new(), last_persist: None }
    }

    /// Returns whether `other`, sent by the leader of `term`, replaces this transfer.
    pub(crate) fn is_superseded_by(&self, other: &Checkpoint, term: Term) -> bool {
        *other != self.checkpoint
            && (term > self.term || other.last.index > self.checkpoint.last.index)
    }

    /// Receives a chunk. `sequence` is the persist that will write it.
    pub(crate) fn receive(&mut self, chunk: Chunk, term: Term, sequence: Sequence) -> ChunkResult {
        if chunk.checkpoint != self.checkpoint {
            return ChunkResult::Superseded;
        }
        self.term = self.term.max(term);
        let end = chunk.offset.saturating_add(chunk.data.len() as u64);
        let size = self.checkpoint.size;
        if end > size || (chunk.offset > self.received && !Bug::WrongOffset.is_enabled()) {
            return ChunkResult::OutOfOrder;
        }
        let is_probe = chunk.data.is_empty() && (size > 0 || self.last_persist.is_some());
        let follows = chunk.offset == self.received
            || (chunk.offset > self.received && Bug::WrongOffset.is_enabled());
        if follows && !is_probe {
            self.received = end;
            self.last_persist = (end == size).then_some(sequence);
            self.unpersisted.push(chunk);
            return ChunkResult::Accepted;
        }
        let duplicate = !is_probe && end <= self.received;
        if duplicate || chunk.offset == self.received {
            ChunkResult::Accepted
        } else {
            ChunkResult::OutOfOrder
        }
    }

    /// Returns the length of the prefix that is durable once the pending persists complete.
    pub(crate) fn received(&self) -> u64 {
        self.received
    }

    /// Returns whether chunks are waiting for a persist.
    pub(crate) fn dirty(&self) -> bool {
        !self.unpersisted.is_empty()
    }

    /// Takes the chunks for the next persist.
    pub(crate) fn submit(&mut self) -> Vec<Chunk> {
        std::mem::take(&mut self.unpersisted)
    }

    /// Returns the persist that completes the checkpoint.
    pub(crate) fn last_persist(&self) -> Option<Sequence> {
        self.last_persist
    }

    /// Discards everything received, after a digest mismatch.
    pub(crate) fn restart(&mut self) {
        self.received = 0;
        self.last_persist = None;
        self.unpersisted.clear();
    }
}

//! Limits what a leader sends to one follower more than once.
//!
//! A follower's replies decide where the leader continues, so a faulty one could ask for the same
//! entries or chunks for ever. The first transmission is free. Everything else draws on a token
//! bucket, which is large enough that rebuilding a member does not usually empty it.

use std::time::Duration;

use crate::ids::Index;
use crate::message::{Append, Checkpoint};

/// The rate at which the bucket fills.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// The size of the bucket, as the time in which it fills: 64 MiB.
const BURST: Duration = Duration::from_secs(64);
/// The least that a message costs, which limits the rate of small ones.
const MIN_MESSAGE_COST: u64 = 4 << 10;
/// What the start of a rebuild costs. Each one appends an entry to the log of every member.
const REBUILD_COST: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct ResendBudget {
    /// When the bucket is full again.
    full_at: Duration,
    /// The highest index that an append has reached.
    sent_index: Index,
    /// The last index of the newest checkpoint that was sent, and the highest offset reached.
    sent_chunks: (Index, u64),
}

impl ResendBudget {
    /// Returns whether an append that starts with the entry at `first` may be sent.
    pub(crate) fn allows_append(&self, first: Index, now: Duration) -> bool {
        first > self.sent_index || self.has_tokens(now)
    }

    /// Charges for the part of `append` that is not new.
    pub(crate) fn record_append(&mut self, append: &Append, now: Duration) {
        if append.entries.first().is_none_or(|first| first.index <= self.sent_index) {
            let repeated = append.entries.iter().take_while(|entry| entry.index <= self.sent_index);
            self.charge(repeated.map(|entry| entry.size() as u64).sum(), now);
        }
        let end = append.entries.last().map_or(append.prev.index, |entry| entry.index);
        self.sent_index = self.sent_index.max(end);
    }

    /// Returns whether a chunk of `length` bytes may be sent, and if so records it.
    pub(crate) fn take_chunk(
        &mut self,
        checkpoint: &Checkpoint,
        offset: u64,
        length: u64,
        now: Duration,
    ) -> bool {
        let index = checkpoint.last.index;
        if (index, offset) < self.sent_chunks && !self.try_charge(length, now) {
            return false;
        }
        self.sent_chunks = self.sent_chunks.max((index, offset + length));
        true
    }

    /// Returns whether a rebuild may start, and if so charges for it.
    pub(crate) fn take_rebuild(&mut self, now: Duration) -> bool {
        self.try_charge(REBUILD_COST, now)
    }

    fn has_tokens(&self, now: Duration) -> bool {
        self.full_at < now + BURST
    }

    fn try_charge(&mut self, bytes: u64, now: Duration) -> bool {
        let has_tokens = self.has_tokens(now);
        if has_tokens {
            self.charge(bytes, now);
        }
        has_tokens
    }

    /// May overdraw the bucket, so that a message of any size can be sent.
    fn charge(&mut self, bytes: u64, now: Duration) {
        let micros = bytes.max(MIN_MESSAGE_COST).saturating_mul(1_000_000) / BYTES_PER_SECOND;
        self.full_at = self.full_at.max(now) + Duration::from_micros(micros);
    }
}

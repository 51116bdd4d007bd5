//! The simulated disk of a Raft member.
//!
//! One sync runs at a time, and jobs that arrive meanwhile share the next. A crash keeps a random
//! prefix of the unsynced jobs' *parts*, in the write order that the `raft` crate specifies. An
//! incoming checkpoint is assembled next to the current one.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use raft::{
    Checkpoint, Chunk, Configuration, Entry, HardState, Index, MemberId, Persist, Position,
    Sequence, Stored, Term,
};

use crate::runtime::rng::Rng;

/// Computes the checkpoint digest that all simulated members use (FNV-1a).
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |digest, byte| {
        (digest ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// A checkpoint and its data, which may be incomplete.
#[derive(Clone, Debug)]
pub(crate) struct StoredCheckpoint {
    pub(crate) name: Checkpoint,
    pub(crate) bytes: Bytes,
}

impl StoredCheckpoint {
    fn is_complete(&self) -> bool {
        self.bytes.len() as u64 == self.name.size
    }

    fn is_intact(&self) -> bool {
        self.is_complete() && digest(&self.bytes) == self.name.digest
    }
}

/// One member's disk.
#[derive(Debug, Default)]
pub struct Disk {
    hard: HardState,
    checkpoint: Option<StoredCheckpoint>,
    /// The incoming checkpoint.
    partial: Option<StoredCheckpoint>,
    /// Entries with consecutive indexes.
    entries: Vec<Entry>,
    votes: BTreeMap<Term, MemberId>,
    /// The jobs of the sync in progress.
    running: Vec<Job>,
    waiting: Vec<Job>,
    /// Whether to corrupt the next checkpoint chunk as it is written.
    pub(crate) corrupt_next_chunk: bool,
    /// After a rollback: the leader's last entry at that time, until the member has recovered.
    rolled_back_from: Option<Position>,
}

/// An earlier state of one member.
pub(super) struct Image {
    pub(super) member_index: usize,
    pub(super) disk: Disk,
    pub(super) configuration: Arc<Configuration>,
}

/// Data to write and sync.
#[derive(Debug)]
pub(crate) enum Job {
    /// A write that the node requested.
    Persist(Persist),
    /// A checkpoint that the driver took.
    Checkpoint(StoredCheckpoint),
}

/// The completion of a job.
pub(crate) enum Done {
    Persisted(Sequence),
    Checkpoint(Checkpoint),
    Damaged(Checkpoint),
}

enum Part {
    Hard(HardState),
    Chunk(Chunk),
    Install(Checkpoint),
    Checkpoint(StoredCheckpoint),
    Truncate(Index),
    Entry(Entry),
}

impl Disk {
    /// Returns whether the entry at `at` would survive a power loss now.
    #[must_use]
    pub fn holds(&self, at: Position) -> bool {
        if self.checkpoint.as_ref().is_some_and(|c| c.name.last.index >= at.index) {
            return true;
        }
        let Some(first) = self.entries.first() else { return false };
        let offset = at.index.0.checked_sub(first.index.0);
        offset.and_then(|o| self.entries.get(o as usize)).is_some_and(|e| e.term == at.term)
    }

    /// Returns the last durable index.
    #[must_use]
    pub fn last(&self) -> Index {
        let checkpoint = self.checkpoint.as_ref().map_or(Index::ZERO, |c| c.name.last.index);
        self.entries.last().map_or(checkpoint, |e| e.index.max(checkpoint))
    }

    /// Returns the stored term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard.term
    }

    /// Returns whether the disk was wiped and the member has not caught up yet.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.hard.rebuilding
    }

    /// Returns whether the disk was restored from an image, and the member has neither noticed that
    /// nor caught up.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.rolled_back_from.is_some()
    }

    /// Returns whether a log that ends at `last` has every entry that a rollback took from this disk.
    pub(super) fn is_loss_covered_by(&self, last: Position) -> bool {
        self.rolled_back_from.is_some_and(|lost| (last.term, last.index) >= (lost.term, lost.index))
    }

    /// Returns whether the member may lack entries that it has acknowledged.
    pub(crate) fn has_lost_state(&self) -> bool {
        self.is_rebuilding() || self.is_rolled_back()
    }

    /// Returns a copy of the durable state.
    pub(crate) fn image(&self) -> Self {
        Self {
            hard: self.hard,
            checkpoint: self.checkpoint.clone(),
            partial: self.partial.clone(),
            entries: self.entries.clone(),
            ..Self::default()
        }
    }

    /// Replaces the state with `image`, while the leader's log ends at `last`.
    pub(crate) fn roll_back(&mut self, image: Self, last: Position) {
        let votes = std::mem::take(&mut self.votes);
        *self = Self { votes, rolled_back_from: Some(last), ..image };
    }

    /// An entry of a later term comes from a leader that has every committed entry.
    fn update_rollback(&mut self) {
        let Some(last) = self.rolled_back_from else { return };
        let has_later_term = self.entries.last().is_some_and(|entry| entry.term > last.term);
        if self.hard.rebuilding || self.holds(last) || has_later_term {
            self.rolled_back_from = None;
        }
    }

    /// Returns whether a vote for `candidate` in `term` was ever stored.
    #[must_use]
    pub fn voted(&self, term: Term, candidate: MemberId) -> bool {
        self.votes.get(&term) == Some(&candidate)
    }

    /// Records that a vote is being sent, and returns whether it is binding. A vote that was never
    /// stored is binding once a later term is stored, because the member cannot vote in the earlier
    /// term again.
    pub(crate) fn record_sent_vote(&mut self, term: Term, candidate: MemberId) -> bool {
        if self.hard.term > term {
            self.votes.entry(term).or_insert(candidate);
        }
        self.voted(term, candidate)
    }

    /// Returns every binding vote, by term.
    #[must_use]
    pub fn votes(&self) -> &BTreeMap<Term, MemberId> {
        &self.votes
    }

    /// Returns the current checkpoint.
    pub(crate) fn checkpoint(&self) -> Option<&StoredCheckpoint> {
        self.checkpoint.as_ref()
    }

    /// Returns the state that a restarted member loads.
    pub(crate) fn stored(&self) -> Stored {
        let partial = self.partial.as_ref();
        Stored {
            hard: self.hard,
            checkpoint: self.checkpoint.as_ref().map(|c| c.name.clone()),
            partial: partial.map(|p| (p.name.clone(), p.bytes.len() as u64)),
            entries: self.entries.clone(),
        }
    }

    /// Replaces the disk with an empty one that is marked as rebuilding.
    pub(crate) fn replace(&mut self) {
        *self = Self {
            hard: HardState { rebuilding: true, ..HardState::default() },
            ..Self::default()
        };
    }

    /// Queues a job for the next sync.
    pub(crate) fn write(&mut self, job: Job) {
        self.waiting.push(job);
    }

    /// Starts syncing the queued jobs. Returns false if a sync is in progress or the queue is
    /// empty.
    pub(crate) fn begin(&mut self) -> bool {
        if self.waiting.is_empty() || !self.running.is_empty() {
            return false;
        }
        self.running = std::mem::take(&mut self.waiting);
        true
    }

    /// Completes the sync in progress.
    pub(crate) fn done(&mut self) -> Vec<Done> {
        let mut done = Vec::new();
        for job in std::mem::take(&mut self.running) {
            let report = match &job {
                Job::Persist(persist) => Done::Persisted(persist.sequence),
                Job::Checkpoint(saved) => Done::Checkpoint(saved.name.clone()),
            };
            let collected = matches!(&job, Job::Persist(p) if !p.chunks.is_empty());
            for part in parts(job) {
                self.apply(part);
            }
            let damaged =
                self.partial.as_ref().filter(|p| collected && p.is_complete() && !p.is_intact());
            done.extend(damaged.map(|p| Done::Damaged(p.name.clone())));
            done.push(report);
        }
        done
    }

    /// Drops the entries up to and including `to`.
    pub(crate) fn trim(&mut self, to: Index) {
        let keep = self.entries.iter().take_while(|e| e.index <= to).count();
        self.entries.drain(..keep);
    }

    /// Simulates a power loss. Returns whether unsynced data was lost.
    pub(crate) fn crash(&mut self, rng: &mut Rng) -> bool {
        let jobs = self.running.drain(..).chain(self.waiting.drain(..));
        let parts: Vec<Part> = jobs.flat_map(parts).collect();
        let all = parts.len();
        let kept = rng.pick(all + 1);
        for part in parts.into_iter().take(kept) {
            self.apply(part);
        }
        kept < all
    }

    fn apply(&mut self, part: Part) {
        match part {
            Part::Hard(hard) => {
                if let Some(vote) = hard.vote {
                    self.votes.insert(hard.term, vote);
                }
                self.hard = hard;
            }
            Part::Chunk(chunk) => self.collect(chunk),
            Part::Install(checkpoint) => {
                self.checkpoint = self.partial.take().filter(|p| p.name == checkpoint);
                self.entries.clear();
            }
            Part::Checkpoint(saved) => {
                let older = |c: &StoredCheckpoint| c.name.last.index < saved.name.last.index;
                if self.checkpoint.as_ref().is_none_or(older) {
                    self.checkpoint = Some(saved);
                }
            }
            Part::Truncate(from) => {
                let keep = self.entries.iter().take_while(|e| e.index < from).count();
                self.entries.truncate(keep);
            }
            Part::Entry(entry) => self.entries.push(entry),
        }
        self.update_rollback();
    }

    fn collect(&mut self, chunk: Chunk) {
        let mut data = chunk.data.to_vec();
        if std::mem::take(&mut self.corrupt_next_chunk)
            && let Some(byte) = data.last_mut()
        {
            *byte ^= 0x40;
        }
        if chunk.offset == 0 {
            self.partial = Some(StoredCheckpoint { name: chunk.checkpoint, bytes: data.into() });
        } else if let Some(partial) = &mut self.partial
            && partial.name == chunk.checkpoint
            && partial.bytes.len() as u64 == chunk.offset
        {
            partial.bytes = [&partial.bytes[..], &data[..]].concat().into();
        } else {
            // The chunk does not continue the partial checkpoint, so the collected data is
            // unusable.
            self.partial = None;
        }
    }
}

fn parts(job: Job) -> Vec<Part> {
    match job {
        Job::Checkpoint(checkpoint) => vec![Part::Checkpoint(checkpoint)],
        Job::Persist(persist) => {
            let mut parts: Vec<Part> = persist.hard.map(Part::Hard).into_iter().collect();
            parts.extend(persist.chunks.into_iter().map(Part::Chunk));
            parts.extend(persist.checkpoint.map(Part::Install));
            parts.extend(persist.truncate.map(Part::Truncate));
            parts.extend(persist.entries.into_iter().map(Part::Entry));
            parts
        }
    }
}

//! One member of a transcript's cluster: a deterministic driver with a simulated disk.

use std::sync::Arc;

use bytes::Bytes;
use raft::{
    Checkpoint, Chunk, Configuration, Effect, Event, Index, MemberId, Node, Payload, Persist,
    Position, Stored,
};

#[derive(Default)]
pub(crate) struct Member {
    pub(crate) node: Option<Node>,
    pub(crate) stored: Stored,
    /// The bytes of the checkpoint in `stored`.
    pub(crate) data: Bytes,
    /// An earlier copy of `stored` and `data`.
    pub(crate) image: (Stored, Bytes),
    /// The previous checkpoint, which stays readable.
    older: Option<(Checkpoint, Bytes)>,
    /// The bytes of the checkpoint that is being received.
    received_bytes: Vec<u8>,
    pub(crate) unsynced: Vec<Persist>,
    /// Persists stay unsynced until the transcript syncs them.
    pub(crate) sync_held: bool,
    /// The disk corrupts the next checkpoint that is received.
    pub(crate) corrupt_next: bool,
    /// Checkpoint reads fail.
    pub(crate) unreadable: bool,
    /// The initial voters; empty for a joining member.
    pub(crate) voters: Vec<MemberId>,
    /// The configuration as of the last applied entry.
    group: Arc<Configuration>,
    /// The number of starts.
    pub(crate) starts: u64,
    /// The offset of this member's clock from the cluster's, in milliseconds.
    pub(crate) clock_offset_ms: i64,
}

pub(crate) fn digest(data: &[u8]) -> u64 {
    data.iter().fold(7, |sum, byte| sum * 31 % 1_000_003 + u64::from(*byte))
}

impl Member {
    pub(crate) fn new(voters: Vec<MemberId>) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Prepares a start or restart.
    pub(crate) fn begin(&mut self) {
        self.starts += 1;
        let first = || Arc::new(Configuration::of(self.voters.clone()));
        let checkpoint = self.stored.checkpoint.as_ref();
        self.group = checkpoint.map_or_else(first, |c| c.configuration.clone());
    }

    /// Executes a local effect, and returns the resulting event, if any.
    pub(crate) fn execute(&mut self, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Persist(persist) => self.unsynced.push(persist),
            Effect::Trim(to) => self.stored.entries.retain(|e| e.index > to),
            Effect::Restore(checkpoint) => self.group = checkpoint.configuration,
            Effect::Apply(entries) => {
                for entry in entries {
                    if let Payload::Configuration(group) = entry.payload {
                        self.group = group;
                    }
                }
            }
            Effect::ReadChunk { to, checkpoint, offset, limit } => {
                let newest = self.stored.checkpoint.as_ref().map(|c| (c, &self.data));
                let older = self.older.as_ref().map(|(c, data)| (c, data));
                let mut all = newest.into_iter().chain(older).filter(|_| !self.unreadable);
                let Some((_, data)) = all.find(|(c, _)| **c == checkpoint) else {
                    return Some(Event::ChunkGone { to, checkpoint });
                };
                let data = data.slice(offset as usize..(offset + limit) as usize);
                return Some(Event::ChunkRead { to, chunk: Chunk { checkpoint, offset, data } });
            }
            _ => {}
        }
        None
    }

    /// Takes a checkpoint at the applied index.
    pub(crate) fn checkpoint(&mut self, applied: Index) -> Event {
        let node = self.node.as_ref().expect("a member that is up");
        let term = node.entries().find(|e| e.index == applied).expect("in the log").term;
        let data = Bytes::from(format!("state at {applied}"));
        let last = Position { index: applied, term };
        let (size, digest) = (data.len() as u64, digest(&data));
        let checkpoint = Checkpoint { last, configuration: self.group.clone(), size, digest };
        let older = self.stored.checkpoint.replace(checkpoint.clone());
        let bytes = std::mem::replace(&mut self.data, data);
        self.older = older.map(|older| (older, bytes));
        Event::CheckpointTaken(checkpoint)
    }

    /// Makes all pending persists durable, and returns the resulting events.
    pub(crate) fn sync(&mut self) -> Vec<Event> {
        let unsynced = std::mem::take(&mut self.unsynced);
        let last = unsynced.last().map(|p| p.sequence);
        let mut events = Vec::new();
        for persist in unsynced {
            self.write(persist, &mut events);
        }
        events.extend(last.map(Event::Persisted));
        events
    }

    fn write(&mut self, persist: Persist, events: &mut Vec<Event>) {
        let stored = &mut self.stored;
        if let Some(hard) = persist.hard {
            stored.hard = hard;
        }
        for Chunk { checkpoint, offset, data } in persist.chunks {
            assert!(
                offset <= self.received_bytes.len() as u64,
                "chunk starts beyond the received prefix"
            );
            self.received_bytes.truncate(offset as usize);
            self.received_bytes.extend_from_slice(&data);
            let received = self.received_bytes.len() as u64;
            let complete = received == checkpoint.size;
            if complete && std::mem::take(&mut self.corrupt_next) {
                self.received_bytes[0] ^= 1;
            }
            if complete && digest(&self.received_bytes) != checkpoint.digest {
                events.push(Event::CheckpointDamaged(checkpoint.clone()));
            }
            stored.partial = Some((checkpoint, received));
        }
        if let Some(checkpoint) = persist.checkpoint {
            self.data = std::mem::take(&mut self.received_bytes).into();
            assert_eq!(
                digest(&self.data),
                checkpoint.digest,
                "installed a checkpoint with a wrong digest"
            );
            stored.partial = None;
            stored.checkpoint = Some(checkpoint);
            stored.entries.clear();
        }
        if let Some(from) = persist.truncate {
            stored.entries.retain(|e| e.index < from);
        }
        stored.entries.extend(persist.entries);
    }

    /// Erases the disk. The member restarts as rebuilding.
    pub(crate) fn wipe(&mut self) {
        self.stored = Stored::default();
        self.stored.hard.rebuilding = true;
        self.data = Bytes::new();
        self.received_bytes.clear();
        self.unsynced.clear();
    }
}

//! The journal replicas of a server in memory, and the operations that are not durable yet.

use std::{collections::BTreeMap, io};

use crate::{
    ids::ServerId,
    protocol::{
        inventory::JournalSets,
        journal::{JournalId, JournalOp},
        request::Reply,
    },
    quorum::{Batch, MAX_BATCH_BYTES},
};

/// Limit on the batches of all replicas. A writer that is refused commits through its chain.
const MAX_STORED_BYTES: usize = 256 << 20;
/// Limit on the number of replicas.
const MAX_JOURNALS: usize = 1 << 16;
/// The memory that a batch takes besides its bytes.
const BATCH_OVERHEAD: usize = 128;

pub(crate) type Record = (JournalId, JournalOp);

#[derive(Default)]
struct Replica {
    servers: Vec<ServerId>,
    /// The virtual disk has the journal up to this position.
    copied: u64,
    /// Each batch after `copied` by position, with the generation of its segment once it is written.
    batches: BTreeMap<u64, (Batch, Option<u64>)>,
    /// No batch is missing before this position.
    complete: u64,
    is_repairing: bool,
    /// The value of `complete` at the last call of [`Table::idle_replicas`].
    last_seen: Option<u64>,
}

impl Replica {
    fn update_complete(&mut self) {
        self.complete = self.complete.max(self.copied);
        while let Some((_, (batch, _))) = self.batches.range(..=self.complete).next_back()
            && batch.end() > self.complete
        {
            self.complete = batch.end();
        }
    }
}

const fn cost(batch: &Batch) -> usize {
    batch.bytes.len() + BATCH_OVERHEAD
}

/// All replicas of a server. Operations are numbered from 1.
#[derive(Default)]
pub(crate) struct Table {
    replicas: BTreeMap<JournalId, Replica>,
    stored_bytes: usize,
    /// The operations that no commit has taken.
    pending: Vec<Record>,
    executed: u64,
    /// The last operation of the last finished commit, and of the last failed one.
    finished: u64,
    failed: u64,
}

impl Table {
    pub(super) fn contains(&self, id: JournalId) -> bool {
        self.replicas.contains_key(&id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = JournalId> {
        self.replicas.keys().copied()
    }

    pub(super) fn sets(&self) -> JournalSets {
        self.replicas.iter().map(|(id, replica)| (*id, replica.servers.clone())).collect()
    }

    pub(super) fn has_room_for(&self, id: JournalId, op: &JournalOp) -> bool {
        match op {
            JournalOp::Open { .. } => self.contains(id) || self.replicas.len() < MAX_JOURNALS,
            JournalOp::Append { batch, .. } => self.stored_bytes + cost(batch) <= MAX_STORED_BYTES,
            _ => true,
        }
    }

    /// Applies an operation and queues it for the next commit. Returns its number.
    pub(super) fn execute(&mut self, id: JournalId, op: JournalOp) -> u64 {
        self.apply(id, op.clone(), None);
        if !matches!(op, JournalOp::Release { .. }) {
            self.pending.push((id, op));
            self.executed += 1;
        }
        self.executed
    }

    /// Applies an operation. `generation` names the segment that has it.
    pub(crate) fn apply(&mut self, id: JournalId, op: JournalOp, generation: Option<u64>) {
        match op {
            JournalOp::Open { servers, copied } => {
                self.replicas.entry(id).or_default().servers = servers;
                self.release(id, copied);
            }
            JournalOp::Append { batch, copied } => {
                if let Some(replica) =
                    self.replicas.get_mut(&id).filter(|it| batch.end() > it.copied)
                {
                    self.stored_bytes += cost(&batch);
                    // A retry is written again, and until then the first copy counts.
                    let earlier = replica.batches.get(&batch.at).and_then(|(_, stored)| *stored);
                    let old = replica.batches.insert(batch.at, (batch, generation.or(earlier)));
                    self.stored_bytes -= old.map_or(0, |(old, _)| cost(&old));
                }
                self.release(id, copied);
            }
            JournalOp::Release { copied } => self.release(id, copied),
            JournalOp::Remove => {
                if let Some(replica) = self.replicas.remove(&id) {
                    self.stored_bytes -=
                        replica.batches.values().map(|it| cost(&it.0)).sum::<usize>();
                }
            }
            JournalOp::Read { .. } | JournalOp::Seal { .. } => {}
        }
    }

    fn release(&mut self, id: JournalId, copied: u64) {
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        replica.copied = replica.copied.max(copied);
        while let Some(first) = replica.batches.first_entry()
            && first.get().0.end() <= replica.copied
        {
            self.stored_bytes -= cost(&first.remove().0);
        }
        replica.update_complete();
    }

    /// One page of a replica's batches that end after `from`. A `peer` must hold another replica.
    pub(super) fn read(&self, id: JournalId, from: u64, peer: Option<ServerId>) -> Reply {
        let may_read = |replica: &&Replica| peer.is_none_or(|peer| replica.servers.contains(&peer));
        let Some(replica) = self.replicas.get(&id).filter(may_read) else {
            return Reply::UnknownJournal;
        };
        let mut rest = replica.batches.values().map(|it| &it.0).filter(|batch| batch.end() > from);
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while bytes < MAX_BATCH_BYTES
            && let Some(batch) = rest.next()
        {
            bytes += cost(batch);
            batches.push(batch.clone());
        }
        Reply::Batches { batches, more: rest.next().is_some(), copied: replica.copied }
    }

    /// The position of the first missing batch that precedes a stored one.
    pub(crate) fn first_gap(&self, id: JournalId) -> Option<u64> {
        let replica = self.replicas.get(&id)?;
        let (last, _) = replica.batches.last_key_value()?;
        (*last > replica.complete).then_some(replica.complete)
    }

    /// Returns the first gap and the servers of the journal, unless a repair is running.
    pub(super) fn begin_repair(&mut self, id: JournalId) -> Option<(u64, Vec<ServerId>)> {
        let gap = self.first_gap(id)?;
        let replica = self.replicas.get_mut(&id).filter(|replica| !replica.is_repairing)?;
        replica.is_repairing = true;
        Some((gap, replica.servers.clone()))
    }

    /// The replicas that have not grown since the last call, each with its servers.
    pub(super) fn idle_replicas(&mut self) -> Vec<(JournalId, Vec<ServerId>)> {
        let idle = |(id, replica): (&JournalId, &mut Replica)| {
            let is_idle = replica.last_seen.replace(replica.complete) == Some(replica.complete);
            is_idle.then(|| (*id, replica.servers.clone()))
        };
        self.replicas.iter_mut().filter_map(idle).collect()
    }

    /// The position before which no batch is missing.
    pub(super) fn complete_until(&self, id: JournalId) -> Option<u64> {
        self.replicas.get(&id).map(|replica| replica.complete)
    }

    pub(super) fn end_repair(&mut self, id: JournalId) {
        self.replicas.entry(id).and_modify(|replica| replica.is_repairing = false);
    }

    /// Adds those of a peer's batches that are missing. Returns the number of the last operation.
    pub(super) fn add_missing(&mut self, id: JournalId, batches: Vec<Batch>, copied: u64) -> u64 {
        self.release(id, copied);
        for batch in batches {
            let lacks = |replica: &Replica| !replica.batches.contains_key(&batch.at);
            let is_missing = self.replicas.get(&id).is_some_and(lacks);
            let op = JournalOp::Append { batch, copied };
            if is_missing && self.has_room_for(id, &op) {
                self.execute(id, op);
            }
        }
        self.executed
    }

    /// Takes the operations for a commit. Returns them with the number of the last one.
    pub(super) fn take_pending(&mut self) -> (Vec<Record>, u64) {
        (std::mem::take(&mut self.pending), self.executed)
    }

    /// Records that `records` are durable in the segment of `generation`.
    pub(super) fn mark_written(&mut self, records: &[Record], generation: u64) {
        for (id, op) in records {
            if let (Some(replica), JournalOp::Append { batch, .. }) =
                (self.replicas.get_mut(id), op)
            {
                replica.batches.entry(batch.at).and_modify(|stored| stored.1 = Some(generation));
            }
        }
    }

    /// Ends the commit of the operations up to `last`.
    pub(super) const fn finish_commit(&mut self, last: u64, succeeded: bool) {
        self.finished = last;
        if !succeeded {
            self.failed = last;
        }
    }

    /// The result of an operation; `None` until its commit has ended.
    pub(super) fn outcome(&self, number: u64) -> Option<io::Result<()>> {
        let result =
            if number <= self.failed { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) };
        (number <= self.finished).then_some(result)
    }

    /// The bytes of needed batches in each segment, by generation.
    pub(super) fn needed_bytes(&self) -> BTreeMap<u64, usize> {
        let mut needed = BTreeMap::new();
        for (batch, generation) in self.replicas.values().flat_map(|it| it.batches.values()) {
            if let Some(generation) = generation {
                *needed.entry(*generation).or_default() += cost(batch);
            }
        }
        needed
    }

    /// The records that open all replicas, and append the batches that are in no segment or in one
    /// that `is_rewritten`.
    pub(super) fn snapshot(&self, is_rewritten: impl Fn(u64) -> bool) -> Vec<Record> {
        let mut records = Vec::new();
        for (id, Replica { servers, copied, batches, .. }) in &self.replicas {
            records.push((*id, JournalOp::Open { servers: servers.clone(), copied: *copied }));
            let carried = batches.values().filter(|(_, stored)| stored.is_none_or(&is_rewritten));
            let append =
                |batch: &Batch| JournalOp::Append { batch: batch.clone(), copied: *copied };
            records.extend(carried.map(|(batch, _)| (*id, append(batch))));
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{disk::Fence, ids::Volume, ten_years::COUNTER_STARTS};

    #[test]
    fn ten_year_operations_get_their_own_outcomes() {
        let id = JournalId { volume: Volume(1), session: Fence(1), epoch: 1 };
        for start in COUNTER_STARTS {
            let mut table = Table { executed: start, finished: start, ..Table::default() };
            for (step, succeeds) in [(1, false), (2, true), (3, true)] {
                let number = table.execute(id, JournalOp::Open { servers: Vec::new(), copied: 0 });
                assert_eq!(number, start + step);
                assert!(table.outcome(number).is_none());
                let (_, last) = table.take_pending();
                table.finish_commit(last, succeeds);
                assert_eq!(table.outcome(number).unwrap().is_ok(), succeeds);
            }
        }
    }
}

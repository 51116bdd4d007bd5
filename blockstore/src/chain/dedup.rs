//! The table of sequence numbers that lets a chain apply a retried mutation only once.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bug::Bug,
    disk::Fence,
    ids::{Order, Sequence},
    protocol::{
        message::{DedupRecord, Ticket, Writer},
        mutation::Mutation,
    },
};

/// Limit on tracked writers, far above the number of mounts. Beyond it, the least recently active
/// writers without a mutation in flight are evicted.
const MAX_WRITERS: usize = 4096;

/// Whether `mutation` needs a record. A barrier changes nothing, so it may be applied twice, and a
/// purge or a summary is never retried.
pub(super) fn needs_record(mutation: &Mutation) -> bool {
    mutation.data().is_some() || Bug::RecordSyncs.is_enabled()
}

#[derive(Clone, Default)]
struct WriterState {
    /// All lower sequence numbers have been answered.
    floor: Sequence,
    done: BTreeSet<Sequence>,
    /// Mutations in flight.
    ordered: BTreeMap<Sequence, Order>,
    /// The table's `clock` at the last use.
    last_used: u64,
}

/// The result of looking up a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DedupStatus {
    /// The mutation is new.
    New,
    /// The mutation is in flight at this position.
    Ordered(Order),
    /// The mutation has finished.
    Done,
    /// The sequence number is below the writer's floor, so the client already has the reply.
    BelowFloor,
}

/// The deduplication table of one chain.
#[derive(Clone, Default)]
pub(crate) struct DedupTable {
    writers: BTreeMap<Writer, WriterState>,
    /// A logical clock for LRU eviction.
    clock: u64,
    /// A writer was evicted, so the table no longer names all sessions that wrote.
    has_evicted: bool,
}

impl DedupTable {
    /// Looks up a ticket, and raises the writer's floor.
    pub(crate) fn lookup(&mut self, ticket: &Ticket) -> DedupStatus {
        self.clock += 1;
        let clock = self.clock;
        let record = self.writers.entry(ticket.writer).or_default();
        record.last_used = clock;
        record.raise_floor(ticket.floor);
        let status = self.status(ticket);
        self.prune();
        status
    }

    /// Looks up a ticket without creating a record.
    pub(crate) fn status(&self, ticket: &Ticket) -> DedupStatus {
        let Some(record) = self.writers.get(&ticket.writer) else { return DedupStatus::New };
        if Bug::ForgetSequences.is_enabled() {
            DedupStatus::New
        } else if ticket.sequence < record.floor {
            DedupStatus::BelowFloor
        } else if let Some(order) = record.ordered.get(&ticket.sequence) {
            DedupStatus::Ordered(*order)
        } else if record.done.contains(&ticket.sequence) {
            DedupStatus::Done
        } else {
            DedupStatus::New
        }
    }

    /// Records the position of a mutation.
    pub(crate) fn mark_ordered(&mut self, ticket: &Ticket, order: Order) {
        self.lookup(ticket);
        let record = self.writers.entry(ticket.writer).or_default();
        record.ordered.insert(ticket.sequence, order);
    }

    /// Records that a mutation has finished.
    pub(crate) fn mark_done(&mut self, ticket: &Ticket) {
        if let Some(record) = self.writers.get_mut(&ticket.writer)
            && record.ordered.remove(&ticket.sequence).is_some()
            && ticket.sequence >= record.floor
        {
            record.done.insert(ticket.sequence);
        }
    }

    /// Whether `session` may have sent a mutation.
    pub(crate) fn may_know(&self, session: Fence) -> bool {
        let writers = Writer { session, client: 0 }..=Writer { session, client: u64::MAX };
        self.has_evicted || self.writers.range(writers).next().is_some()
    }

    /// Drops the records of the sessions that `is_refused`, unless a mutation is in flight.
    pub(crate) fn drop_sessions(&mut self, is_refused: impl Fn(Fence) -> bool) {
        self.writers.retain(|writer, it| !is_refused(writer.session) || !it.ordered.is_empty());
    }

    /// The session of each writer.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = Fence> {
        self.writers.keys().map(|writer| writer.session)
    }

    /// Exports the table for other members. Mutations in flight count as done.
    pub(crate) fn list(&self) -> Vec<DedupRecord> {
        self.writers
            .iter()
            .map(|(writer, record)| {
                let done = record.done.iter().chain(record.ordered.keys()).copied();
                DedupRecord { writer: *writer, floor: record.floor, done: done.collect() }
            })
            .collect()
    }

    /// Imports the records of another member.
    pub(crate) fn merge(&mut self, records: &[DedupRecord]) {
        for other in records {
            self.clock += 1;
            let record = self.writers.entry(other.writer).or_default();
            record.last_used = self.clock;
            record.done.extend(other.done.iter().copied());
            record.raise_floor(other.floor);
            for sequence in &record.done {
                record.ordered.remove(sequence);
            }
        }
        self.prune();
    }

    fn prune(&mut self) {
        while self.writers.len() > MAX_WRITERS {
            let idle = self.writers.iter().filter(|(_, record)| record.ordered.is_empty());
            let Some(writer) =
                idle.min_by_key(|(_, record)| record.last_used).map(|(writer, _)| *writer)
            else {
                return;
            };
            self.writers.remove(&writer);
            self.has_evicted = true;
        }
    }
}

impl WriterState {
    fn raise_floor(&mut self, floor: Sequence) {
        if floor > self.floor {
            self.floor = floor;
            self.done = self.done.split_off(&floor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recent_idle_writer_is_evicted() {
        let ticket = |session| {
            let (writer, sequence) =
                (Writer { session: Fence(session), client: 1 }, Sequence(1 << 60));
            Ticket { writer, sequence, floor: sequence }
        };
        let mut table = DedupTable::default();
        table.mark_ordered(&ticket(0), Order(1));
        for session in 1..=MAX_WRITERS as u64 {
            table.mark_ordered(&ticket(session), Order(session + 1));
            table.mark_done(&ticket(session));
        }
        let kept = [0, 1, 2].map(|session| table.status(&ticket(session)));
        assert_eq!(kept, [DedupStatus::Ordered(Order(1)), DedupStatus::New, DedupStatus::Done]);
        assert_eq!(table.sessions().count(), MAX_WRITERS);
        assert!(table.may_know(Fence(1)), "its recovery must still flush the chain");
    }
}

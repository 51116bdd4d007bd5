//! The table of sequence numbers that lets a chain apply a retried mutation only once.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bug::{self, Bug},
    disk::Fence,
    ids::{Order, Sequence},
    protocol::message::{DedupRecord, Ticket, Writer},
};

/// Limit on tracked writers, far above the number of mounts. Beyond it, the least recently active
/// writers without a mutation in flight are evicted.
const WRITERS: usize = 4096;

#[derive(Clone, Default)]
struct Record {
    /// All lower sequence numbers have been answered.
    floor: Sequence,
    done: BTreeSet<Sequence>,
    /// Mutations in flight.
    ordered: BTreeMap<Sequence, Order>,
    /// The table's `clock` at the last use.
    touched: u64,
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
    Below,
}

/// The deduplication table of one chain.
#[derive(Clone, Default)]
pub(crate) struct SeenTable {
    writers: BTreeMap<Writer, Record>,
    /// A logical clock for LRU eviction.
    clock: u64,
}

impl SeenTable {
    /// Looks up a ticket, and raises the writer's floor.
    pub(crate) fn look(&mut self, ticket: &Ticket) -> DedupStatus {
        self.clock += 1;
        let clock = self.clock;
        let record = self.writers.entry(ticket.writer).or_default();
        record.touched = clock;
        record.raise(ticket.floor);
        let known = if bug::is_enabled(Bug::ForgetSequences) {
            DedupStatus::New
        } else if ticket.sequence < record.floor {
            DedupStatus::Below
        } else if let Some(order) = record.ordered.get(&ticket.sequence) {
            DedupStatus::Ordered(*order)
        } else if record.done.contains(&ticket.sequence) {
            DedupStatus::Done
        } else {
            DedupStatus::New
        };
        self.prune();
        known
    }

    /// Records the position of a mutation.
    pub(crate) fn ordered(&mut self, ticket: &Ticket, order: Order) {
        self.look(ticket);
        let record = self.writers.entry(ticket.writer).or_default();
        record.ordered.insert(ticket.sequence, order);
    }

    /// Records that a mutation has finished.
    pub(crate) fn done(&mut self, ticket: &Ticket) {
        if let Some(record) = self.writers.get_mut(&ticket.writer)
            && record.ordered.remove(&ticket.sequence).is_some()
            && ticket.sequence >= record.floor
        {
            record.done.insert(ticket.sequence);
        }
    }

    /// Drops the records of a fenced session, whose mutations are refused anyway.
    pub(crate) fn drop_session(&mut self, session: Fence) {
        self.writers.retain(|writer, _| writer.session != session);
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
    pub(crate) fn merge(&mut self, seen: &[DedupRecord]) {
        for other in seen {
            self.clock += 1;
            let record = self.writers.entry(other.writer).or_default();
            record.touched = self.clock;
            record.done.extend(other.done.iter().copied());
            record.raise(other.floor);
            for sequence in &record.done {
                record.ordered.remove(sequence);
            }
        }
        self.prune();
    }

    fn prune(&mut self) {
        while self.writers.len() > WRITERS {
            let idle = self.writers.iter().filter(|(_, record)| record.ordered.is_empty());
            let Some(writer) =
                idle.min_by_key(|(_, record)| record.touched).map(|(writer, _)| *writer)
            else {
                return;
            };
            self.writers.remove(&writer);
        }
    }
}

impl Record {
    fn raise(&mut self, floor: Sequence) {
        if floor > self.floor {
            self.floor = floor;
            self.done = self.done.split_off(&floor);
        }
    }
}

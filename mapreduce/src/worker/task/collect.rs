//! The output of a map: collected in memory, sorted and combined when the memory is full, spilled, and merged
//! into one run with an index of its partitions. What the records mean is not known here.

use std::sync::Arc;

use crate::{
    api::{
        Combine,
        raw::{RawOutput, RawReducer, number},
    },
    data::{
        counters::{Counters, name},
        shuffle::{
            buffer::SortBuffer,
            count_table::Tally,
            merge::Merge,
            order::{Order, Route},
            sorted::{self, Sorted},
        },
    },
    error::Error,
    worker::{
        store::{Output, Store, Writer},
        streaming::combine::ProcessCombiner,
        watchdog::Turns,
    },
};

/// Runs that are merged at once: each has a buffer.
pub(crate) const FACTOR: usize = 64;
/// The output of a map has so many spills before its combiner program runs once more while they are merged.
const COMBINE_AGAIN: usize = 3;

/// How the output is combined.
pub(crate) enum Combiner {
    No,
    /// By adding up numbers, in a table where the order allows.
    Sum(Box<dyn RawReducer>),
    Native(Box<dyn RawReducer>),
    Process(Box<ProcessCombiner>),
}

impl From<&Combine> for Combiner {
    fn from(combine: &Combine) -> Self {
        match combine {
            Combine::No => Self::No,
            Combine::Sum(make) => Self::Sum(make()),
            Combine::With(make) => Self::Native(make()),
        }
    }
}

enum Table {
    Sort(SortBuffer),
    Tally(Box<Tally>),
}

/// What a collector needs to know.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) store: Arc<Store>,
    pub(crate) job: u64,
    pub(crate) reduces: u32,
    pub(crate) route: Route,
    pub(crate) compress: bool,
    /// Memory of the table.
    pub(crate) memory: usize,
    pub(crate) turns: Arc<Turns>,
}

/// Takes the records of one attempt.
pub(crate) struct Collector {
    setup: Setup,
    combiner: Combiner,
    table: Table,
    spills: Vec<Output>,
    records: u64,
    bytes: u64,
    counters: Counters,
}

impl Collector {
    pub(crate) fn new(setup: Setup, combiner: Combiner) -> Self {
        let table = match (&combiner, &setup.route.order) {
            (Combiner::Sum(_), Order::Bytes) => Table::Tally(Box::default()),
            (_, order) => Table::Sort(SortBuffer::new(order)),
        };
        let (spills, counters) = (Vec::new(), Counters::default());
        Self { setup, combiner, table, spills, records: 0, bytes: 0, counters }
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let length = key.len() + value.len();
        let Table::Sort(buffer) = &mut self.table else {
            let amount = number(value).ok_or(Error::Damaged("a number that is none"))?;
            return self.add(key, amount);
        };
        if !buffer.has_room(length) {
            if length > u32::MAX as usize {
                return Err(Error::Spec("a record of more than 4 GiB".to_owned()));
            }
            self.spill()?;
        }
        let Table::Sort(buffer) = &mut self.table else { return Ok(()) };
        self.records += 1;
        self.bytes += length as u64;
        let partition = self.setup.route.partition.of(key, self.setup.reduces)?;
        buffer.put(partition, key, value);
        if buffer.memory() >= self.setup.memory { self.spill() } else { Ok(()) }
    }

    /// Takes a record whose value is a number.
    #[inline(always)]
    pub(crate) fn add(&mut self, key: &[u8], amount: u64) -> Result<(), Error> {
        let Table::Tally(tally) = &mut self.table else {
            return self.put(key, &amount.to_be_bytes());
        };
        tally.add(key, amount);
        self.records += 1;
        self.bytes += (key.len() + size_of::<u64>()) as u64;
        if tally.is_settled() && tally.bytes() >= self.setup.memory {
            return self.spill();
        }
        Ok(())
    }

    /// Writes what is in memory to a run of its own.
    fn spill(&mut self) -> Result<(), Error> {
        let Setup { store, job, reduces, route, compress, .. } = &self.setup;
        let mut writer = store.writer(*job, *compress)?;
        let mut spilled = 0;
        match &mut self.table {
            Table::Tally(full) => {
                let of = |key: &[u8], hash| route.partition.of_hashed(key, hash, *reduces);
                for part in full.sorted(*reduces, of)? {
                    for counted in part {
                        writer.put(counted.key, &counted.count.to_be_bytes())?;
                        spilled += 1;
                    }
                    writer.end_partition();
                }
                self.counters.count(name::COMBINE_OUTPUT, spilled);
                **full = Tally::default();
            }
            Table::Sort(buffer) => {
                buffer.sort();
                for number in 0..*reduces {
                    let (writer, counters) = (&mut writer, &mut self.counters);
                    let mut run = Run { setup: &self.setup, writer, counters, records: 0 };
                    run.write(&mut buffer.partition(number), &mut self.combiner)?;
                    spilled += run.records;
                    writer.end_partition();
                }
                buffer.clear();
            }
        }
        self.counters.count(name::SPILLED, spilled);
        self.spills.push(writer.finish()?);
        Ok(())
    }

    /// Several runs as one; `last` says that the result is the output of the map.
    fn merge(&mut self, spills: &[Output], last: bool) -> Result<Output, Error> {
        let Setup { store, job, reduces, route, compress, .. } = &self.setup;
        let mut writer = store.writer(*job, *compress)?;
        let again = last && spills.len() >= COMBINE_AGAIN;
        let mut no = Combiner::No;
        for number in 0..*reduces as usize {
            let places = spills.iter().map(|spill| spill.place(number)).collect();
            let mut merge = Merge::new(places, &route.order)?;
            let combiner = match &mut self.combiner {
                Combiner::Process(_) if !again => &mut no,
                combiner => combiner,
            };
            let (writer, counters) = (&mut writer, &mut self.counters);
            let mut run = Run { setup: &self.setup, writer, counters, records: 0 };
            run.write(&mut merge, combiner)?;
            let records = run.records;
            self.counters.count(name::SPILLED, records);
            writer.end_partition();
        }
        writer.finish()
    }

    /// The output, and what was counted.
    pub(crate) fn finish(mut self) -> Result<(Output, Counters), Error> {
        let is_empty = match &mut self.table {
            Table::Tally(tally) => tally.len() == 0,
            Table::Sort(buffer) => buffer.len() == 0,
        };
        if !is_empty || self.spills.is_empty() {
            self.spill()?;
        }
        // Neighbours are merged, so that equal keys keep the order in which they came.
        while self.spills.len() > FACTOR {
            let mut fewer = Vec::new();
            let mut spills = std::mem::take(&mut self.spills);
            while !spills.is_empty() {
                let rest = spills.split_off(spills.len().min(FACTOR));
                fewer.push(self.merge(&spills, false)?);
                spills = rest;
            }
            self.spills = fewer;
        }
        let mut spills = std::mem::take(&mut self.spills);
        let output = match spills.pop() {
            Some(only) if spills.is_empty() => only,
            Some(last) => {
                spills.push(last);
                self.merge(&spills, true)?
            }
            None => return Err(Error::Damaged("a map without output")),
        };
        if !matches!(self.combiner, Combiner::No) {
            self.counters.count(name::COMBINE_INPUT, self.records);
        }
        self.counters.count(name::MAP_OUTPUT_RECORDS, self.records);
        self.counters.count(name::MAP_OUTPUT_BYTES, self.bytes);
        let packed = output.index.iter().map(|(_, length)| length).sum();
        self.counters.count(name::MATERIALIZED_BYTES, packed);
        Ok((output, self.counters))
    }

    /// Hands the records of the only partition on in order, from memory if they are all there; returns how many went to
    /// the disk meanwhile.
    fn drain(
        mut self,
        take: impl FnOnce(&mut dyn Sorted) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        if let Table::Sort(buffer) = &mut self.table
            && self.spills.is_empty()
        {
            buffer.sort();
            take(&mut buffer.partition(0))?;
            return Ok(0);
        }
        let order = self.setup.route.order.clone();
        let (output, counters) = self.finish()?;
        take(&mut Merge::new(vec![output.place(0)], &order)?)?;
        Ok(counters.framework(name::SPILLED))
    }
}

/// One partition of a run under way.
struct Run<'a> {
    setup: &'a Setup,
    writer: &'a mut Writer,
    counters: &'a mut Counters,
    records: u64,
}

impl Run<'_> {
    /// Writes sorted records, combined.
    fn write(&mut self, source: &mut dyn Sorted, combiner: &mut Combiner) -> Result<(), Error> {
        match combiner {
            Combiner::No => return self.copy(source),
            Combiner::Sum(reducer) | Combiner::Native(reducer) => {
                let (order, turns) = (&self.setup.route.order, self.setup.turns.as_ref());
                let mut out = InOrder { run: self, last: Vec::new(), order, turns };
                sorted::reduce(source, order, reducer.as_mut(), &mut out, turns)?;
            }
            Combiner::Process(process) => {
                // A program may say its lines in any order, and more of them than it was given.
                let memory = self.setup.memory / 4;
                let setup = Setup { reduces: 1, memory, ..self.setup.clone() };
                let mut said = Collector::new(setup, Combiner::No);
                process.run(source, &mut |key, value| said.put(key, value))?;
                let spilled = said.drain(|sorted| self.copy(sorted))?;
                self.counters.count(name::SPILLED, spilled);
            }
        }
        self.counters.count(name::COMBINE_OUTPUT, self.records);
        Ok(())
    }

    fn copy(&mut self, source: &mut dyn Sorted) -> Result<(), Error> {
        while source.advance()? {
            self.writer.put(source.key(), source.value())?;
            self.records += 1;
        }
        Ok(())
    }
}

/// Takes what a combiner emits, which must stay sorted.
struct InOrder<'a, 'b> {
    run: &'a mut Run<'b>,
    last: Vec<u8>,
    order: &'a Order,
    turns: &'a Turns,
}

impl InOrder<'_, '_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if self.run.records > 0 && self.order.compare(&self.last, key).is_gt() {
            return Err(Error::Spec(format!(
                "the combiner emitted the key {:?} out of order: it may only emit the key that it was given",
                String::from_utf8_lossy(key)
            )));
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        self.run.records += 1;
        self.run.writer.put(key, value)
    }
}

impl RawOutput for InOrder<'_, '_> {
    fn emit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.turns.pass_to(|| self.put(key, value))
    }

    fn count(&mut self, group: &str, name: &str, amount: u64) {
        self.turns.pass_to(|| self.run.counters.add(group, name, amount));
    }
}

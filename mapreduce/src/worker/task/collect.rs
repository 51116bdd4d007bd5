//! Collects the output of a map. Records are buffered, then sorted, combined and spilled when the
//! buffer is full. The spills are finally merged into one run with a partition index.

use std::sync::Arc;

use super::groups;
use crate::{
    api::{
        Combine,
        raw::{RawOutput, RawReducer, number},
    },
    data::{
        counters::{Counters, name},
        shuffle::{
            buffer::SortBuffer,
            count_table::CountTable,
            merge::Merge,
            order::{Order, Route},
            sorted::Sorted,
        },
    },
    error::Error,
    worker::{
        store::{Output, Store, Writer},
        watchdog::Watchdog,
    },
};

/// Maximum number of runs merged at once. Each run needs a read buffer.
pub(crate) const MERGE_FACTOR: usize = 64;
/// Minimum number of spills for which a combiner program runs again in the final merge.
const MIN_SPILLS_TO_RECOMBINE: usize = 3;

/// Receives a record as key and value.
pub(crate) type Emit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Error> + Send + 'a;

/// A combiner that runs outside the worker process and may emit records in any order.
pub(crate) trait ExternalCombiner: Send {
    /// Combines the records of `source` and passes the results to `emit`. Blocks, so call it on a
    /// blocking thread.
    fn run(&mut self, source: &mut dyn Sorted, emit: &mut Emit<'_>) -> Result<(), Error>;
}

/// The combiner of a map attempt.
pub(crate) enum Combiner {
    No,
    /// Sums integers, in a hash table if keys are in byte order.
    Sum(Box<dyn RawReducer>),
    Native(Box<dyn RawReducer>),
    Process(Box<dyn ExternalCombiner>),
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
    CountTable(Box<CountTable>),
}

/// The configuration of a [`Collector`].
#[derive(Clone)]
pub(crate) struct CollectorConfig {
    pub(crate) store: Arc<Store>,
    pub(crate) job: u64,
    pub(crate) reduces: u32,
    pub(crate) route: Route,
    pub(crate) compress: bool,
    /// Memory budget of the buffer in bytes.
    pub(crate) memory: usize,
    pub(crate) watchdog: Arc<Watchdog>,
}

/// Collects the output records of one map attempt.
pub(crate) struct Collector {
    config: CollectorConfig,
    combiner: Combiner,
    table: Table,
    spills: Vec<Output>,
    records: u64,
    bytes: u64,
    counters: Counters,
}

impl Collector {
    pub(crate) fn new(config: CollectorConfig, combiner: Combiner) -> Self {
        let table = match (&combiner, &config.route.order) {
            (Combiner::Sum(_), Order::Bytes) => Table::CountTable(Box::default()),
            (_, order) => Table::Sort(SortBuffer::new(order)),
        };
        let (spills, counters) = (Vec::new(), Counters::default());
        Self { config, combiner, table, spills, records: 0, bytes: 0, counters }
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let length = key.len() + value.len();
        let Table::Sort(buffer) = &mut self.table else {
            let amount = number(value)
                .ok_or(Error::Damaged("sum combiner value is not a 64-bit integer"))?;
            return self.add(key, amount);
        };
        if !buffer.has_room(length) {
            if length > u32::MAX as usize {
                return Err(Error::Spec("a record is larger than 4 GiB".to_owned()));
            }
            self.spill()?;
        }
        let Table::Sort(buffer) = &mut self.table else { return Ok(()) };
        self.records += 1;
        self.bytes += length as u64;
        let partition = self.config.route.partition.of(key, self.config.reduces)?;
        buffer.put(partition, key, value);
        if buffer.memory() >= self.config.memory { self.spill() } else { Ok(()) }
    }

    /// Adds a record with an integer value.
    #[inline(always)]
    pub(crate) fn add(&mut self, key: &[u8], amount: u64) -> Result<(), Error> {
        let Table::CountTable(tally) = &mut self.table else {
            return self.put(key, &amount.to_be_bytes());
        };
        tally.add(key, amount);
        self.records += 1;
        self.bytes += (key.len() + size_of::<u64>()) as u64;
        if tally.is_flushed() && tally.bytes() >= self.config.memory {
            return self.spill();
        }
        Ok(())
    }

    /// Writes the buffered records to a new run.
    fn spill(&mut self) -> Result<(), Error> {
        let CollectorConfig { store, job, reduces, route, compress, .. } = &self.config;
        let mut writer = store.writer(*job, *compress)?;
        let mut spilled = 0;
        match &mut self.table {
            Table::CountTable(table) => {
                let of = |key: &[u8], hash| route.partition.of_hashed(key, hash, *reduces);
                for part in table.sorted(*reduces, of)? {
                    for counted in part {
                        writer.put(counted.key, &counted.count.to_be_bytes())?;
                        spilled += 1;
                    }
                    writer.end_partition();
                }
                self.counters.count(name::COMBINE_OUTPUT, spilled);
                **table = CountTable::default();
            }
            Table::Sort(buffer) => {
                buffer.sort();
                for number in 0..*reduces {
                    let (writer, counters) = (&mut writer, &mut self.counters);
                    let mut run =
                        PartitionWriter { config: &self.config, writer, counters, records: 0 };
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

    /// Merges runs into one. `last` means that the result is the map's final output.
    fn merge(&mut self, spills: &[Output], last: bool) -> Result<Output, Error> {
        let CollectorConfig { store, job, reduces, route, compress, .. } = &self.config;
        let mut writer = store.writer(*job, *compress)?;
        let recombine = last && spills.len() >= MIN_SPILLS_TO_RECOMBINE;
        let mut no = Combiner::No;
        for number in 0..*reduces as usize {
            let segments = spills.iter().map(|spill| spill.segment(number)).collect();
            let mut merge = Merge::new(segments, &route.order)?;
            let combiner = match &mut self.combiner {
                Combiner::Process(_) if !recombine => &mut no,
                combiner => combiner,
            };
            let (writer, counters) = (&mut writer, &mut self.counters);
            let mut run = PartitionWriter { config: &self.config, writer, counters, records: 0 };
            run.write(&mut merge, combiner)?;
            let records = run.records;
            self.counters.count(name::SPILLED, records);
            writer.end_partition();
        }
        writer.finish()
    }

    /// Returns the map's output and counters.
    pub(crate) fn finish(mut self) -> Result<(Output, Counters), Error> {
        let is_empty = match &mut self.table {
            Table::CountTable(tally) => tally.len() == 0,
            Table::Sort(buffer) => buffer.len() == 0,
        };
        if !is_empty || self.spills.is_empty() {
            self.spill()?;
        }
        // Merge adjacent runs, so that equal keys keep their order.
        while self.spills.len() > MERGE_FACTOR {
            let mut merged = Vec::new();
            let mut spills = std::mem::take(&mut self.spills);
            while !spills.is_empty() {
                let rest = spills.split_off(spills.len().min(MERGE_FACTOR));
                merged.push(self.merge(&spills, false)?);
                spills = rest;
            }
            self.spills = merged;
        }
        let mut spills = std::mem::take(&mut self.spills);
        let output = match spills.pop() {
            Some(only) if spills.is_empty() => only,
            Some(last) => {
                spills.push(last);
                self.merge(&spills, true)?
            }
            None => return Err(Error::Damaged("the map produced no output file")),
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

    /// Passes the sorted records of the only partition to `take`, straight from memory if nothing
    /// was spilled. Returns the number of spilled records.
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
        let order = self.config.route.order.clone();
        let (output, counters) = self.finish()?;
        take(&mut Merge::new(vec![output.segment(0)], &order)?)?;
        Ok(counters.framework(name::SPILLED))
    }
}

/// Writes one partition of a run.
struct PartitionWriter<'a> {
    config: &'a CollectorConfig,
    writer: &'a mut Writer,
    counters: &'a mut Counters,
    records: u64,
}

impl PartitionWriter<'_> {
    /// Writes sorted records through the combiner.
    fn write(&mut self, source: &mut dyn Sorted, combiner: &mut Combiner) -> Result<(), Error> {
        match combiner {
            Combiner::No => return self.copy(source),
            Combiner::Sum(reducer) | Combiner::Native(reducer) => {
                let (order, watchdog) = (&self.config.route.order, self.config.watchdog.as_ref());
                let mut out = SortedOutput { run: self, last: Vec::new(), order, watchdog };
                groups::reduce(source, order, reducer.as_mut(), &mut out, watchdog)?;
            }
            Combiner::Process(process) => {
                // A program may emit lines in any order, and more lines than it read.
                let memory = self.config.memory / 4;
                let config = CollectorConfig { reduces: 1, memory, ..self.config.clone() };
                let mut collector = Collector::new(config, Combiner::No);
                process.run(source, &mut |key, value| collector.put(key, value))?;
                let spilled = collector.drain(|sorted| self.copy(sorted))?;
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

/// Receives a native combiner's output and checks that it stays sorted.
struct SortedOutput<'a, 'b> {
    run: &'a mut PartitionWriter<'b>,
    last: Vec<u8>,
    order: &'a Order,
    watchdog: &'a Watchdog,
}

impl SortedOutput<'_, '_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if self.run.records > 0 && self.order.compare(&self.last, key).is_gt() {
            return Err(Error::Spec(format!(
                "the combiner emitted the key {:?} out of order; a combiner may only emit its \
                 input key",
                String::from_utf8_lossy(key)
            )));
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        self.run.records += 1;
        self.run.writer.put(key, value)
    }
}

impl RawOutput for SortedOutput<'_, '_> {
    fn emit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.watchdog.switch(|| self.put(key, value))
    }

    fn count(&mut self, group: &str, name: &str, amount: u64) {
        self.watchdog.switch(|| self.run.counters.add(group, name, amount));
    }
}

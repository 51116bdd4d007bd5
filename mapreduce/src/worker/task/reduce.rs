//! The reduce side of an attempt: calls a native reducer on its own thread and writes its output.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use super::{
    Aborted, ReduceWork, TaskContext,
    fetch::{self, Lost, Parts},
    groups,
    map::panic_text,
    merge::Merge,
    original_index,
    sink::Sink,
};
use crate::{
    api::{
        NextValue, OutputFormat,
        raw::{RawOutput, RawReducer},
    },
    data::{
        counters::{Counters, name},
        shuffle::{order::Order, sorted::SkipGroups},
    },
    error::Error,
    worker::monitor::AttemptMonitor,
};

/// Why a reduce attempt failed.
pub(crate) enum Failed {
    Lost(Lost),
    Other(Error),
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Fetches this reduce's partition from all maps.
pub(crate) async fn fetch(ctx: &TaskContext, reduce: u32) -> Result<Parts, Failed> {
    fetch::fetch_all(ctx, reduce).await?.map_err(Failed::Lost)
}

/// Runs the job's native reducer on a dedicated thread.
pub(crate) async fn native(
    ctx: &TaskContext,
    work: &ReduceWork,
    mut merge: SkipGroups<Merge>,
    order: Order,
    sink: Sink,
) -> Result<Result<Counters, Error>, Aborted> {
    let Some(job) = &ctx.native else { return Ok(Err(Error::Cancelled)) };
    let (reducer, skip, monitor) = ((job.reducer)(), work.skip.clone(), ctx.monitor.clone());
    let (mut reducer, watchdog) =
        (TrackedReducer { reducer, skip, monitor, number: 0 }, ctx.monitor.watchdog.clone());
    let mut output = ReducerOutput {
        sink,
        format: job.format,
        counters: Counters::default(),
        monitor: ctx.monitor.clone(),
    };
    let work = move || {
        let reduce = || groups::reduce(&mut merge, &order, &mut reducer, &mut output, &watchdog);
        let stats = catch_unwind(AssertUnwindSafe(reduce))
            .map_err(|panic| Error::Spec(panic_text(panic.as_ref())))??;
        let mut counters = output.counters;
        counters.count(name::REDUCE_RECORDS, stats.records);
        counters.count(name::REDUCE_GROUPS, stats.groups);
        counters.count(name::SKIPPED_GROUPS, merge.skipped.0);
        counters.count(name::SKIPPED_VALUES, merge.skipped.1);
        counters.count(name::OUTPUT_RECORDS, output.sink.finish()?);
        Ok(counters)
    };
    ctx.run_user_code(work).await
}

/// Wraps a reducer to attribute failures to the current key group.
struct TrackedReducer {
    reducer: Box<dyn RawReducer>,
    /// Indexes of the skipped groups.
    skip: Vec<u64>,
    monitor: Arc<AttemptMonitor>,
    /// Index of the next group among those that are not skipped.
    number: u64,
}

impl RawReducer for TrackedReducer {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut dyn NextValue,
        out: &mut dyn RawOutput,
    ) -> Result<(), Error> {
        let current = &self.monitor.current;
        current.begin_group(original_index(self.number, &self.skip), key);
        self.number += 1;
        let reason = match catch_unwind(AssertUnwindSafe(|| self.reducer.reduce(key, values, out)))
        {
            Ok(Err(Error::Job(reason))) => reason,
            Ok(done) => {
                current.end();
                return done;
            }
            Err(panic) => panic_text(panic.as_ref()),
        };
        Err(current.group_failed(reason))
    }

    fn finish(&mut self, out: &mut dyn RawOutput) -> Result<(), Error> {
        self.reducer.finish(out)
    }
}

/// Writes a reducer's output records.
struct ReducerOutput {
    sink: Sink,
    format: OutputFormat,
    counters: Counters,
    monitor: Arc<AttemptMonitor>,
}

impl RawOutput for ReducerOutput {
    fn emit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.monitor.check()?;
        self.monitor.watchdog.switch(|| self.sink.record(&self.format.record(key, value)))
    }

    fn count(&mut self, group: &str, name: &str, amount: u64) {
        self.monitor.watchdog.switch(|| self.counters.add(group, name, amount));
    }
}

//! A reduce attempt: fetches its partition of every map, merges, reduces, and writes its part of the output under a
//! temporary name. Giving it its name is the coordinator's. Who asked for it is not known here.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use super::{
    Bench, ReduceWork, Struck, among_all,
    fetch::{self, Lost, Parts, Runs},
    map::panic_text,
    merge::Merge,
    sink::{self, Sink},
};
use crate::{
    api::{
        NextValue, OutputFormat,
        raw::{RawOutput, RawReducer},
    },
    data::{
        counters::{BYTES, Counters, name},
        shuffle::{
            order::Order,
            sorted::{self, Without},
        },
    },
    error::Error,
    worker::{
        monitor::Gauge,
        streaming::{environment, reduce as streaming},
    },
};

/// Why a reduce did not work.
pub(crate) enum Failed {
    Lost(Lost),
    Other(Error),
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Brings the parts of all maps here.
pub(crate) async fn fetch(bench: &Bench, reduce: u32) -> Result<Parts, Failed> {
    fetch::all(bench, reduce).await?.map_err(Failed::Lost)
}

/// Reduces what was fetched.
pub(crate) async fn run(bench: &Bench, work: ReduceWork, parts: Parts) -> Result<Counters, Failed> {
    let shuffled = parts.fetched;
    let order = bench.route().order;
    let (store, number, compress) = (bench.store.clone(), bench.number, bench.spec.compress);
    let (by, gauge) = (order.clone(), bench.gauge.clone());
    let merging = move || {
        let (store, order, gauge) = (&store, &by, &gauge);
        parts.merge(&Runs { store, job: number, compress, order, gauge })
    };
    let (merge, kept) = bench.world.blocking(merging).await?;
    let merge = Without::new(merge, &order, work.skip.clone());
    let (sink, file) = sink::part(&bench.files, &work.temporary, &bench.spec);
    let reducing = async {
        match bench.streaming() {
            None => native(bench, &work, merge, order, sink).await,
            Some(program) => {
                let place = environment::Task::reduce(bench, &work);
                Ok(streaming::run(bench, program, (&place, &work.skip), merge, sink).await)
            }
        }
    };
    let (reduced, written) = tokio::try_join!(reducing, async { Ok(file.write().await) })
        .map_err(|struck: Struck| bench.gauge.current.group_failed(struck.to_string()))?;
    drop(kept);
    let mut counters = match (reduced, written) {
        // The thread that could not hand its lines over only knows that the writer was gone.
        (Err(Error::Cancelled), Err(error)) => return Err(error.into()),
        (Err(error), _) => return Err(error.into()),
        (Ok(_), Err(error)) => return Err(error.into()),
        (Ok(mut counters), Ok(size)) => {
            counters.add(BYTES, name::BYTES_WRITTEN, size);
            counters
        }
    };
    counters.count(name::SHUFFLED_BYTES, shuffled);
    Ok(counters)
}

async fn native(
    bench: &Bench,
    work: &ReduceWork,
    mut merge: Without<Merge>,
    order: Order,
    sink: Sink,
) -> Result<Result<Counters, Error>, Struck> {
    let Some(job) = &bench.native else { return Ok(Err(Error::Cancelled)) };
    let (reducer, skip, gauge) = ((job.reducer)(), work.skip.clone(), bench.gauge.clone());
    let (mut reducer, turns) =
        (Named { reducer, skip, gauge, number: 0 }, bench.gauge.turns.clone());
    let mut lines = Lines {
        sink,
        format: job.format,
        counters: Counters::default(),
        gauge: bench.gauge.clone(),
    };
    let work = move || {
        let reduce = || sorted::reduce(&mut merge, &order, &mut reducer, &mut lines, &turns);
        let seen = catch_unwind(AssertUnwindSafe(reduce))
            .map_err(|panic| Error::Spec(panic_text(panic.as_ref())))??;
        let mut counters = lines.counters;
        counters.count(name::REDUCE_RECORDS, seen.records);
        counters.count(name::REDUCE_GROUPS, seen.groups);
        counters.count(name::SKIPPED_GROUPS, merge.skipped.0);
        counters.count(name::SKIPPED_VALUES, merge.skipped.1);
        counters.count(name::OUTPUT_RECORDS, lines.sink.finish()?);
        Ok(counters)
    };
    bench.foreign(work).await
}

/// A reducer whose failures name the key group that it was at.
struct Named {
    reducer: Box<dyn RawReducer>,
    /// Groups that it does not see.
    skip: Vec<u64>,
    gauge: Arc<Gauge>,
    /// Of the next group that it sees.
    number: u64,
}

impl RawReducer for Named {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut dyn NextValue,
        out: &mut dyn RawOutput,
    ) -> Result<(), Error> {
        let current = &self.gauge.current;
        current.begin_group(among_all(self.number, &self.skip), key);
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

/// Writes what a reducer emits.
struct Lines {
    sink: Sink,
    format: OutputFormat,
    counters: Counters,
    gauge: Arc<Gauge>,
}

impl RawOutput for Lines {
    fn emit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.gauge.check()?;
        self.gauge.turns.pass_to(|| self.sink.record(&self.format.record(key, value)))
    }

    fn count(&mut self, group: &str, name: &str, amount: u64) {
        self.gauge.turns.pass_to(|| self.counters.add(group, name, amount));
    }
}

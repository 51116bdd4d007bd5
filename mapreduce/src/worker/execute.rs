//! Runs a map or reduce attempt: connects its input and output to either the job's native functions
//! or its streaming programs.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{
    streaming::{self, environment},
    task::{
        Aborted, MapWork, ReduceWork, TaskContext,
        fetch::{MergeConfig, Parts},
        map,
        reduce::{self, Failed},
        sink::{self, PartFile},
    },
};
use crate::{
    data::{
        counters::{BYTES, Counters, name},
        input::read::{QUEUE_CAPACITY, Reader},
        shuffle::sorted::SkipGroups,
    },
    error::Error,
    proto::RangeRead,
};

/// The result of a map attempt.
pub(crate) struct MapDone {
    /// Size of each partition in bytes. Empty in a job without reduces.
    pub(crate) sizes: Vec<u64>,
    pub(crate) counters: Counters,
    pub(crate) ranges: Vec<RangeRead>,
}

/// Runs a map attempt and adds its output to the store.
pub(crate) async fn run_map(ctx: &TaskContext, work: MapWork) -> Result<MapDone, Error> {
    let (to, inbox) = mpsc::channel(QUEUE_CAPACITY);
    ctx.monitor.total.store(work.pieces.iter().map(|piece| piece.length).sum(), Ordering::Relaxed);
    let reader = Reader {
        world: ctx.world.clone(),
        files: ctx.files.clone(),
        options: ctx.spec.read_options(),
        pieces: work.pieces.clone(),
        to,
        read: ctx.monitor.read.clone(),
        recorder: Some(Mutex::default()),
    };
    let (part, writer) = match ctx.spec.reduces {
        0 => {
            let (sink, file) = sink::part(&ctx.files, &work.temporary, &ctx.spec)?;
            (Some(sink), Some(file))
        }
        _ => (None, None),
    };
    let mapping = async {
        match ctx.streaming() {
            None => map::native(ctx, &work, inbox, part).await,
            Some(program) => {
                let task = environment::Task::map(ctx, &work).await;
                Ok(streaming::map::run(ctx, program, &task, &work, inbox, part).await)
            }
        }
    };
    let reading = async { Ok(reader.run().await) };
    let (ranges, mapped, written) =
        tokio::try_join!(reading, mapping, async { Ok(write(writer).await) }).map_err(
            |aborted: Aborted| ctx.monitor.current.failed(&work.pieces, aborted.to_string()),
        )?;
    let (output, mut counters) = match (mapped, written) {
        // A write error is the cause; the mapper only saw its output queue close.
        (Err(Error::Cancelled), Err(error)) => return Err(error),
        (Err(error), _) => return Err(error),
        (Ok(_), Err(error)) => return Err(error),
        (Ok(mapped), Ok(size)) => {
            let (output, mut counters) = mapped;
            counters.add(BYTES, name::BYTES_WRITTEN, size);
            (output, counters)
        }
    };
    let files = work.pieces.iter().filter(|piece| piece.offset == 0).count() as u64;
    counters.add(BYTES, name::FILES_READ, files);
    counters.add(BYTES, name::BYTES_READ, work.pieces.iter().map(|piece| piece.length).sum());
    let sizes = output.as_ref().map(|output| output.index.iter().map(|(_, length)| *length));
    let sizes = sizes.map(Iterator::collect).unwrap_or_default();
    if let Some(output) = output {
        ctx.job.add(work.map, work.attempt, output);
    }
    Ok(MapDone { sizes, counters, ranges })
}

async fn write(file: Option<PartFile>) -> Result<u64, Error> {
    match file {
        Some(file) => file.write().await,
        None => Ok(0),
    }
}

/// Merges and reduces the fetched parts into a temporary file, which the coordinator commits.
pub(crate) async fn run_reduce(
    ctx: &TaskContext,
    work: ReduceWork,
    parts: Parts,
) -> Result<Counters, Failed> {
    let shuffled = parts.fetched;
    let order = ctx.route().order;
    let (store, number, compress) = (ctx.store.clone(), ctx.job_id, ctx.spec.compress);
    let (merge_order, monitor) = (order.clone(), ctx.monitor.clone());
    let merging = move || {
        let (store, order, monitor) = (&store, &merge_order, &monitor);
        parts.merge(&MergeConfig { store, job: number, compress, order, monitor })
    };
    let (merge, spill_files) = ctx.world.blocking(merging).await?;
    let merge = SkipGroups::new(merge, &order, work.skip.clone());
    let (sink, file) = sink::part(&ctx.files, &work.temporary, &ctx.spec)?;
    let reducing = async {
        match ctx.streaming() {
            None => reduce::native(ctx, &work, merge, order, sink).await,
            Some(program) => {
                let task = environment::Task::reduce(ctx, &work).await;
                Ok(streaming::reduce::run(ctx, program, (&task, &work.skip), merge, sink).await)
            }
        }
    };
    let (reduced, written) = tokio::try_join!(reducing, async { Ok(file.write().await) })
        .map_err(|aborted: Aborted| ctx.monitor.current.group_failed(aborted.to_string()))?;
    drop(spill_files);
    let mut counters = match (reduced, written) {
        // A write error is the cause; the reducer only saw its output queue close.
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

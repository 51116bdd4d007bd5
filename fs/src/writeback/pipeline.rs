//! Sends the writes of a job to the disk in batches, and flushes each batch while the next one is
//! written. Servers acknowledge writes from memory, so only a flush shows real progress; each one
//! is reported to the throttle, which admits writers.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{CHUNK, Durability};
use futures_util::{TryStreamExt, future::try_join, stream};
use world::Time;

use crate::{
    bug::Bug,
    context::Context,
    disk::{MAX_CONCURRENT_WRITES, coalesce::DiskWrite},
    error::Error,
    writeback::{
        Writeback,
        state::throttle::{MAX_BATCH_PER_CHUNK, RELIABLE_SAMPLE},
    },
};

/// The most chunks that are written at once. Each is on one chain of servers.
const MAX_CONCURRENT_CHUNKS: usize = 8;

/// Orders `writes`, which are sorted by address, so that consecutive ones go to different chunks.
fn interleave(writes: &[DiskWrite]) -> Vec<&DiskWrite> {
    let chunks: Vec<_> = writes.chunk_by(|one, next| one.0.0 / CHUNK == next.0.0 / CHUNK).collect();
    let mut ordered = Vec::with_capacity(writes.len());
    for group in chunks.chunks(MAX_CONCURRENT_CHUNKS) {
        let rounds = group.iter().map(|chunk| chunk.len()).max().unwrap_or(0);
        ordered
            .extend((0..rounds).flat_map(|it| group.iter().filter_map(move |chunk| chunk.get(it))));
    }
    ordered
}

fn length((_, data): &DiskWrite) -> u64 {
    data.iter().map(|bytes| bytes.len() as u64).sum()
}

/// Reports the progress of one job to the throttle.
struct Progress<'a> {
    ctx: &'a Context,
    /// The cache memory that the job frees, and the bytes that it writes for that.
    cost: u64,
    length: u64,
    /// The part of `cost` that is flushed.
    flushed: u64,
    sample_start: SampleStart,
}

/// The start of a measurement of the disk's rate.
#[derive(Clone, Copy)]
struct SampleStart {
    at: Time,
    /// What the mount had flushed by then.
    flushed_total: u64,
}

impl<'a> Progress<'a> {
    fn new(ctx: &'a Context, cost: u64, length: u64) -> Self {
        let sample_start = SampleStart {
            at: ctx.world.clock.now(),
            flushed_total: ctx.state.lock().throttle.flushed_total(),
        };
        Self { ctx, cost, length, flushed: 0, sample_start }
    }

    /// `length` more bytes are on stable storage.
    fn report(&mut self, length: u64) {
        if length == 0 {
            return;
        }
        let share = (u128::from(self.cost) * u128::from(length) / u128::from(self.length)) as u64;
        self.flushed += share;
        let now = self.ctx.world.clock.now();
        let mut state = self.ctx.state.lock();
        let dirty = state.dirty_cost();
        // Concurrent jobs share the disk, so the sample covers all of them.
        let total = state.throttle.flushed_total() + share;
        let SampleStart { at: began, flushed_total: before } = self.sample_start;
        let elapsed = now.since(began);
        let capacity = self.ctx.config.cache_bytes;
        state.throttle.record_sample(total.saturating_sub(before), elapsed, capacity);
        state.throttle.record_flush(share, dirty, now);
        if elapsed >= RELIABLE_SAMPLE {
            self.sample_start = SampleStart { at: now, flushed_total: total };
        }
        self.ctx.admit_writers(&mut state);
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.ctx.state.lock().throttle.end_job(self.flushed);
    }
}

impl Writeback {
    /// Brings `writes` to stable storage, and the discards before them if there are any. `cost` is
    /// the dirty cache memory that they stand for.
    pub(super) async fn write_durably(
        &self,
        writes: &[DiskWrite],
        cost: u64,
        has_discards: bool,
    ) -> Result<(), Error> {
        let mut progress = Progress::new(&self.ctx, cost, writes.iter().map(length).sum());
        if let ([write @ (at, data)], false) = (writes, has_discards) {
            // One write needs no flush of its own: a small file's fsync is one request shorter.
            let durability =
                if Bug::ExposeUnflushed.is_enabled() { Durability::Later } else { Durability::Now };
            self.ctx.retry_io(|| self.ctx.disk.write(*at, data.clone(), durability)).await?;
            progress.report(length(write));
            return Ok(());
        }
        let writes = interleave(writes);
        let mut rest = &writes[..];
        let mut unflushed = self.write_batch(&mut rest).await?;
        while !rest.is_empty() {
            let flush = self.flush_batch(&mut progress, unflushed);
            unflushed = try_join(flush, self.write_batch(&mut rest)).await?.1;
        }
        self.flush_batch(&mut progress, unflushed).await
    }

    /// Takes one batch from the front of `writes` and writes it. Returns its length.
    async fn write_batch(&self, writes: &mut &[&DiskWrite]) -> Result<u64, Error> {
        let first = writes.iter().take(MAX_CONCURRENT_CHUNKS);
        let chunks = first.map(|(at, _)| at.0 / CHUNK).collect::<BTreeSet<_>>().len().max(1);
        let size = self.ctx.state.lock().throttle.batch_size(chunks as u64);
        let (mut count, mut taken, mut by_chunk) = (0, 0, BTreeMap::<u64, u64>::new());
        while let Some(write) = writes.get(count).filter(|_| taken < size) {
            // The other chunks may have ended, and left their shares to this one.
            let in_chunk = by_chunk.entry(write.0.0 / CHUNK).or_default();
            if *in_chunk >= MAX_BATCH_PER_CHUNK {
                break;
            }
            *in_chunk += length(write);
            taken += length(write);
            count += 1;
        }
        let (batch, rest) = writes.split_at(count);
        *writes = rest;
        stream::iter((0..count).map(Ok))
            .try_for_each_concurrent(MAX_CONCURRENT_WRITES * chunks, |index| async move {
                let (at, data) = batch[index];
                self.ctx
                    .retry_io(|| self.ctx.disk.write(*at, data.clone(), Durability::Later))
                    .await
            })
            .await?;
        Ok(taken)
    }

    async fn flush_batch(&self, progress: &mut Progress<'_>, length: u64) -> Result<(), Error> {
        if !Bug::ExposeUnflushed.is_enabled() {
            self.ctx.retry_io(|| self.ctx.disk.flush()).await?;
        }
        progress.report(length);
        Ok(())
    }
}

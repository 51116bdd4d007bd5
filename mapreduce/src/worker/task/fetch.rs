//! Fetches a reduce's partition from each map output as the locations arrive. Parts stay in memory
//! while there is room, and then spill to the local disk.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{
    TaskContext,
    collect::MERGE_FACTOR,
    merge::{Merge, Meter},
};
use crate::{
    data::shuffle::{order::Order, run::Segment, sorted::Sorted as _},
    error::Error,
    proto::{FetchReply, FetchRequest, MapOutput, SlotState, Source},
    protocol::peers,
    worker::{
        monitor::AttemptMonitor,
        store::{Output, Store, Writer},
    },
};

/// Concurrent fetches of a reduce that holds a slot, and of one that is waiting.
const MAX_CONCURRENT_FETCHES: usize = 5;
const MAX_CONCURRENT_FETCHES_WAITING: usize = 2;
/// A reduce that waits for maps or a slot gets its memory budget divided by this number, because
/// running attempts need the rest.
const WAITING_MEMORY_DIVISOR: u64 = 4;
/// Bytes requested per fetch RPC.
const FETCH_BYTES: u64 = 4 << 20;
/// A part larger than the memory budget divided by this number streams to disk, which leaves room
/// for concurrent fetches.
const LARGE_PART_DIVISOR: u64 = 2 * MAX_CONCURRENT_FETCHES as u64;
/// A request that has taken this long to fail was not answered, so its worker is silent. Any other
/// failure may concern a single output, and is cheap to repeat for the next.
const SILENCE: Duration = Duration::from_secs(2);

/// A failed request for a part of a map's output.
struct FetchError {
    error: Error,
    is_silent: bool,
}

/// Map outputs that could not be fetched. Their maps must run again.
pub(crate) struct Lost {
    pub(crate) maps: Vec<MapOutput>,
    pub(crate) reason: String,
}

/// The fetched partition of one map's output.
enum Part {
    Memory(Bytes),
    Disk(Output),
}

/// All fetched parts.
#[derive(Default)]
pub(crate) struct Parts {
    /// Tagged with the map number, so that equal keys merge in map order regardless of arrival.
    segments: Vec<(u32, Segment)>,
    /// Indexes into `segments` of the parts in memory.
    memory: Vec<usize>,
    /// Bytes held in memory.
    bytes: u64,
    /// Total bytes fetched.
    pub(crate) fetched: u64,
    /// Keeps the files of the on-disk parts alive.
    spilled: Vec<Output>,
}

impl Parts {
    fn add(&mut self, map: u32, part: Part) {
        let segment = match part {
            Part::Memory(bytes) => {
                self.bytes += bytes.len() as u64;
                self.fetched += bytes.len() as u64;
                self.memory.push(self.segments.len());
                Segment::Memory(bytes)
            }
            Part::Disk(output) => {
                self.fetched += output.index.iter().map(|(_, length)| length).sum::<u64>();
                let segment = output.segment(0);
                self.spilled.push(output);
                segment
            }
        };
        self.segments.push((map, segment));
    }

    /// Writes the in-memory parts to one file, as one partition each.
    fn spill(mut self, mut writer: Writer) -> Result<Self, Error> {
        for at in &self.memory {
            if let Segment::Memory(bytes) = &self.segments[*at].1 {
                writer.append(bytes)?;
            }
            writer.end_partition();
        }
        let output = writer.finish()?;
        for (number, at) in self.memory.drain(..).enumerate() {
            self.segments[at].1 = output.segment(number);
        }
        self.bytes = 0;
        self.spilled.push(output);
        Ok(self)
    }

    /// Starts the final merge, after first merging adjacent runs until at most [`MERGE_FACTOR`]
    /// remain.
    pub(crate) fn merge(mut self, config: &MergeConfig<'_>) -> Result<(Merge, Vec<Output>), Error> {
        self.segments.sort_by_key(|(map, _)| *map);
        let mut segments: Vec<_> = self.segments.into_iter().map(|(_, segment)| segment).collect();
        let merged = |runs: &usize| (*runs > MERGE_FACTOR).then(|| runs.div_ceil(MERGE_FACTOR));
        let passes = std::iter::successors(Some(segments.len()), merged).count() as u64;
        let meter = Meter::new(config.monitor, &segments, (self.fetched, passes));
        while segments.len() > MERGE_FACTOR {
            let mut merged = Vec::new();
            for group in segments.chunks(MERGE_FACTOR) {
                let mut merge = Merge::new(group.to_vec(), config.order, &meter)?;
                let mut writer = config.store.writer(config.job, config.compress)?;
                while merge.advance()? {
                    writer.put(merge.key(), merge.value())?;
                }
                writer.end_partition();
                let output = writer.finish()?;
                merged.push(output.segment(0));
                self.spilled.push(output);
            }
            segments = merged;
        }
        Ok((Merge::new(segments, config.order, &meter)?, self.spilled))
    }
}

/// The parameters of a merge.
pub(crate) struct MergeConfig<'a> {
    pub(crate) store: &'a Store,
    pub(crate) job: u64,
    pub(crate) compress: bool,
    pub(crate) order: &'a Order,
    pub(crate) monitor: &'a Arc<AttemptMonitor>,
}

/// The attempt's current memory budget and fetch concurrency.
fn budget(ctx: &TaskContext) -> (u64, usize) {
    match ctx.monitor.slot_state() == SlotState::Held {
        true => (ctx.memory, MAX_CONCURRENT_FETCHES),
        false => (ctx.memory / WAITING_MEMORY_DIVISOR, MAX_CONCURRENT_FETCHES_WAITING),
    }
}

/// The fetch state of each map's output.
struct FetchState<'a> {
    ctx: &'a TaskContext,
    /// The latest location of each part that has not been fetched.
    latest: BTreeMap<u32, Source>,
    /// Maps whose part has been fetched.
    completed: BTreeSet<u32>,
    /// Locations waiting to be fetched.
    next: VecDeque<Source>,
    /// Fetches in flight, by map.
    in_flight: BTreeMap<u32, Source>,
    /// In-flight fetches from superseded locations. They do not count against the concurrency
    /// limit.
    superseded: usize,
    /// Maps whose fetch failed, with the error. A new location clears the entry.
    missing: BTreeMap<u32, String>,
}

impl FetchState<'_> {
    /// Adds locations. A map that appears again was re-executed because its output was lost.
    fn take(&mut self, sources: Vec<Source>) {
        for source in sources {
            let map = source.map;
            if self.completed.contains(&map) {
                continue;
            }
            if self.in_flight.get(&map).is_some_and(|in_flight| *in_flight != source) {
                self.in_flight.remove(&map);
                self.superseded += 1;
            }
            let before = self.latest.insert(map, source.clone());
            if before.is_none() {
                // Fetching counts as one half of the progress, and reducing as the other.
                self.ctx.monitor.total.fetch_add(source.size * 2, Ordering::Relaxed);
            }
            // Fetch the new location at once, because the previous worker may never reply.
            if self.missing.remove(&map).is_some() || before.as_ref() != Some(&source) {
                self.next.push_back(source);
            }
        }
    }

    /// Takes the next location to fetch and marks it in flight.
    fn start_next(&mut self) -> Option<Source> {
        let is_latest = |source: &Source| self.latest.get(&source.map) == Some(source);
        let source = std::iter::from_fn(|| self.next.pop_front()).find(is_latest)?;
        self.in_flight.insert(source.map, source.clone());
        Some(source)
    }

    /// Marks a fetch as finished.
    fn finish(&mut self, source: &Source) {
        if self.in_flight.get(&source.map) == Some(source) {
            self.in_flight.remove(&source.map);
        } else {
            self.superseded -= 1;
        }
    }

    /// Gives up on all known outputs of the worker at `place`, each of which would cost a timeout.
    fn fail_worker(&mut self, place: &str, error: &Error) {
        self.next.retain(|source| source.place != place);
        let lost: Vec<_> = self.latest.values().filter(|it| it.place == place).cloned().collect();
        for source in lost {
            self.superseded += usize::from(self.in_flight.remove(&source.map).is_some());
            self.fail(&source, error);
        }
    }

    /// Records a failed fetch, unless the location has been superseded.
    fn fail(&mut self, source: &Source, error: &Error) {
        let map = source.map;
        match self.latest.get(&map) {
            // A newer location is being fetched, or the part has already arrived.
            Some(latest) if latest != source => {}
            None => {}
            Some(_) => {
                let reason = format!("cannot fetch the output of map {map}: {error}");
                self.missing.insert(map, reason);
            }
        }
    }
}

/// Fetches parts as their locations arrive, until the list of locations is complete.
pub(crate) async fn fetch_all(
    ctx: &TaskContext,
    partition: u32,
) -> Result<Result<Parts, Lost>, Error> {
    let mut state = FetchState {
        ctx,
        latest: BTreeMap::new(),
        completed: BTreeSet::new(),
        next: VecDeque::new(),
        in_flight: BTreeMap::new(),
        superseded: 0,
        missing: BTreeMap::new(),
    };
    let mut parts = Parts::default();
    let mut fetches = FuturesUnordered::new();
    let mut complete = false;
    loop {
        while fetches.len() - state.superseded < budget(ctx).1
            && let Some(source) = state.start_next()
        {
            fetches.push(fetch(ctx, partition, source));
        }
        if complete && state.latest.len() == state.missing.len() {
            break;
        }
        let fetched = tokio::select! {
            biased;
            () = ctx.monitor.cancelled() => return Err(Error::Cancelled),
            feed = ctx.monitor.next_sources() => {
                complete = feed.complete;
                state.take(feed.sources);
                continue;
            }
            Some(fetched) = fetches.next(), if !fetches.is_empty() => fetched?,
        };
        state.finish(&fetched.0);
        match fetched {
            // A fetch from another location finished first.
            (source, Ok(_)) if state.completed.contains(&source.map) => continue,
            (source, Ok(part)) => {
                state.latest.remove(&source.map);
                state.missing.remove(&source.map);
                state.completed.insert(source.map);
                parts.add(source.map, part);
            }
            // A worker that has since returned and run the map again is not silent.
            (source, Err(FetchError { error, is_silent: true }))
                if state.latest.get(&source.map) == Some(&source) =>
            {
                state.fail_worker(&source.place, &error);
            }
            (source, Err(FetchError { error, .. })) => state.fail(&source, &error),
        }
        if parts.bytes > budget(ctx).0 {
            let writer = ctx.store.writer(ctx.job_id, false)?;
            parts = ctx.world.blocking(move || parts.spill(writer)).await?;
        }
    }
    let missing = state.missing.keys().filter_map(|map| state.latest.get(map));
    let maps: Vec<_> = missing
        .map(|Source { map, attempt, .. }| MapOutput { map: *map, attempt: *attempt })
        .collect();
    let reason = state.missing.into_values().next_back().unwrap_or_default();
    Ok(if maps.is_empty() { Ok(parts) } else { Err(Lost { maps, reason }) })
}

/// Fetches one map's part. The outer error is a local disk failure, which is not the map's fault.
async fn fetch(
    ctx: &TaskContext,
    partition: u32,
    source: Source,
) -> Result<(Source, Result<Part, FetchError>), Error> {
    let mut partial = PartialPart::default();
    // The reported size is approximate, except that 0 is exact.
    let mut total = source.size.min(1);
    while partial.length < total {
        let started = ctx.world.clock.now();
        match fetch_range(ctx, (partition, partial.length), &source).await {
            Ok(reply) => {
                total = reply.total;
                partial.take(ctx, reply).await?;
            }
            Err(error) => {
                let is_silent = ctx.world.clock.now().since(started) >= SILENCE;
                return Ok((source, Err(FetchError { error, is_silent })));
            }
        }
    }
    Ok((source, Ok(partial.finish(ctx).await?)))
}

async fn fetch_range(
    ctx: &TaskContext,
    (partition, offset): (u32, u64),
    source: &Source,
) -> Result<FetchReply, Error> {
    let peer = ctx.peers.get(&peers::WorkerAddress(source.place.clone()))?;
    let (job, map, attempt) = (ctx.job_id, source.map, source.attempt);
    let (length, uid) = (FETCH_BYTES, ctx.spec.user.uid);
    let request = FetchRequest { job, map, attempt, partition, offset, length, uid };
    let reply = peer.fetch(request).await?;
    if reply.data.is_empty() && offset < reply.total {
        return Err(Error::Damaged("shorter than its reported size"));
    }
    ctx.monitor.read.fetch_add(reply.data.len() as u64, Ordering::Relaxed);
    Ok(reply)
}

/// A partly fetched part.
#[derive(Default)]
struct PartialPart {
    length: u64,
    pieces: Vec<Vec<u8>>,
    /// Set if the part is large and streams to disk.
    file: Option<Writer>,
}

impl PartialPart {
    async fn take(
        &mut self,
        ctx: &TaskContext,
        FetchReply { data, total }: FetchReply,
    ) -> Result<(), Error> {
        self.length += data.len() as u64;
        if total <= ctx.memory / LARGE_PART_DIVISOR {
            self.pieces.push(data);
            return Ok(());
        }
        let mut writer = match self.file.take() {
            Some(writer) => writer,
            None => ctx.store.writer(ctx.job_id, false)?,
        };
        let written = ctx.world.blocking(move || writer.append(&data).map(|()| writer)).await?;
        self.file = Some(written);
        Ok(())
    }

    async fn finish(mut self, ctx: &TaskContext) -> Result<Part, Error> {
        if let Some(mut writer) = self.file {
            writer.end_partition();
            return Ok(Part::Disk(ctx.world.blocking(move || writer.finish()).await?));
        }
        Ok(Part::Memory(match self.pieces.pop() {
            Some(only) if self.pieces.is_empty() => only.into(),
            last => {
                self.pieces.extend(last);
                self.pieces.concat().into()
            }
        }))
    }
}

//! Bringing the parts of map output that a reduce needs to it, as it is told of them: into memory as long as there is room, then
//! onto the local disk. What they hold is not known here.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{
    Bench,
    collect::FACTOR,
    merge::{Merge, Meter},
};
use crate::{
    data::shuffle::{order::Order, run::Segment, sorted::Sorted as _},
    error::Error,
    proto::{FetchReply, FetchRequest, MapOutput, Source},
    protocol::peers,
    worker::{
        monitor::Gauge,
        store::{Output, Store, Writer},
    },
};

/// Parts fetched at once, and as long as the reduce waits.
const ABREAST: usize = 5;
const ABREAST_WAITING: usize = 2;
/// A reduce that waits, for maps or for a slot, has this part of its memory: others work with it.
const WAITING: u64 = 4;
/// Bytes of one answer.
const PIECE: u64 = 4 << 20;
/// A part that needs more than one of so many shares of the memory goes to the disk as it comes: others come beside it.
const SHARE: u64 = 2 * ABREAST as u64;

/// Some parts could not be had: the maps that made them must run again.
pub(crate) struct Lost {
    pub(crate) maps: Vec<MapOutput>,
    pub(crate) reason: String,
}

/// The part of one map, here.
enum Part {
    Memory(Bytes),
    Disk(Output),
}

/// The parts of all maps, here.
#[derive(Default)]
pub(crate) struct Parts {
    /// By map, so that equal keys come in the order of the maps whatever came first.
    places: Vec<(u32, Segment)>,
    /// Parts in memory, by their place in `places`.
    memory: Vec<usize>,
    bytes: u64,
    /// Bytes that were fetched.
    pub(crate) fetched: u64,
    /// Files that places lie in.
    spilled: Vec<Output>,
}

impl Parts {
    fn add(&mut self, map: u32, part: Part) {
        let place = match part {
            Part::Memory(bytes) => {
                self.bytes += bytes.len() as u64;
                self.fetched += bytes.len() as u64;
                self.memory.push(self.places.len());
                Segment::Memory(bytes)
            }
            Part::Disk(output) => {
                self.fetched += output.index.iter().map(|(_, length)| length).sum::<u64>();
                let place = output.place(0);
                self.spilled.push(output);
                place
            }
        };
        self.places.push((map, place));
    }

    /// Writes what is in memory to one file, part after part.
    fn spill(mut self, mut writer: Writer) -> Result<Self, Error> {
        for at in &self.memory {
            if let Segment::Memory(bytes) = &self.places[*at].1 {
                writer.append(bytes)?;
            }
            writer.end_partition();
        }
        let output = writer.finish()?;
        for (number, at) in self.memory.drain(..).enumerate() {
            self.places[at].1 = output.place(number);
        }
        self.bytes = 0;
        self.spilled.push(output);
        Ok(self)
    }

    /// The runs to be merged, at most [`FACTOR`]; neighbours are merged before if there are more.
    pub(crate) fn merge(mut self, setup: &Runs<'_>) -> Result<(Merge, Vec<Output>), Error> {
        self.places.sort_by_key(|(map, _)| *map);
        let mut places: Vec<_> = self.places.into_iter().map(|(_, place)| place).collect();
        let fewer = |runs: &usize| (*runs > FACTOR).then(|| runs.div_ceil(FACTOR));
        let times = std::iter::successors(Some(places.len()), fewer).count() as u64;
        let meter = Meter::new(setup.gauge, &places, (self.fetched, times));
        while places.len() > FACTOR {
            let mut fewer = Vec::new();
            for some in places.chunks(FACTOR) {
                let mut merge = Merge::new(some.to_vec(), setup.order, &meter)?;
                let mut writer = setup.store.writer(setup.job, setup.compress)?;
                while merge.advance()? {
                    writer.put(merge.key(), merge.value())?;
                }
                writer.end_partition();
                let output = writer.finish()?;
                fewer.push(output.place(0));
                self.spilled.push(output);
            }
            places = fewer;
        }
        Ok((Merge::new(places, setup.order, &meter)?, self.spilled))
    }
}

/// What merging needs.
pub(crate) struct Runs<'a> {
    pub(crate) store: &'a Store,
    pub(crate) job: u64,
    pub(crate) compress: bool,
    pub(crate) order: &'a Order,
    pub(crate) gauge: &'a Arc<Gauge>,
}

/// The memory that an attempt has now, and the parts that it may fetch at once.
fn room(bench: &Bench) -> (u64, usize) {
    match bench.gauge.has_slot() {
        true => (bench.memory, ABREAST),
        false => (bench.memory / WAITING, ABREAST_WAITING),
    }
}

/// What is known of the output of maps, and what was fetched of it.
struct Fetching<'a> {
    bench: &'a Bench,
    /// The latest that was told of maps whose part is not here.
    latest: BTreeMap<u32, Source>,
    /// Maps whose part is here.
    here: BTreeSet<u32>,
    /// To be fetched.
    next: VecDeque<Source>,
    /// Being fetched.
    asked: BTreeMap<u32, Source>,
    /// Fetches under way of what lies elsewhere by now: they keep nothing else from being fetched.
    vain: usize,
    /// Maps whose part could not be had, and why, until more is told of them.
    missing: BTreeMap<u32, String>,
}

impl Fetching<'_> {
    /// Takes what was told: a map that is told of again was done again, because its output was lost.
    fn take(&mut self, sources: Vec<Source>) {
        for source in sources {
            let map = source.map;
            if self.here.contains(&map) {
                continue;
            }
            if self.asked.get(&map).is_some_and(|asked| *asked != source) {
                self.asked.remove(&map);
                self.vain += 1;
            }
            let before = self.latest.insert(map, source.clone());
            if before.is_none() {
                // Fetching is half of the work, reducing the other.
                self.bench.gauge.all.fetch_add(source.size * 2, Ordering::Relaxed);
            }
            // Who was asked before may be frozen, and never answer.
            if self.missing.remove(&map).is_some() || before.as_ref() != Some(&source) {
                self.next.push_back(source);
            }
        }
    }

    /// The next to be fetched.
    fn ask(&mut self) -> Option<Source> {
        let source = self.next.pop_front()?;
        self.asked.insert(source.map, source.clone());
        Some(source)
    }

    /// A fetch has ended.
    fn asked(&mut self, source: &Source) {
        if self.asked.get(&source.map) == Some(source) {
            self.asked.remove(&source.map);
        } else {
            self.vain -= 1;
        }
    }

    /// Notes that a part could not be had; it is tried again if its map was done again meanwhile.
    fn fail(&mut self, source: &Source, error: &Error) {
        let map = source.map;
        match self.latest.get(&map) {
            // It is being fetched from elsewhere, or was.
            Some(latest) if latest != source => {}
            None => {}
            Some(_) => {
                let reason = format!("the output of map {map} cannot be had: {error}");
                self.missing.insert(map, reason);
            }
        }
    }
}

/// Fetches the parts of all maps that the attempt is told of, until it was told of all.
pub(crate) async fn all(bench: &Bench, partition: u32) -> Result<Result<Parts, Lost>, Error> {
    let mut fetching = Fetching {
        bench,
        latest: BTreeMap::new(),
        here: BTreeSet::new(),
        next: VecDeque::new(),
        asked: BTreeMap::new(),
        vain: 0,
        missing: BTreeMap::new(),
    };
    let mut parts = Parts::default();
    let mut under_way = FuturesUnordered::new();
    let mut complete = false;
    loop {
        while under_way.len() - fetching.vain < room(bench).1
            && let Some(source) = fetching.ask()
        {
            under_way.push(fetch(bench, partition, source));
        }
        if complete && fetching.next.is_empty() && fetching.latest.len() == fetching.missing.len() {
            break;
        }
        let fetched = tokio::select! {
            biased;
            () = bench.gauge.cancelled() => return Err(Error::Cancelled),
            feed = bench.gauge.fed() => {
                complete = feed.complete;
                fetching.take(feed.sources);
                continue;
            }
            Some(fetched) = under_way.next(), if !under_way.is_empty() => fetched?,
        };
        fetching.asked(&fetched.0);
        match fetched {
            // Another was faster.
            (source, Ok(_)) if fetching.here.contains(&source.map) => continue,
            (source, Ok(part)) => {
                fetching.latest.remove(&source.map);
                fetching.here.insert(source.map);
                parts.add(source.map, part);
            }
            (source, Err(error)) => fetching.fail(&source, &error),
        }
        if parts.bytes > room(bench).0 {
            let writer = bench.store.writer(bench.number, false)?;
            parts = bench.world.blocking(move || parts.spill(writer)).await?;
        }
    }
    let missing = fetching.missing.keys().filter_map(|map| fetching.latest.get(map));
    let maps: Vec<_> = missing
        .map(|Source { map, attempt, .. }| MapOutput { map: *map, attempt: *attempt })
        .collect();
    let reason = fetching.missing.into_values().next_back().unwrap_or_default();
    Ok(if maps.is_empty() { Ok(parts) } else { Err(Lost { maps, reason }) })
}

/// Fetches the part of a map. The outer error is of this machine's disk: no map is to blame for it.
async fn fetch(
    bench: &Bench,
    partition: u32,
    source: Source,
) -> Result<(Source, Result<Part, Error>), Error> {
    let mut coming = Coming::default();
    // Only about as many were said to be there; none at all is exact.
    let mut total = source.size.min(1);
    while coming.length < total {
        match piece(bench, (partition, coming.length), &source).await {
            Ok(reply) => {
                total = reply.total;
                coming.take(bench, reply).await?;
            }
            Err(error) => return Ok((source, Err(error))),
        }
    }
    Ok((source, Ok(coming.finish(bench).await?)))
}

async fn piece(
    bench: &Bench,
    (partition, offset): (u32, u64),
    source: &Source,
) -> Result<FetchReply, Error> {
    let peer = bench.peers.get(&peers::WorkerAddress(source.place.clone()))?;
    let (job, map, attempt) = (bench.number, source.map, source.attempt);
    let request = FetchRequest { job, map, attempt, partition, offset, length: PIECE };
    let reply = peer.fetch(request).await?;
    if reply.data.is_empty() && offset < reply.total {
        return Err(Error::Damaged("it is shorter than was said"));
    }
    bench.gauge.read.fetch_add(reply.data.len() as u64, Ordering::Relaxed);
    Ok(reply)
}

/// A part of which some pieces are here.
#[derive(Default)]
struct Coming {
    length: u64,
    pieces: Vec<Vec<u8>>,
    /// Where it goes instead if it is large.
    file: Option<Writer>,
}

impl Coming {
    async fn take(
        &mut self,
        bench: &Bench,
        FetchReply { data, total }: FetchReply,
    ) -> Result<(), Error> {
        self.length += data.len() as u64;
        if total <= bench.memory / SHARE {
            self.pieces.push(data);
            return Ok(());
        }
        let mut writer = match self.file.take() {
            Some(writer) => writer,
            None => bench.store.writer(bench.number, false)?,
        };
        let written = bench.world.blocking(move || writer.append(&data).map(|()| writer)).await?;
        self.file = Some(written);
        Ok(())
    }

    async fn finish(mut self, bench: &Bench) -> Result<Part, Error> {
        if let Some(mut writer) = self.file {
            writer.end_partition();
            return Ok(Part::Disk(bench.world.blocking(move || writer.finish()).await?));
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

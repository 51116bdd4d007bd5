//! The pipeline of a backup. Tasks read and compress batches of blocks, and one consumer appends them
//! to packs in order, builds the indexes, and writes checkpoints.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::BLOCK;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use world::Time;

use super::{
    encode::{Encoded, encode},
    plan::{Job, Plan, Update},
    source::Source,
};
use crate::{
    block_set::BlockSet,
    error::{Error, Result},
    format::{
        address,
        block::{BLOCK_BYTES, Encoder},
        index::{Entry, Frame, Index, Location},
        key::Content,
        manifest::{Chunk, Manifest, SnapshotInfo, Summary, Table},
        names::ManifestName,
    },
    lock::Lock,
    meter::{Meter, Step},
    pack_reader::{self, BATCH_BLOCKS},
    pack_writer::PackWriter,
    repository::{ManifestObject, Repository},
    task,
};

const MAX_CONCURRENT_INDEXES: usize = 8;
const MAX_CONCURRENT_BATCHES: usize = 12;
/// A checkpoint follows after a quarter of what was sent so far, within these bounds.
const MIN_CHECKPOINT_BYTES: u64 = if cfg!(test) { 96 << 10 } else { 4 << 20 };
const MAX_CHECKPOINT_BYTES: u64 = 1 << 30;
/// A checkpoint also follows after this time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(120);

/// What the tasks of one update share.
struct Reader {
    repository: Repository,
    source: Arc<dyn Source>,
    snapshot: SnapshotInfo,
    /// The snapshot that the earlier indexes equal.
    earlier: Option<SnapshotInfo>,
}

/// A job with the earlier index of its chunk.
struct Opened {
    job: Job,
    index: Index,
    /// Where `index` is stored, if it is.
    location: Option<Location>,
}

/// Some blocks of a job. A job has at least one batch.
struct Batch {
    opened: Arc<Opened>,
    blocks: Vec<u16>,
    is_last: bool,
}

/// The index that the consumer is building.
struct Building {
    chunk: u64,
    index: Index,
}

pub(super) struct Copier<'a> {
    repository: &'a Repository,
    lock: &'a Lock,
    source: Arc<dyn Source>,
    meter: &'a Meter,
    summary: Summary,
    writer: PackWriter,
    /// The chunks that equal the snapshot, beyond the unchanged ones of the base.
    done: BTreeMap<u64, Chunk>,
    next_checkpoint: ManifestName,
    /// The checkpoints that the next one replaces.
    checkpoints: Vec<ManifestName>,
    /// The time and the written bytes of the last checkpoint.
    last_checkpoint: (Time, u64),
    manifest_bytes: u64,
    pub(super) read_bytes: u64,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        repository: &'a Repository,
        lock: &'a Lock,
        source: Arc<dyn Source>,
        meter: &'a Meter,
        summary: Summary,
        next_checkpoint: ManifestName,
        checkpoints: Vec<ManifestName>,
    ) -> Self {
        Self {
            repository,
            lock,
            source,
            meter,
            summary,
            writer: PackWriter::new(repository, meter),
            done: BTreeMap::new(),
            next_checkpoint,
            checkpoints,
            last_checkpoint: (repository.world.clock.now(), 0),
            manifest_bytes: 0,
            read_bytes: 0,
        }
    }

    /// Returns the table of the snapshot. All of its packs are durable.
    pub(super) async fn run(&mut self, plan: Plan) -> Result<Table> {
        self.meter.progress.begin(Step::Copy, plan.bytes());
        let Plan { done, resume, rest } = plan;
        self.done = done;
        // A checkpoint during this part would lack chunks of the one that it replaces.
        self.update(resume, false).await?;
        let base = self.update(rest, true).await?;
        self.writer.flush().await?;
        let done = std::mem::take(&mut self.done);
        let mut chunks = base.chunks;
        chunks.retain(|chunk| !done.contains_key(&chunk.number));
        chunks.extend(done.into_values().filter(|chunk| chunk.index.is_some()));
        chunks.sort_unstable_by_key(|chunk| chunk.number);
        Ok(Table { chunks, partial: None })
    }

    /// Runs the jobs of `update`, and gives its table back.
    async fn update(&mut self, update: Update, writes_checkpoints: bool) -> Result<Table> {
        let Update { table, snapshot: earlier, jobs } = update;
        let world = self.repository.world.clone();
        let reader = Arc::new(Reader {
            repository: self.repository.clone(),
            source: Arc::clone(&self.source),
            snapshot: self.summary.snapshot.clone(),
            earlier,
        });
        let open = |job: Job| {
            let partial = table.partial.as_ref().filter(|(chunk, _)| *chunk == job.chunk);
            let (partial, location) = (partial.map(|it| it.1.clone()), table.index_of(job.chunk));
            task::spawn(&world, Arc::clone(&reader).open(job, partial, location))
        };
        let mut batches = stream::iter(jobs)
            .map(open)
            .buffered(MAX_CONCURRENT_INDEXES)
            .map_ok(|opened| stream::iter(split(opened).into_iter().map(Ok::<_, Error>)))
            .try_flatten()
            .map_ok(|batch| task::spawn(&world, Arc::clone(&reader).encode(batch)))
            .try_buffered(MAX_CONCURRENT_BATCHES)
            .boxed();
        let mut unfinished = None;
        while let Some((batch, encoded)) = batches.try_next().await? {
            let mut building = unfinished.take().unwrap_or_else(|| Building::new(&batch.opened));
            self.append(&mut building, &batch.blocks, encoded).await?;
            if batch.is_last {
                self.finish(&building, &batch.opened).await?;
            } else {
                unfinished = Some(building);
            }
            if writes_checkpoints && self.is_checkpoint_due() {
                self.checkpoint(unfinished.as_ref()).await?;
            }
        }
        drop(batches);
        Ok(table)
    }

    async fn append(
        &mut self,
        building: &mut Building,
        blocks: &[u16],
        encoded: Vec<Encoded>,
    ) -> Result<()> {
        for (block, encoded) in blocks.iter().zip(encoded) {
            match encoded {
                Encoded::Unchanged => {}
                Encoded::Zeros => drop(building.index.0.remove(block)),
                Encoded::Changed { fingerprint, kept: mut frames, new } => {
                    if let Some((pages, bytes)) = new {
                        let address = address(building.chunk, *block);
                        let content = Content::Pages { address, pages };
                        let location = self.writer.append(content, &bytes).await?;
                        frames.push(Frame { location, stored: pages, used: pages });
                    }
                    building.index.0.insert(*block, Entry { fingerprint, frames });
                }
            }
        }
        self.read_bytes += blocks.len() as u64 * BLOCK;
        self.meter.progress.advance(blocks.len() as u64 * BLOCK);
        Ok(())
    }

    async fn finish(&mut self, building: &Building, opened: &Opened) -> Result<()> {
        let Building { chunk: number, index } = building;
        let location = match opened.location {
            _ if index.0.is_empty() => None,
            Some(location) if *index == opened.index => Some(location),
            _ => Some(self.writer.append_index(*number, index).await?),
        };
        let chunk = Chunk { number: *number, pages: index.page_count(), index: location };
        self.done.insert(*number, chunk);
        Ok(())
    }

    fn is_checkpoint_due(&self) -> bool {
        let (time, bytes) = self.last_checkpoint;
        let interval = (bytes / 4).clamp(MIN_CHECKPOINT_BYTES, MAX_CHECKPOINT_BYTES);
        // The table is written whole each time, and must remain a small part of the traffic.
        let interval = interval.max(self.done.len() as u64 * 1024);
        self.writer.written_bytes - bytes >= interval
            || self.repository.world.clock.now().since(time) >= CHECKPOINT_INTERVAL
    }

    async fn checkpoint(&mut self, building: Option<&Building>) -> Result<()> {
        self.writer.flush().await?;
        self.writer.written_packs.clear();
        let name = self.next_checkpoint;
        self.next_checkpoint = name.next(self.repository.world.rng());
        let table = Table {
            chunks: self.done.values().copied().collect(),
            partial: building.map(|it| (it.chunk, it.index.clone())),
        };
        self.publish(Manifest { name, summary: self.summary(), table }).await?;
        self.delete_checkpoints().await?;
        self.checkpoints.push(name);
        self.last_checkpoint = (self.repository.world.clock.now(), self.writer.written_bytes);
        Ok(())
    }

    pub(super) async fn publish(&mut self, manifest: Manifest) -> Result<ManifestObject> {
        let object = self.lock.publish(manifest).await?;
        self.manifest_bytes += object.size;
        Ok(object)
    }

    pub(super) async fn delete_checkpoints(&mut self) -> Result<()> {
        for name in std::mem::take(&mut self.checkpoints) {
            self.repository.store.delete(&name.to_string()).await?;
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> Summary {
        let added_bytes = self.summary.added_bytes + self.writer.written_bytes;
        Summary { added_bytes, ..self.summary.clone() }
    }

    pub(super) const fn sent_bytes(&self) -> u64 {
        self.writer.written_bytes + self.manifest_bytes
    }
}

impl Building {
    fn new(Opened { job, index, .. }: &Opened) -> Self {
        let mut index = index.clone();
        index.0.retain(|block, _| job.read.contains(*block) || !job.cleared.contains(*block));
        Self { chunk: job.chunk, index }
    }
}

fn split(opened: Opened) -> Vec<Batch> {
    let blocks: Vec<u16> = opened.job.read.iter().collect();
    let (opened, count) = (Arc::new(opened), blocks.len().div_ceil(BATCH_BLOCKS).max(1));
    let batch = |number: usize| Batch {
        opened: Arc::clone(&opened),
        blocks: blocks.iter().skip(number * BATCH_BLOCKS).take(BATCH_BLOCKS).copied().collect(),
        is_last: number + 1 == count,
    };
    (0..count).map(batch).collect()
}

impl Reader {
    async fn open(
        self: Arc<Self>,
        job: Job,
        partial: Option<Index>,
        location: Option<Location>,
    ) -> Result<Opened> {
        let is_dropped = job.read == BlockSet::Empty && job.cleared == BlockSet::Full;
        let Some(at) = location.filter(|_| partial.is_none() && !is_dropped) else {
            return Ok(Opened { job, index: partial.unwrap_or_default(), location: None });
        };
        if let Some(index) = pack_reader::read_index(&self.repository, job.chunk, at).await? {
            return Ok(Opened { job, index, location });
        }
        let error = self.repository.damage(at.pack);
        tracing::warn!(%error, "an earlier index is unusable; copying its chunk again");
        Ok(Opened { job: Job::read_all(job.chunk), index: Index::default(), location: None })
    }

    async fn encode(self: Arc<Self>, batch: Batch) -> Result<(Batch, Vec<Encoded>)> {
        let (chunk, index) = (batch.opened.job.chunk, &batch.opened.index);
        let current = self.read(&self.snapshot, chunk, &batch.blocks).await?;
        let mut before = BTreeMap::new();
        if let Some(earlier) = &self.earlier {
            let mut known = batch.blocks.clone();
            known.retain(|block| index.0.contains_key(block));
            // Without the earlier content, the whole block is sent.
            before = self.read(earlier, chunk, &known).await.unwrap_or_default();
        }
        let key = Arc::clone(&self.repository.key);
        let work = move || {
            let mut encoder = Encoder::new();
            let encode = |(block, bytes): (&u16, &Bytes)| {
                let before = before.get(block).map(|bytes| &bytes[..]);
                encode(&key, &mut encoder, bytes, batch.opened.index.0.get(block), before)
            };
            let encoded: Vec<Encoded> = current.iter().map(encode).collect();
            (batch, encoded)
        };
        Ok(self.repository.world.blocking(work).await)
    }

    /// Reads ascending blocks, with one request for each run of adjacent ones.
    async fn read(
        &self,
        snapshot: &SnapshotInfo,
        chunk: u64,
        blocks: &[u16],
    ) -> Result<BTreeMap<u16, Bytes>> {
        let mut reads = Vec::new();
        for run in blocks.chunk_by(|one, next| one + 1 == *next) {
            reads.push(self.source.read(
                snapshot,
                address(chunk, run[0]),
                run.len() as u64 * BLOCK,
            ));
        }
        let mut parts = Vec::new();
        for mut run in try_join_all(reads).await? {
            while run.len() >= BLOCK_BYTES {
                parts.push(run.split_to(BLOCK_BYTES));
            }
        }
        if parts.len() != blocks.len() {
            return Err(Error::Volume("a read of the snapshot was too short".into()));
        }
        Ok(blocks.iter().copied().zip(parts).collect())
    }
}

//! The pipeline of a backup. Tasks read and compress batches of blocks, and one consumer appends them
//! to packs in order, builds the indexes, and writes checkpoints.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::BLOCK;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use world::Time;

use super::{
    encode::{Encoded, encode},
    plan::{Job, Plan, Update},
    source::{Source, read_blocks},
};
use crate::{
    block_set::BlockSet,
    bug::InternalBug,
    error::{Error, Result},
    format::{
        block::Encoder,
        index::{Index, Location},
        manifest::{Chunk, Manifest, SnapshotInfo, Summary, Table},
        names::{ManifestName, PackId},
    },
    lock::Lock,
    meter::{Meter, Step},
    pack_reader::{self, BATCH_BLOCKS},
    pack_writer::PackWriter,
    repository::{ManifestObject, Repository},
    scan::Packs,
    task,
};

const MAX_CONCURRENT_INDEXES: usize = 8;
const MAX_CONCURRENT_BATCHES: usize = 12;
/// A checkpoint follows after a quarter of what was sent so far, within these bounds.
const MIN_CHECKPOINT_BYTES: u64 = if cfg!(test) { 96 << 10 } else { 4 << 20 };
const MAX_CHECKPOINT_BYTES: u64 = 1 << 30;
/// A checkpoint also follows after this time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(120);
/// How often the parts that the repository lacks are sent again.
const MAX_RESENDS: usize = 2;

/// What the tasks of one update share.
struct Reader {
    repository: Repository,
    source: Arc<dyn Source>,
    snapshot: SnapshotInfo,
    /// The snapshot that the earlier indexes equal.
    earlier: Option<SnapshotInfo>,
    /// If set, only the sound parts of the earlier indexes are used.
    packs: Option<Packs>,
}

/// A job with the earlier index of its chunk.
struct Opened {
    job: Job,
    index: Index,
    /// Where `index` is stored, if it is.
    location: Option<Location>,
    /// The earlier index could not be read.
    is_damaged: bool,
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
    /// Earlier backups are likely to be damaged.
    pub(super) has_met_damage: bool,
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
            has_met_damage: false,
        }
    }

    /// Returns the table of the snapshot. A listing has shown all of its packs.
    pub(super) async fn run(&mut self, plan: Plan) -> Result<Table> {
        let table = self.copy_and_check(plan).await;
        // A checkpoint that cannot grow only keeps the storage full, perhaps with deleted data.
        if table.is_err() && self.manifest_bytes == 0 && self.repository.store.has_been_full() {
            let _ = self.delete_checkpoints().await;
        }
        table
    }

    pub(super) fn new_packs(&self) -> Vec<PackId> {
        self.writer.written_packs.iter().map(|whole| whole.pack).collect()
    }

    async fn copy_and_check(&mut self, plan: Plan) -> Result<Table> {
        self.meter.progress.begin(Step::Copy, plan.resume.bytes() + plan.rest.bytes());
        let Plan { done, resume, rest } = plan;
        self.done = done;
        // A checkpoint during this part would lack chunks of the one that it replaces.
        self.update(resume, None, false).await?;
        let mut table = self.complete(rest, None).await?;
        for resends in 0..=MAX_RESENDS {
            let mut packs = Packs::list(self.repository, drop).await?;
            let damaged = packs.damaged_chunks(self.repository, &table, self.meter).await?;
            self.has_met_damage |= !damaged.is_empty() || !packs.suspects.is_empty();
            if damaged.is_empty() || InternalBug::PacksUnchecked.is_enabled() {
                return Ok(table);
            }
            if resends < MAX_RESENDS {
                tracing::warn!("the repository lacks data, or has damaged data; sending it again");
                let snapshot = &self.summary.snapshot;
                let update = Update::of_chunks(&*self.source, snapshot, table, &damaged).await?;
                self.meter.progress.begin(Step::Copy, update.bytes());
                table = self.complete(update, Some(packs)).await?;
            }
        }
        Err(self.repository.has_lost("the new packs"))
    }

    /// Runs `update`, and returns its table with all chunks that are done. Their packs are durable.
    async fn complete(&mut self, update: Update, packs: Option<Packs>) -> Result<Table> {
        let mut chunks = self.update(update, packs, true).await?.chunks;
        self.writer.flush().await?;
        chunks.retain(|chunk| !self.done.contains_key(&chunk.number));
        chunks.extend(self.done.values().filter(|chunk| chunk.index.is_some()));
        chunks.sort_unstable_by_key(|chunk| chunk.number);
        Ok(Table { chunks, partial: None })
    }

    /// Runs the jobs of `update`, and gives its table back.
    async fn update(
        &mut self,
        update: Update,
        packs: Option<Packs>,
        writes_checkpoints: bool,
    ) -> Result<Table> {
        let Update { table, snapshot: earlier, jobs } = update;
        let world = self.repository.world.clone();
        let reader = Arc::new(Reader {
            repository: self.repository.clone(),
            source: Arc::clone(&self.source),
            snapshot: self.summary.snapshot.clone(),
            earlier,
            packs,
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
            encoded.store(&mut self.writer, (building.chunk, *block), &mut building.index).await?;
        }
        self.read_bytes += blocks.len() as u64 * BLOCK;
        self.meter.progress.advance(blocks.len() as u64 * BLOCK);
        Ok(())
    }

    async fn finish(&mut self, building: &Building, opened: &Opened) -> Result<()> {
        let Building { chunk: number, index } = building;
        self.has_met_damage |= opened.is_damaged;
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
            let index = partial.unwrap_or_default();
            return Ok(Opened { job, index, location: None, is_damaged: false });
        };
        let Some(mut index) = pack_reader::read_index(&self.repository, job.chunk, at).await?
        else {
            let job = if job.cleared == BlockSet::Full { job } else { Job::read_all(job.chunk) };
            return Ok(Opened { job, index: Index::default(), location: None, is_damaged: true });
        };
        let Some(packs) = &self.packs else {
            return Ok(Opened { job, index, location, is_damaged: false });
        };
        // The index equals the snapshot, so only its damaged blocks are read.
        let damaged = index.0.extract_if(.., |_, entry| !packs.has_sound_block(entry));
        let read = damaged.map(|(block, _)| block).collect();
        let job = Job { chunk: job.chunk, read, cleared: BlockSet::Empty };
        Ok(Opened { job, index, location: None, is_damaged: false })
    }

    async fn encode(self: Arc<Self>, batch: Batch) -> Result<(Batch, Vec<Encoded>)> {
        let (chunk, index) = (batch.opened.job.chunk, &batch.opened.index);
        let current = read_blocks(&*self.source, &self.snapshot, chunk, &batch.blocks).await?;
        let mut before = BTreeMap::new();
        if let Some(earlier) = &self.earlier {
            let mut known = batch.blocks.clone();
            known.retain(|block| index.0.contains_key(block));
            // Without the earlier content, the whole block is sent.
            before = read_blocks(&*self.source, earlier, chunk, &known).await.unwrap_or_default();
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
}

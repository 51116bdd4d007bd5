//! The pipeline of a backup. Tasks read and compress batches of blocks, and one consumer appends them
//! to packs in order, builds the indexes, and writes checkpoints.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use blockstore::BLOCK;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use world::Time;

use super::{
    encode::Encoded,
    plan::{Job, Plan, Update},
    reader::{Opened, Reader},
    source::Source,
};
use crate::{
    bug::Bug,
    error::{Error, Result},
    format::{
        damage::Damage,
        index::Index,
        manifest::{Chunk, Manifest, Summary, Table},
        names::{ManifestName, PackId},
    },
    lock::Lock,
    meter::{Meter, Step},
    pack_writer::PackWriter,
    packs::Packs,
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
/// How often the parts that the repository lacks are sent again.
const MAX_RESENDS: usize = 2;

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
    /// The pages that the volume could not read.
    unreadable: Damage,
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
            unreadable: Damage::default(),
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
        let Plan { done, resume, rest, lacks_spares } = plan;
        self.done = done;
        self.summary.has_spares = self.repository.is_upgraded && !lacks_spares;
        // A checkpoint during this part would lack chunks of the one that it replaces.
        self.update(resume, None, false).await?;
        let mut table = self.complete(rest, None).await?;
        if lacks_spares && self.repository.is_upgraded {
            let all = table.chunks.iter().map(|chunk| chunk.number).collect();
            table = self.resend(table, &all, Packs::list(self.repository, drop).await?).await?;
            self.summary.has_spares = true;
        }
        for resends in 0..=MAX_RESENDS {
            let mut packs = Packs::list(self.repository, drop).await?;
            let damaged = packs.damaged_chunks(self.repository, &table, self.meter).await?;
            self.has_met_damage |= !damaged.is_empty() || !packs.suspects.is_empty();
            if damaged.is_empty() || Bug::PacksUnchecked.is_enabled() {
                return Ok(table);
            }
            if resends < MAX_RESENDS {
                tracing::warn!("the repository lacks data, or has damaged data; sending it again");
                table = self.resend(table, &damaged, packs).await?;
            }
        }
        Err(self.repository.has_lost("the new packs"))
    }

    /// Replaces the indexes of `chunks`, and those of their blocks that are damaged or lack a spare.
    async fn resend(
        &mut self,
        table: Table,
        chunks: &BTreeSet<u64>,
        packs: Packs,
    ) -> Result<Table> {
        let update =
            Update::of_chunks(&*self.source, &self.summary.snapshot, table, chunks).await?;
        self.meter.progress.begin(Step::Copy, update.bytes());
        self.complete(update, Some(packs)).await
    }

    /// Runs `update`, and returns its table with all chunks that are done. Their packs are durable.
    async fn complete(&mut self, update: Update, packs: Option<Packs>) -> Result<Table> {
        let mut chunks = self.update(update, packs, true).await?.chunks;
        self.writer.flush().await?;
        chunks.retain(|chunk| !self.done.contains_key(&chunk.number));
        chunks.extend(self.done.values().filter(|chunk| chunk.index.is_some()));
        chunks.sort_unstable_by_key(|chunk| chunk.number);
        Ok(Table { chunks, unreadable: self.unreadable.clone(), ..Table::default() })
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
            .map_ok(|opened| stream::iter(opened.split().into_iter().map(Ok::<_, Error>)))
            .try_flatten()
            .map_ok(|batch| task::spawn(&world, Arc::clone(&reader).encode(batch)))
            .try_buffered(MAX_CONCURRENT_BATCHES)
            .boxed();
        let mut unfinished = None;
        while let Some((batch, encoded, unreadable)) = batches.try_next().await? {
            self.unreadable.merge(&unreadable);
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
        let Building { chunk, index } = building;
        let has_spare = self.repository.is_upgraded && self.source.is_metadata(*chunk);
        for (block, encoded) in blocks.iter().zip(encoded) {
            encoded.store(&mut self.writer, (*chunk, *block), index, has_spare).await?;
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
            _ => Some(self.writer.append_index(*number, index, self.repository.is_upgraded).await?),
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
            unreadable: self.unreadable.clone(),
            ..Table::default()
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
        Summary { added_bytes, unreadable_bytes: self.unreadable.bytes, ..self.summary.clone() }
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

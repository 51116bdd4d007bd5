//! Writes a backup to a volume, or only its difference from another backup that the volume holds.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use blockstore::{CHUNK, PAGE};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};

use crate::{
    block_set::BlockSet,
    error::{Error, Result},
    format::{
        BLOCKS_PER_CHUNK, address,
        block::{BLOCK_BYTES, PAGE_BYTES, pages_in},
        chunk_range,
        damage::Damage,
        index::{Entry, Index},
    },
    image::Image,
    meter::{Meter, Step},
    pack_reader::{BATCH_BLOCKS, Lost},
    repository::{Backup, Repository},
    task,
};

const MAX_CONCURRENT_INDEXES: usize = 8;
const MAX_CONCURRENT_BATCHES: usize = 16;
/// Limit on the discards of one batch.
const BATCH_DISCARDS: usize = 16;
/// The progress is saved at the end of a chunk, if this much was written since.
const SAVE_INTERVAL_BYTES: u64 = if cfg!(test) { 1 } else { 256 << 20 };

/// The volume that a restore writes. Calls are concurrent, and their ranges do not overlap. Its
/// errors are [`Error::Volume`].
#[async_trait]
pub trait Target: Send + Sync {
    /// Writes whole pages.
    async fn write(&self, offset: u64, pages: Bytes) -> Result<()>;
    /// Discards whole pages within one chunk.
    async fn discard(&self, offset: u64, length: u64) -> Result<()>;
    /// Records that everything below `offset` is restored.
    async fn save_progress(&self, offset: u64) -> Result<()>;
}

/// What is known of a target before the restore. The default is an empty one.
#[derive(Clone, Debug, Default)]
pub struct TargetState {
    /// The backup that the target equals; `None` if it is zeros.
    pub base: Option<Backup>,
    /// Where the target may differ from that. Ascending and disjoint.
    pub differences: Vec<Range<u64>>,
    /// An interrupted restore of the same backup has finished everything below this offset.
    pub resume_at: u64,
    /// The parts of the backup that are damaged may become zeros.
    pub accepts_loss: bool,
}

/// What a restore has done.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The parts that are zeros because the backup is damaged there.
    pub lost: Damage,
    /// The size of the pages of the backup that were written.
    pub written_bytes: u64,
    /// The size of the discards.
    pub discarded_bytes: u64,
}

/// Turns the indexes into batches.
struct Planner {
    image: Image,
    base: Option<Image>,
    differences: Vec<Range<u64>>,
    accepts_loss: bool,
}

struct Restorer {
    planner: Arc<Planner>,
    target: Arc<dyn Target>,
    meter: Meter,
}

/// Some requests for one chunk.
#[derive(Default)]
struct Batch {
    chunk: u64,
    /// Ascending blocks, each with the mask of its pages to write.
    writes: Vec<(u16, u16)>,
    /// The size of those of the pages that are not zeros.
    written_bytes: u64,
    /// The size of the frames of those blocks.
    fetched_bytes: u64,
    discards: Vec<Range<u64>>,
    /// The pages that could not be read.
    lost: Damage,
    is_last: bool,
}

impl Repository {
    /// Makes `target` equal to `backup`. Takes no lock on the repository.
    ///
    /// # Errors
    /// If the target or the storage fails, or the backup is damaged or removed meanwhile.
    #[world::compile_once]
    pub async fn restore(
        &self,
        backup: &Backup,
        state: TargetState,
        target: Arc<dyn Target>,
        meter: &Meter,
    ) -> Result<Restored> {
        let TargetState { resume_at, accepts_loss, .. } = state;
        if backup.summary.unreadable_bytes > 0 && !accepts_loss {
            let cause = "its volume could not read all of its data";
            return Err(Error::Damaged(format!("backup {} is incomplete: {cause}", backup.id)));
        }
        let planner = Planner::open(self, backup, state).await?;
        let mut chunks = planner.chunks();
        chunks.retain(|chunk| *chunk >= resume_at / CHUNK);
        meter.progress.begin(Step::Copy, planner.total_bytes(&chunks).await?);
        Arc::new(Restorer { planner, target, meter: meter.clone() }).run(chunks).await
    }
}

/// The number of blocks that a restore of `backup` writes to a target in `state`. Reads only indexes.
///
/// # Errors
/// If the storage fails, or a manifest cannot be read.
#[world::compile_once]
pub async fn blocks_to_write(
    repository: &Repository,
    backup: &Backup,
    state: TargetState,
) -> Result<u64> {
    let planner =
        Planner::open(repository, backup, TargetState { accepts_loss: true, ..state }).await?;
    let count = |sum, batch: Batch| std::future::ready(Ok(sum + batch.writes.len() as u64));
    planner.batches(planner.chunks()).try_fold(0, count).await
}

impl Planner {
    async fn open(
        repository: &Repository,
        backup: &Backup,
        state: TargetState,
    ) -> Result<Arc<Self>> {
        let TargetState { base, differences, accepts_loss, .. } = state;
        let image = Image::open(repository, backup).await?;
        let base = match base {
            Some(base) => Some(Image::open(repository, &base).await?),
            None => None,
        };
        Ok(Arc::new(Self { image, base, differences, accepts_loss }))
    }

    /// The chunks that may need a request, in ascending order.
    fn chunks(&self) -> Vec<u64> {
        let (new, old) = (self.image.manifest(), self.base.as_ref().map(Image::manifest));
        let rows = new.table.chunks.iter().chain(old.iter().flat_map(|old| &old.table.chunks));
        let old_index = |chunk: u64| old.as_ref().and_then(|old| old.table.index_of(chunk));
        let mut chunks: Vec<u64> = rows.map(|row| row.number).collect();
        chunks.retain(|chunk| new.table.index_of(*chunk) != old_index(*chunk));
        let touched = |range: &Range<u64>| range.start / CHUNK..range.end.div_ceil(CHUNK);
        chunks.extend(self.differences.iter().flat_map(touched));
        chunks.sort_unstable();
        chunks.dedup();
        chunks
    }

    async fn total_bytes(self: &Arc<Self>, chunks: &[u64]) -> Result<u64> {
        if self.base.is_none() {
            let manifest = self.image.manifest();
            let rows = chunks.iter().filter_map(|chunk| manifest.table.find(*chunk));
            return Ok(rows.map(|row| u64::from(row.pages) * PAGE).sum());
        }
        let (mut batches, mut total) = (self.batches(chunks.to_vec()), 0);
        while let Some(batch) = batches.try_next().await? {
            total += batch.written_bytes;
        }
        Ok(total)
    }

    fn batches(self: &Arc<Self>, chunks: Vec<u64>) -> stream::BoxStream<'static, Result<Batch>> {
        let this = Arc::clone(self);
        stream::iter(chunks)
            .map(move |chunk| {
                task::spawn(&this.image.repository.world, Arc::clone(&this).plan(chunk))
            })
            .buffered(MAX_CONCURRENT_INDEXES)
            .map_ok(|batches| stream::iter(batches.into_iter().map(Ok::<_, Error>)))
            .try_flatten()
            .boxed()
    }

    async fn plan(self: Arc<Self>, chunk: u64) -> Result<Vec<Batch>> {
        let (new, is_lost) = match self.image.index(chunk).await {
            Err(Error::Damaged(_)) if self.accepts_loss => (Arc::default(), true),
            index => (index?, false),
        };
        let mut unknown = BlockSet::of_sorted(chunk, &self.differences);
        let mut old = Arc::default();
        if let Some(base) = &self.base {
            match base.index(chunk).await {
                Ok(index) => old = index,
                Err(Error::Damaged(_) | Error::Removed(_)) => unknown = BlockSet::Full,
                Err(error) => return Err(error),
            }
        }
        let mut batches = plan_chunk(chunk, &old, &new, &unknown);
        if is_lost {
            let mut batch = Batch { chunk, ..Batch::default() };
            batch.lost.add(chunk_range(chunk));
            batches.push(batch);
        }
        if let Some(last) = batches.last_mut() {
            last.is_last = true;
        }
        Ok(batches)
    }
}

impl Restorer {
    async fn run(self: Arc<Self>, chunks: Vec<u64>) -> Result<Restored> {
        let this = Arc::clone(&self);
        let apply = move |batch| {
            task::spawn(&this.planner.image.repository.world, Arc::clone(&this).apply(batch))
        };
        let mut applied =
            self.planner.batches(chunks).map_ok(apply).try_buffered(MAX_CONCURRENT_BATCHES).boxed();
        let (mut restored, mut saved_bytes) = (Restored::default(), 0);
        while let Some(batch) = applied.try_next().await? {
            restored.written_bytes += batch.written_bytes;
            restored.discarded_bytes +=
                batch.discards.iter().map(|it| it.end - it.start).sum::<u64>();
            restored.lost.merge(&batch.lost.ranges);
            self.meter.progress.advance(batch.written_bytes);
            if batch.is_last && restored.written_bytes - saved_bytes >= SAVE_INTERVAL_BYTES {
                self.target.save_progress((batch.chunk + 1).saturating_mul(CHUNK)).await?;
                saved_bytes = restored.written_bytes;
            }
        }
        // The index of the first chunk is lost.
        if restored.lost.ranges.first().is_some_and(|lost| lost.start == 0)
            && let Some(copy) = &self.planner.image.manifest().summary.first_block
        {
            self.target.write(0, copy.to_bytes().into()).await?;
        }
        restored.lost.merge(&self.planner.image.manifest().table.unreadable.ranges);
        Ok(restored)
    }

    async fn apply(self: Arc<Self>, mut batch: Batch) -> Result<Batch> {
        let mut requests = Vec::new();
        for range in &batch.discards {
            requests.push(self.target.discard(range.start, range.end - range.start));
        }
        if !batch.writes.is_empty() {
            self.meter.throttle(&self.planner.image.repository.world, batch.fetched_bytes).await;
            let bytes = self.read(&mut batch).await?;
            for (offset, part) in runs(&batch) {
                // The target may keep a write until its next flush, and counts only its length.
                let pages = match part.len() == bytes.len() {
                    true => bytes.clone(),
                    false => Bytes::copy_from_slice(&bytes[part]),
                };
                requests.push(self.target.write(offset, pages));
            }
        }
        try_join_all(requests).await?;
        Ok(batch)
    }

    /// Reads the blocks of `batch`, and notes which of its pages were replaced by zeros.
    async fn read(&self, batch: &mut Batch) -> Result<Bytes> {
        let blocks: Vec<u16> = batch.writes.iter().map(|(block, _)| *block).collect();
        let read = self.planner.image.read(batch.chunk, &blocks).await?;
        for Lost { block, pages, pack } in read.lost {
            let written = batch.writes.iter().find(|it| it.0 == block).map_or(0, |it| it.1);
            if pages & written != 0 && !self.planner.accepts_loss {
                return Err(self.planner.image.repository.damage(pack));
            }
            batch.lost.add_pages(batch.chunk, block, pages & written);
        }
        Ok(read.bytes)
    }
}

/// The requests that turn `old` into `new`. The content of the `unknown` blocks is replaced whole.
fn plan_chunk(chunk: u64, old: &Index, new: &Index, unknown: &BlockSet) -> Vec<Batch> {
    let (mut batches, mut discards) = (Vec::<Batch>::new(), Vec::<Range<u64>>::new());
    for block in 0..BLOCKS_PER_CHUNK {
        let (old, new) = (old.0.get(&block), new.0.get(&block));
        if old.is_none() && new.is_none() && !unknown.contains(block) {
            continue;
        }
        let wanted = new.map_or(0, Entry::pages);
        let (present, equal) = match unknown.contains(block) {
            true => (u16::MAX, 0),
            false => (old.map_or(0, Entry::pages), equal_pages(old, new)),
        };
        // A block takes its whole size anyway, so one write also covers the zeros between its pages.
        let written = if equal == 0 { span(wanted) } else { wanted & !equal };
        for page in pages_in(present & !wanted & !written) {
            let start = address(chunk, block) + page as u64 * PAGE;
            match discards.last_mut() {
                Some(last) if last.end == start => last.end += PAGE,
                _ => discards.push(start..start + PAGE),
            }
        }
        let Some(entry) = new.filter(|_| written != 0) else { continue };
        if batches.last().is_none_or(|last| last.writes.len() == BATCH_BLOCKS) {
            batches.push(Batch { chunk, ..Batch::default() });
        }
        if let Some(batch) = batches.last_mut() {
            batch.writes.push((block, written));
            batch.written_bytes += u64::from((written & wanted).count_ones()) * PAGE;
            batch.fetched_bytes +=
                entry.frames.iter().map(|it| u64::from(it.location.length)).sum::<u64>();
        }
    }
    let discard =
        |ranges: &[Range<u64>]| Batch { chunk, discards: ranges.to_vec(), ..Batch::default() };
    batches.extend(discards.chunks(BATCH_DISCARDS).map(discard));
    batches
}

/// Adds the pages between the first and the last one of `mask`.
fn span(mask: u16) -> u16 {
    let from_first = u16::MAX.unbounded_shl(mask.trailing_zeros());
    from_first & u16::MAX.unbounded_shr(mask.leading_zeros())
}

/// The pages that are known to be the same in two entries of a block.
fn equal_pages(old: Option<&Entry>, new: Option<&Entry>) -> u16 {
    let (Some(old), Some(new)) = (old, new) else { return 0 };
    if old.fingerprint == new.fingerprint {
        return u16::MAX;
    }
    let pairs = old.frames.iter().flat_map(|one| new.frames.iter().map(move |other| (one, other)));
    let shared = pairs.filter(|(one, other)| one.location == other.location);
    shared.fold(0, |mask, (one, other)| mask | (one.used & other.used))
}

/// The runs of adjacent pages to write: their offsets on the disk, and their places among the blocks.
fn runs(batch: &Batch) -> Vec<(u64, Range<usize>)> {
    let mut runs: Vec<(u64, Range<usize>)> = Vec::new();
    for (slot, (block, pages)) in batch.writes.iter().enumerate() {
        for page in pages_in(*pages) {
            let offset = address(batch.chunk, *block) + page as u64 * PAGE;
            let start = slot * BLOCK_BYTES + page * PAGE_BYTES;
            match runs.last_mut() {
                Some((first, run)) if *first + run.len() as u64 == offset => run.end += PAGE_BYTES,
                _ => runs.push((offset, start..start + PAGE_BYTES)),
            }
        }
    }
    runs
}

//! Decides which blocks a backup reads.
//!
//! A backup updates two tables to its snapshot: first the chunks that an interrupted backup has
//! copied, and then all others from the base. If the snapshot of a table is gone, every stored block
//! is read, and its fingerprint decides whether it is sent.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{BLOCK, CHUNK, changes::ChangedChunk};
use futures_util::TryStreamExt as _;

use super::source::Source;
use crate::{
    block_set::BlockSet,
    error::Result,
    format::manifest::{Chunk, Manifest, SnapshotInfo, Table},
};

/// The work for one chunk.
pub(super) struct Job {
    pub(super) chunk: u64,
    pub(super) read: BlockSet,
    /// The blocks that are zeros now, unless they are in `read`.
    pub(super) cleared: BlockSet,
}

impl Job {
    pub(super) const fn read_all(chunk: u64) -> Self {
        Self { chunk, read: BlockSet::Full, cleared: BlockSet::Empty }
    }

    fn new(change: &ChangedChunk, is_complete: bool) -> Self {
        let blocks = |is_stored: bool| {
            let ranges = change.ranges.iter().filter(|range| range.is_stored == is_stored);
            BlockSet::touched_by(change.number, ranges.map(|range| range.offset..range.end()))
        };
        let cleared = if is_complete { BlockSet::Full } else { blocks(false) };
        Self { chunk: change.number, read: blocks(true), cleared }
    }
}

/// The jobs that bring one table up to date.
#[derive(Default)]
pub(super) struct Update {
    pub(super) table: Table,
    /// The snapshot that the table equals, if it still exists.
    pub(super) snapshot: Option<SnapshotInfo>,
    /// Sorted by chunk.
    pub(super) jobs: Vec<Job>,
}

impl Update {
    /// Reads all that `snapshot` stores in `chunks` again.
    pub(super) async fn of_chunks(
        source: &dyn Source,
        snapshot: &SnapshotInfo,
        table: Table,
        chunks: &BTreeSet<u64>,
    ) -> Result<Self> {
        let jobs = jobs(source, None, snapshot, &table, |chunk| chunks.contains(&chunk)).await?;
        Ok(Self { table, snapshot: None, jobs })
    }

    /// The size of the blocks to read.
    pub(super) fn bytes(&self) -> u64 {
        self.jobs.iter().map(|job| job.read.count() * BLOCK).sum()
    }
}

pub(super) struct Plan {
    /// The chunks that need no work, beyond the unchanged ones of the base.
    pub(super) done: BTreeMap<u64, Chunk>,
    /// Updates the chunks of the checkpoint. Its table may have a partial chunk.
    pub(super) resume: Update,
    pub(super) rest: Update,
    /// The base or the checkpoint has no spares.
    pub(super) lacks_spares: bool,
}

impl Plan {
    pub(super) async fn new(
        source: &dyn Source,
        snapshot: &SnapshotInfo,
        base: Option<Manifest>,
        has_base_snapshot: bool,
        checkpoint: Option<Manifest>,
    ) -> Result<Self> {
        let lacks_spares = base.iter().chain(&checkpoint).any(|it| !it.summary.has_spares);
        let (mut done, mut resume) = (BTreeMap::new(), Update::default());
        if let Some(Manifest { summary, table, .. }) = checkpoint {
            let since = Some(summary.snapshot).filter(|it| source.has_snapshot(it));
            let partial = partial_chunk(&table);
            let is_wanted = |chunk| table.find(chunk).is_some() && Some(chunk) != partial;
            let mut jobs = jobs(source, since.as_ref(), snapshot, &table, is_wanted).await?;
            jobs.extend(partial.map(Job::read_all));
            jobs.sort_by_key(|job| job.chunk);
            let has_job = |chunk| jobs.binary_search_by_key(&chunk, |job| job.chunk).is_ok();
            let unchanged = table.chunks.iter().filter(|it| !has_job(it.number));
            done.extend(unchanged.map(|chunk| (chunk.number, *chunk)));
            resume = Update { table, snapshot: since, jobs };
        }
        let (since, table) = match base {
            Some(base) => (has_base_snapshot.then_some(base.summary.snapshot), base.table),
            None => (None, Table::default()),
        };
        let partial = partial_chunk(&resume.table);
        let is_wanted = |chunk| resume.table.find(chunk).is_none() && Some(chunk) != partial;
        let jobs = jobs(source, since.as_ref(), snapshot, &table, is_wanted).await?;
        Ok(Self { done, resume, rest: Update { table, snapshot: since, jobs }, lacks_spares })
    }
}

fn partial_chunk(table: &Table) -> Option<u64> {
    table.partial.as_ref().map(|(chunk, _)| *chunk)
}

async fn jobs(
    source: &dyn Source,
    since: Option<&SnapshotInfo>,
    snapshot: &SnapshotInfo,
    table: &Table,
    is_wanted: impl Fn(u64) -> bool,
) -> Result<Vec<Job>> {
    let (mut jobs, mut changes) = (Vec::new(), source.changes(since, snapshot).await?);
    while let Some(change) = changes.try_next().await? {
        if is_wanted(change.number) {
            jobs.push(Job::new(&change, since.is_none()));
        }
    }
    jobs.sort_by_key(|job| job.chunk);
    if since.is_none() {
        let is_listed = |chunk| jobs.binary_search_by_key(&chunk, |job| job.chunk).is_ok();
        let numbers = table.chunks.iter().map(|chunk| chunk.number);
        let gone: Vec<u64> = numbers.filter(|it| is_wanted(*it) && !is_listed(*it)).collect();
        let clear = |chunk| Job { chunk, read: BlockSet::Empty, cleared: BlockSet::Full };
        jobs.extend(gone.into_iter().map(clear));
        jobs.sort_by_key(|job| job.chunk);
    } else {
        add_unreadable(&mut jobs, table, is_wanted);
    }
    Ok(jobs)
}

/// Makes `jobs` read again what the volume could not read for `table`. It may have been repaired, or
/// belong to a file that has got its first name.
fn add_unreadable(jobs: &mut Vec<Job>, table: &Table, is_wanted: impl Fn(u64) -> bool) {
    let mut all = table.unreadable.clone();
    all.merge(&table.unused.ranges);
    let ranges = &all.ranges;
    let chunks = ranges.iter().flat_map(|range| range.start / CHUNK..range.end.div_ceil(CHUNK));
    for chunk in chunks.filter(|chunk| is_wanted(*chunk)).collect::<BTreeSet<u64>>() {
        let read = BlockSet::of_sorted(chunk, ranges);
        match jobs.binary_search_by_key(&chunk, |job| job.chunk) {
            Ok(at) => jobs[at].read = jobs[at].read.iter().chain(read.iter()).collect(),
            Err(at) => jobs.insert(at, Job { chunk, read, cleared: BlockSet::Empty }),
        }
    }
}

//! The tasks of a backup that read a chunk's earlier index, and read and compress its blocks.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    encode::{Encoded, encode},
    plan::Job,
    source::{Source, read_blocks, salvage_blocks},
};
use crate::{
    block_set::BlockSet,
    error::Result,
    format::{
        block::Encoder,
        index::{Entry, Index, Location},
        manifest::SnapshotInfo,
    },
    pack_reader::{self, BATCH_BLOCKS},
    packs::Packs,
    repository::Repository,
};

/// What the tasks of one update share.
pub(super) struct Reader {
    pub(super) repository: Repository,
    pub(super) source: Arc<dyn Source>,
    pub(super) snapshot: SnapshotInfo,
    /// The snapshot that the earlier indexes equal.
    pub(super) earlier: Option<SnapshotInfo>,
    /// If set, only the sound parts of the earlier indexes are used, and metadata only with a spare.
    pub(super) packs: Option<Packs>,
}

/// A job with the earlier index of its chunk.
pub(super) struct Opened {
    pub(super) job: Job,
    pub(super) index: Index,
    /// Where `index` is stored, if it is.
    pub(super) location: Option<Location>,
    /// The earlier index could not be read.
    pub(super) is_damaged: bool,
}

/// Some blocks of a job. A job has at least one batch.
pub(super) struct Batch {
    pub(super) opened: Arc<Opened>,
    pub(super) blocks: Vec<u16>,
    pub(super) is_last: bool,
}

impl Opened {
    pub(super) fn split(self) -> Vec<Batch> {
        let blocks: Vec<u16> = self.job.read.iter().collect();
        let (opened, count) = (Arc::new(self), blocks.len().div_ceil(BATCH_BLOCKS).max(1));
        let batch = |number: usize| Batch {
            opened: Arc::clone(&opened),
            blocks: blocks.iter().skip(number * BATCH_BLOCKS).take(BATCH_BLOCKS).copied().collect(),
            is_last: number + 1 == count,
        };
        (0..count).map(batch).collect()
    }
}

impl Reader {
    pub(super) async fn open(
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
        let (Some(mut index), _) = pack_reader::read_index(&self.repository, job.chunk, at).await?
        else {
            let job = if job.cleared == BlockSet::Full { job } else { Job::read_all(job.chunk) };
            return Ok(Opened { job, index: Index::default(), location: None, is_damaged: true });
        };
        let Some(packs) = &self.packs else {
            return Ok(Opened { job, index, location, is_damaged: false });
        };
        // The index equals the snapshot, so only its damaged blocks are read.
        let needs_spare = self.repository.is_upgraded && self.source.is_metadata(job.chunk);
        let lacks_spare =
            |it: &Entry| needs_spare && it.frames.iter().any(|it| !it.location.has_spare);
        let damaged = index.0.extract_if(.., |_, it| !packs.has_sound_block(it) || lacks_spare(it));
        let read = damaged.map(|(block, _)| block).collect();
        let job = Job { chunk: job.chunk, read, cleared: BlockSet::Empty };
        Ok(Opened { job, index, location: None, is_damaged: false })
    }

    /// Also returns the ranges that the volume could not read.
    pub(super) async fn encode(
        self: Arc<Self>,
        batch: Batch,
    ) -> Result<(Batch, Vec<Encoded>, Vec<Range<u64>>)> {
        let (chunk, index) = (batch.opened.job.chunk, &batch.opened.index);
        let (current, unreadable) = match self.repository.is_upgraded {
            true => salvage_blocks(&*self.source, &self.snapshot, chunk, &batch.blocks).await?,
            false => {
                (read_blocks(&*self.source, &self.snapshot, chunk, &batch.blocks).await?, vec![])
            }
        };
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
            (batch, encoded, unreadable)
        };
        Ok(self.repository.world.blocking(work).await)
    }
}

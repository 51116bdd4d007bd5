//! A model of a volume of a few blocks, with its snapshots.

use std::collections::BTreeMap;

use async_trait::async_trait;
use backup::{Backup, Error, Repository, SnapshotInfo, Source};
use blockstore::{
    BLOCK, CHUNK, Offset, PAGE,
    changes::{ChangedChunk, ChangedRange},
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use world::World;

use crate::runtime::rng::Rng;

const CHUNKS: u64 = 3;
const BLOCKS_PER_CHUNK: u64 = 2;
/// Slow reads make a backup write checkpoints.
const MAX_READ_MILLIS: u64 = 240_000;

/// The byte that fills the first page of each block, by the block's offset. Zeros are left out.
type Content = BTreeMap<u64, u8>;

pub(super) struct Volume {
    world: World,
    rng: Mutex<Rng>,
    /// The identity of a snapshot is its position.
    snapshots: Mutex<Vec<Content>>,
}

fn blocks_of(chunk: u64) -> impl Iterator<Item = u64> {
    (0..BLOCKS_PER_CHUNK).map(move |block| chunk * CHUNK + block * BLOCK)
}

fn bytes_of(content: &Content, offset: u64, length: u64) -> Bytes {
    let mut bytes = vec![0; length as usize];
    for (at, byte) in content.range(offset..offset + length) {
        bytes[(at - offset) as usize..][..PAGE as usize].fill(*byte);
    }
    bytes.into()
}

fn position(snapshot: &SnapshotInfo) -> usize {
    snapshot.identity.parse().expect("the volume has named its snapshots")
}

impl Volume {
    pub(super) fn new(world: World, rng: Rng) -> Self {
        Self { world, rng: Mutex::new(rng), snapshots: Mutex::default() }
    }

    pub(super) fn change_and_snapshot(&self, time: i64) -> SnapshotInfo {
        let (mut rng, mut snapshots) = (self.rng.lock(), self.snapshots.lock());
        let mut content = snapshots.last().cloned().unwrap_or_default();
        for offset in (0..CHUNKS).flat_map(blocks_of) {
            match rng.between(0, 10) {
                0 => content.remove(&offset),
                1..6 => content.insert(offset, rng.between(1, 256) as u8),
                _ => None,
            };
        }
        snapshots.push(content);
        let name = (snapshots.len() - 1).to_string();
        SnapshotInfo::new(name.clone(), name, time)
    }

    /// Describes how `backup` differs from its snapshot.
    pub(super) async fn difference(
        &self,
        repository: &Repository,
        backup: &Backup,
    ) -> Result<Option<String>, Error> {
        let (disk, content) =
            (repository.open_disk(backup).await?, self.content(&backup.summary.snapshot));
        for (chunk, length) in (0..CHUNKS).map(|chunk| (chunk, BLOCKS_PER_CHUNK * BLOCK)) {
            match disk.read(Offset(chunk * CHUNK), length).await {
                Ok(bytes) if bytes == bytes_of(&content, chunk * CHUNK, length) => {}
                // The storage has failed, or a prune has removed the backup.
                Err(blockstore::Error::Invalid(cause)) => return Err(Error::Storage(cause.into())),
                read => {
                    let problem = read.err().map_or("other bytes".to_owned(), |it| it.to_string());
                    return Ok(Some(format!("chunk {chunk} of backup {}: {problem}", backup.id)));
                }
            }
        }
        Ok(None)
    }

    fn content(&self, snapshot: &SnapshotInfo) -> Content {
        self.snapshots.lock()[position(snapshot)].clone()
    }
}

#[async_trait]
impl Source for Volume {
    /// Every fourth snapshot is deleted after its backup.
    fn has_snapshot(&self, snapshot: &SnapshotInfo) -> bool {
        position(snapshot) % 4 != 3
    }

    fn is_metadata(&self, chunk: u64) -> bool {
        chunk == 0
    }

    async fn changes(
        &self,
        from: Option<&SnapshotInfo>,
        to: &SnapshotInfo,
    ) -> Result<BoxStream<'static, Result<ChangedChunk, Error>>, Error> {
        let (from, to) = (from.map(|it| self.content(it)).unwrap_or_default(), self.content(to));
        let mut chunks = Vec::new();
        for chunk in 0..CHUNKS {
            let changed = blocks_of(chunk).filter(|at| from.get(at) != to.get(at));
            let ranges: Vec<_> =
                changed.map(|at| ChangedRange::new(at, BLOCK, to.contains_key(&at))).collect();
            if !ranges.is_empty() {
                chunks.push(Ok(ChangedChunk::new(chunk, ranges)));
            }
        }
        Ok(stream::iter(chunks).boxed())
    }

    async fn read(
        &self,
        snapshot: &SnapshotInfo,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, Error> {
        let delay = self.rng.lock().millis(0, MAX_READ_MILLIS);
        self.world.clock.sleep(delay).await;
        Ok(bytes_of(&self.content(snapshot), offset, length))
    }
}

//! The content of one backup.
//!
//! A reader takes no lock, so it needs no right to write. If a prune moves what it is about to read,
//! it finds the manifest's new revision, which describes the same content. It marks damaged packs if
//! it may, so that the next backup does not build on them.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    cache::Cache,
    error::{Error, Result},
    format::{
        BLOCKS_PER_CHUNK,
        block::BLOCK_BYTES,
        index::{Index, Location},
        manifest::Manifest,
        names::PackId,
    },
    pack_reader,
    repository::{Backup, Repository},
};

const INDEX_CACHE_BYTES: usize = 48 << 20;
/// The memory of an entry of an index.
const ENTRY_BYTES: usize = 128;

pub(crate) struct Image {
    pub(crate) repository: Repository,
    manifest: Mutex<Arc<Manifest>>,
    /// Held while a new revision is looked for, so that it is read once.
    reloading: tokio::sync::Mutex<()>,
    indexes: Cache<Location, Arc<Index>>,
    /// Held while a marker is written, so that no read fails before that.
    marked: tokio::sync::Mutex<BTreeSet<PackId>>,
}

impl Image {
    pub(crate) async fn open(repository: &Repository, backup: &Backup) -> Result<Self> {
        Ok(Self {
            repository: repository.clone(),
            manifest: Mutex::new(Arc::new(repository.load(backup.object).await?)),
            reloading: tokio::sync::Mutex::new(()),
            indexes: Cache::new(INDEX_CACHE_BYTES),
            marked: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn manifest(&self) -> Arc<Manifest> {
        Arc::clone(&self.manifest.lock())
    }

    pub(crate) async fn index(&self, chunk: u64) -> Result<Arc<Index>> {
        loop {
            let manifest = self.manifest();
            let result = self.index_in(&manifest, chunk).await;
            if !self.should_retry(&manifest, result.as_ref().err()).await? {
                return result;
            }
        }
    }

    /// Reads blocks of one chunk, and returns them one after another.
    pub(crate) async fn read(&self, chunk: u64, blocks: &[u16]) -> Result<Bytes> {
        loop {
            let manifest = self.manifest();
            let result = self.read_in(&manifest, chunk, blocks).await;
            if !self.should_retry(&manifest, result.as_ref().err()).await? {
                return result;
            }
        }
    }

    async fn index_in(&self, manifest: &Manifest, chunk: u64) -> Result<Arc<Index>> {
        let Some((at, pages)) =
            manifest.table.find(chunk).and_then(|it| Some((it.index?, it.pages)))
        else {
            return Ok(Arc::default());
        };
        let load = async {
            let index = pack_reader::read_index(&self.repository, chunk, at).await?;
            if index.is_none() {
                self.mark(manifest, at.pack).await?;
            }
            index.map(Arc::new).ok_or_else(|| self.repository.damage(at.pack))
        };
        let entries = pages.min(BLOCKS_PER_CHUNK);
        self.indexes.get(at, (usize::from(entries) + 8) * ENTRY_BYTES, load).await
    }

    async fn read_in(&self, manifest: &Manifest, chunk: u64, blocks: &[u16]) -> Result<Bytes> {
        let index = self.index_in(manifest, chunk).await?;
        let entries = blocks.iter().map(|block| (*block, index.0.get(block).cloned())).collect();
        let read = pack_reader::read_blocks(&self.repository, chunk, entries).await?;
        for (_, pack) in &read.damaged {
            self.mark(manifest, *pack).await?;
        }
        match (&read.damaged[..], &manifest.summary.first_block) {
            ([], _) => Ok(read.bytes),
            ([(0, _)], Some(copy)) if chunk == 0 && blocks[0] == 0 => {
                Ok([&copy.to_bytes()[..], &read.bytes[BLOCK_BYTES..]].concat().into())
            }
            ([.., (_, pack)], _) => Err(self.repository.damage(pack)),
        }
    }

    /// Marks `pack` as damaged, unless a prune may have deleted it with the manifest that was `used`.
    async fn mark(&self, used: &Manifest, pack: PackId) -> Result<()> {
        let mut marked = self.marked.lock().await;
        if !marked.contains(&pack)
            && self.repository.find(used.name).await?.is_some_and(|it| it.name == used.name)
        {
            self.repository.mark_damaged([pack].into()).await;
            marked.insert(pack);
        }
        Ok(())
    }

    /// Whether `error` is damage, and a prune has replaced the manifest that was `used`.
    async fn should_retry(&self, used: &Manifest, error: Option<&Error>) -> Result<bool> {
        if !matches!(error, Some(Error::Damaged(_))) {
            return Ok(false);
        }
        let _reloading = self.reloading.lock().await;
        if self.manifest().name != used.name {
            return Ok(true);
        }
        let found = self.repository.find(used.name).await?;
        let found = found.ok_or_else(|| Error::Removed(used.name.id.to_string()))?;
        if found.name == used.name {
            return Ok(false);
        }
        let manifest = self.repository.load(found).await?;
        *self.manifest.lock() = Arc::new(manifest);
        Ok(true)
    }
}

//! The content of one backup.
//!
//! A reader takes no lock, so it needs no right to write. If a prune moves what it is about to read,
//! it finds the manifest's new revision, which describes the same content. It marks damaged packs if
//! it may, so that the next backup does not build on them.

use std::{collections::BTreeSet, sync::Arc};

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
    pack_reader::{self, Blocks, Spares},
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
            if !(matches!(result, Err(Error::Damaged(_))) && self.is_replaced(&manifest).await?) {
                return result;
            }
        }
    }

    /// Reads ascending blocks of one chunk. Of damage, only an unreadable index is an error.
    pub(crate) async fn read(&self, chunk: u64, blocks: &[u16]) -> Result<Blocks> {
        loop {
            let manifest = self.manifest();
            let result = self.read_in(&manifest, chunk, blocks).await;
            let is_damaged = match &result {
                Ok(read) => !read.lost.is_empty(),
                Err(error) => matches!(error, Error::Damaged(_)),
            };
            if !(is_damaged && self.is_replaced(&manifest).await?) {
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
            let (index, faults) = pack_reader::read_index(&self.repository, chunk, at).await?;
            if !faults.is_empty() {
                self.mark(manifest, at.pack).await?;
            }
            index.map(Arc::new).ok_or_else(|| self.repository.damage(at.pack))
        };
        let entries = pages.min(BLOCKS_PER_CHUNK);
        self.indexes.get(at, (usize::from(entries) + 8) * ENTRY_BYTES, load).await
    }

    async fn read_in(&self, manifest: &Manifest, chunk: u64, blocks: &[u16]) -> Result<Blocks> {
        let index = self.index_in(manifest, chunk).await?;
        let entries = blocks.iter().map(|block| (*block, index.0.get(block).cloned())).collect();
        let mut read =
            pack_reader::read_blocks(&self.repository, chunk, entries, Spares::IfNeeded).await?;
        for (_, (pack, _)) in &read.faults {
            self.mark(manifest, *pack).await?;
        }
        if let Some(copy) = &manifest.summary.first_block
            && chunk == 0
            && read.lost.first().is_some_and(|lost| lost.block == 0)
        {
            read.lost.remove(0);
            read.bytes = [&copy.to_bytes()[..], &read.bytes[BLOCK_BYTES..]].concat().into();
        }
        Ok(read)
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

    /// Whether a prune or a repair has replaced the manifest that was `used`.
    async fn is_replaced(&self, used: &Manifest) -> Result<bool> {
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

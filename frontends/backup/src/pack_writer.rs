//! Seals frames into packs, and uploads the packs in the background.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use world::buffer::ALIGNMENT;

use crate::{
    error::Result,
    format::{
        index::{Index, Location},
        key::{Cipher, Content},
        names::{Instance, PackId, random},
    },
    meter::Meter,
    packs::Packs,
    repository::Repository,
    task::{self, Running},
};

/// A pack ends with the frame that makes it reach this size.
const PACK_BYTES: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };
/// More than the largest frame and the alignment.
const PACK_HEADROOM_BYTES: usize = 256 << 10;
const MAX_CONCURRENT_UPLOADS: usize = 4;

/// The frames that share packs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    /// Apart from the pages, the indexes can be read with few requests.
    is_index: bool,
    has_spare: bool,
}

struct OpenPack {
    id: PackId,
    cipher: Cipher,
    buffer: Vec<u8>,
    /// Where the pack begins in `buffer`. That address is aligned for direct I/O.
    start: usize,
}

impl OpenPack {
    fn new(repository: &Repository, mut buffer: Vec<u8>) -> Self {
        let id = PackId(random(repository.world.rng()));
        buffer.clear();
        buffer.reserve(PACK_BYTES + PACK_HEADROOM_BYTES);
        let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        buffer.resize(start, 0);
        Self { id, cipher: repository.key.cipher(id), buffer, start }
    }

    const fn len(&self) -> usize {
        self.buffer.len() - self.start
    }
}

pub(crate) struct PackWriter {
    repository: Repository,
    meter: Meter,
    open: BTreeMap<Class, OpenPack>,
    /// Each returns its buffer.
    uploads: VecDeque<Running<Bytes>>,
    /// The buffers of finished uploads. Fresh memory costs more than the copy that fills it.
    idle_buffers: Vec<Vec<u8>>,
    /// The size of all frames so far, with their spares.
    pub(crate) written_bytes: u64,
    /// The packs whose uploads have begun since the caller last cleared this, each as one frame.
    pub(crate) written_packs: Vec<Location>,
}

impl PackWriter {
    pub(crate) fn new(repository: &Repository, meter: &Meter) -> Self {
        Self {
            repository: repository.clone(),
            meter: meter.clone(),
            open: BTreeMap::new(),
            uploads: VecDeque::new(),
            idle_buffers: Vec::new(),
            written_bytes: 0,
            written_packs: Vec::new(),
        }
    }

    /// Adds a frame. It is durable after [`Self::flush`].
    pub(crate) async fn append(
        &mut self,
        content: Content,
        plain: &[u8],
        has_spare: bool,
    ) -> Result<Location> {
        let class = Class { is_index: matches!(content, Content::Index { .. }), has_spare };
        let repository = &self.repository;
        let pack = self.open.entry(class).or_insert_with(|| {
            OpenPack::new(repository, self.idle_buffers.pop().unwrap_or_default())
        });
        let offset = pack.len();
        pack.cipher.seal_at(offset, content, plain, &mut pack.buffer);
        let (end, length) = (pack.len(), (pack.len() - offset) as u32);
        let location = Location { pack: pack.id, offset: offset as u32, length, has_spare };
        let bytes = u64::from(length) * Instance::all(has_spare).len() as u64;
        self.written_bytes += bytes;
        self.meter.throttle(&repository.world, bytes).await;
        if end >= PACK_BYTES {
            self.upload(class).await?;
        }
        Ok(location)
    }

    pub(crate) async fn append_index(
        &mut self,
        chunk: u64,
        index: &Index,
        has_spare: bool,
    ) -> Result<Location> {
        self.append(Content::Index { chunk }, &index.compress(), has_spare).await
    }

    /// Ends the open packs, and waits until all packs are stored.
    pub(crate) async fn flush(&mut self) -> Result<()> {
        while let Some(class) = self.open.keys().next().copied() {
            self.upload(class).await?;
        }
        self.wait_for_uploads(0).await
    }

    /// Flushes, and checks that the repository has [`Self::written_packs`]. Returns the listing, if
    /// there are any.
    pub(crate) async fn flush_and_list(&mut self) -> Result<Option<Packs>> {
        self.flush().await?;
        if self.written_packs.is_empty() {
            return Ok(None);
        }
        let packs = Packs::list(&self.repository, drop).await?;
        match self.written_packs.iter().find_map(|whole| packs.lacking(*whole).next()) {
            Some((pack, instance)) => Err(self.repository.has_lost(instance.name(pack))),
            None => Ok(Some(packs)),
        }
    }

    /// Waits for the uploads in flight, whatever their outcome.
    pub(crate) async fn settle(&mut self) {
        while self.wait_for_uploads(0).await.is_err() {}
    }

    async fn upload(&mut self, class: Class) -> Result<()> {
        let Some(OpenPack { id, buffer, start, .. }) = self.open.remove(&class) else {
            return Ok(());
        };
        self.wait_for_uploads(MAX_CONCURRENT_UPLOADS - 1).await?;
        let length = (buffer.len() - start) as u32;
        let (store, buffer) = (self.repository.store.clone(), Bytes::from(buffer));
        let has_spare = class.has_spare;
        let upload = async move {
            for instance in Instance::all(has_spare) {
                store.put(&instance.name(id), buffer.slice(start..)).await?;
            }
            Ok(buffer)
        };
        self.uploads.push_back(task::spawn(&self.repository.world, upload));
        self.written_packs.push(Location { pack: id, offset: 0, length, has_spare });
        Ok(())
    }

    async fn wait_for_uploads(&mut self, may_remain: usize) -> Result<()> {
        while self.uploads.len() > may_remain
            && let Some(upload) = self.uploads.pop_front()
        {
            // An attempt that has timed out may still use the buffer.
            self.idle_buffers.extend(upload.await?.try_into_mut().map(Vec::from));
        }
        Ok(())
    }
}

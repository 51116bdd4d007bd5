//! Seals frames into packs, and uploads the packs in the background.

use std::collections::VecDeque;

use crate::{
    error::Result,
    format::{
        index::{Index, Location},
        key::{Cipher, Content},
        names::{PackId, random},
    },
    meter::Meter,
    repository::Repository,
    task::{self, Running},
};

/// A pack ends with the frame that makes it reach this size.
const PACK_BYTES: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };
/// More than the largest frame.
const PACK_HEADROOM_BYTES: usize = 256 << 10;
const MAX_CONCURRENT_UPLOADS: usize = 4;

struct OpenPack {
    id: PackId,
    cipher: Cipher,
    bytes: Vec<u8>,
}

pub(crate) struct PackWriter {
    repository: Repository,
    meter: Meter,
    /// The packs for pages and for indexes. Apart, the indexes can be read with few requests.
    open: [Option<OpenPack>; 2],
    uploads: VecDeque<Running<()>>,
    /// The size of all frames so far.
    pub(crate) written_bytes: u64,
    /// The packs whose uploads have begun since the caller last cleared this.
    pub(crate) written_packs: Vec<PackId>,
}

impl PackWriter {
    pub(crate) fn new(repository: &Repository, meter: &Meter) -> Self {
        Self {
            repository: repository.clone(),
            meter: meter.clone(),
            open: [None, None],
            uploads: VecDeque::new(),
            written_bytes: 0,
            written_packs: Vec::new(),
        }
    }

    /// Adds a frame. It is durable after [`Self::flush`].
    pub(crate) async fn append(&mut self, content: Content, plain: &[u8]) -> Result<Location> {
        let (repository, slot) =
            (&self.repository, usize::from(matches!(content, Content::Index { .. })));
        let pack = self.open[slot].get_or_insert_with(|| {
            let id = PackId(random(repository.world.rng()));
            let bytes = Vec::with_capacity(PACK_BYTES + PACK_HEADROOM_BYTES);
            OpenPack { id, cipher: repository.key.cipher(id), bytes }
        });
        let offset = pack.bytes.len();
        pack.cipher.seal(&mut pack.bytes, content, plain);
        let (end, id) = (pack.bytes.len(), pack.id);
        let location = Location { pack: id, offset: offset as u32, length: (end - offset) as u32 };
        self.written_bytes += u64::from(location.length);
        self.meter.throttle(&repository.world, location.length.into()).await;
        if end >= PACK_BYTES {
            self.upload(slot).await?;
        }
        Ok(location)
    }

    pub(crate) async fn append_index(&mut self, chunk: u64, index: &Index) -> Result<Location> {
        self.append(Content::Index { chunk }, &index.compress()).await
    }

    /// Ends the open packs, and waits until all packs are stored.
    pub(crate) async fn flush(&mut self) -> Result<()> {
        for slot in 0..self.open.len() {
            self.upload(slot).await?;
        }
        self.wait_for_uploads(0).await
    }

    /// Waits for the uploads in flight, whatever their outcome.
    pub(crate) async fn settle(&mut self) {
        while self.wait_for_uploads(0).await.is_err() {}
    }

    async fn upload(&mut self, slot: usize) -> Result<()> {
        let Some(OpenPack { id, bytes, .. }) = self.open[slot].take() else { return Ok(()) };
        self.wait_for_uploads(MAX_CONCURRENT_UPLOADS - 1).await?;
        let store = self.repository.store.clone();
        let upload = async move { store.put(&id.to_string(), bytes.into()).await };
        self.uploads.push_back(task::spawn(&self.repository.world, upload));
        self.written_packs.push(id);
        Ok(())
    }

    async fn wait_for_uploads(&mut self, may_remain: usize) -> Result<()> {
        while self.uploads.len() > may_remain
            && let Some(upload) = self.uploads.pop_front()
        {
            upload.await?;
        }
        Ok(())
    }
}

//! Writes a file that has no name yet. If the gateway dies, the file is freed like any orphan.

use std::{mem::take, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::{Allocate, FileId, Handle};
use futures_util::future::join3;
use world::World;

use crate::{
    checksum::Digests,
    error::Result,
    headers::StoredHeaders,
    node::Node,
    record::{self, ATTRIBUTE, Content, Record},
};

/// The unit in which data is received, hashed, written and read.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;

/// Less data is hashed sooner than it is handed to another thread.
const MIN_OFFLOADED_BYTES: usize = 64 << 10;

/// Data that arrives in chunks of at most [`CHUNK_BYTES`].
#[async_trait]
pub(crate) trait Source: Send {
    /// `None` at the end.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>>;
}

pub(crate) struct NewFile {
    world: World,
    node: Arc<Node>,
    origin: FileId,
    size: u64,
}

impl NewFile {
    /// `unnamed` is an empty file that was created in the directory `origin`.
    pub(crate) fn new(world: &World, unnamed: Handle, origin: FileId) -> Self {
        Self { world: world.clone(), node: Node::new(unnamed), origin, size: 0 }
    }

    /// Fails unless the volume and the file's quota have space for `bytes` now.
    pub(crate) async fn check_space(&self, bytes: u64) -> Result<()> {
        if bytes > 0 {
            let check = Allocate::Reserve { keep_size: true };
            self.node.fs().allocate_as(self.node.ino(), 0, bytes, check, true, &[]).await?;
        }
        Ok(())
    }

    /// Appends all of `source`. Each chunk is hashed and written while the next one arrives.
    pub(crate) async fn append(
        &mut self,
        source: &mut dyn Source,
        digests: &mut Digests,
    ) -> Result<()> {
        let mut next = source.next_chunk().await?;
        while let Some(chunk) = next {
            let length = chunk.len() as u64;
            let hashing = hash(&self.world, take(digests), chunk.clone());
            let fs = self.node.fs();
            let writing = fs.write(self.node.ino(), self.size, chunk);
            let (hashed, written, received) = join3(hashing, writing, source.next_chunk()).await;
            *digests = hashed;
            written?;
            next = received?;
            self.size += length;
        }
        Ok(())
    }

    /// Stores the record, and writes the data back, so that a full disk shows before the file has a
    /// name.
    pub(crate) async fn finish(self, headers: StoredHeaders, content: Content) -> Result<Finished> {
        let attributes = self.node.current_attributes().await?;
        let record = Record::new(&attributes, headers, content);
        self.node.put_xattr(ATTRIBUTE, Some(&record::encode(&record))).await?;
        self.node.fs.write_back(self.node.ino()).await?;
        Ok(Finished {
            node: self.node,
            origin: self.origin,
            mtime: attributes.mtime,
            content: record.content,
        })
    }
}

/// A file that is ready to get its name.
pub(crate) struct Finished {
    pub(crate) node: Arc<Node>,
    /// The directory from which the file has inherited its permissions.
    pub(crate) origin: FileId,
    pub(crate) mtime: world::Wall,
    pub(crate) content: Content,
}

async fn hash(world: &World, mut digests: Digests, chunk: Bytes) -> Digests {
    let is_small = chunk.len() < MIN_OFFLOADED_BYTES;
    let work = move || {
        digests.update(&chunk);
        digests
    };
    if is_small { work() } else { world.blocking(work).await }
}

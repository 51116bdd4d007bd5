//! The storage interface of a block server. Changes are applied in memory in chain order, and a
//! commit makes them durable. [`crate::engine::Engine`] implements the interface on disk.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{
    disk::Space,
    ids::{BlockId, BlockVersion, Volume},
    protocol::message::{BlockContent, Change},
};

pub(crate) mod changes;
pub(crate) mod chunks;
pub(crate) mod copy_on_write;
pub(crate) mod digest;
pub(crate) mod epochs;
pub(crate) mod garbage;
pub(crate) mod gather;
pub(crate) mod lookups;
pub(crate) mod overlay;
mod pages;
pub(crate) mod space;

pub use crate::ids::hashes::{DigestLevel, HashRange};

/// An empty file in a server's directory. It exists from the loss of files or commits until a scrub has
/// checked every block.
pub(crate) const SCRUB_REQUIRED: &str = "scrub.required";

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReadResult {
    /// CRC32C of the part in each page; empty if `body` is.
    pub sums: Vec<u32>,
    /// The bytes; empty if all of them are zeros.
    pub body: Bytes,
}

/// Which pages from the disk a read compares with their checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verify {
    /// All of them.
    AllPages,
    /// Only pages that get a new checksum, because they are read in part or partly overwritten. The
    /// others are returned with their stored checksums, for the client to verify.
    ChangedPages,
}

/// The resource usage of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The disk's capacity, and the space available for new blocks.
    pub space: Space,
    /// Blocks that have a slot.
    pub slots: u64,
    /// Bytes applied and not yet committed.
    pub dirty: u64,
}

/// An error of a [`Store`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The bytes on disk fail their checksum.
    #[error("damaged data at byte {offset} of the volume")]
    Damaged {
        /// The byte offset in the volume.
        offset: u64,
    },
    /// The store was closed, or its disk failed. The store does not retry; the other members of its
    /// chains have the uncommitted data.
    #[error("the store has stopped: {0}")]
    Stopped(String),
    /// The data directory cannot be used. The text gives the remedy.
    #[error("{0}")]
    Unusable(String),
}

/// A commit in progress.
pub type CommitFuture = BoxFuture<'static, Result<(), StoreError>>;

/// A read whose attempts may share their work.
pub trait PendingRead: Send {
    /// As [`Store::try_read_with`].
    fn attempt(&mut self) -> Option<ReadResult>;
    /// As [`Store::poll_read`].
    fn poll(&mut self) -> Option<ReadResult>;
    /// As [`Store::read_with`].
    fn wait(&mut self) -> Result<ReadResult, StoreError>;
}

/// A read whose attempts share nothing.
struct RepeatedRead<S: ?Sized> {
    store: Arc<S>,
    volume: Volume,
    offset: u64,
    length: u32,
    verify: Verify,
}

impl<S: Store + ?Sized> PendingRead for RepeatedRead<S> {
    fn attempt(&mut self) -> Option<ReadResult> {
        self.store.try_read_with(self.volume, self.offset, self.length, self.verify)
    }

    fn poll(&mut self) -> Option<ReadResult> {
        self.store.poll_read(self.volume, self.offset, self.length, self.verify)
    }

    fn wait(&mut self) -> Result<ReadResult, StoreError> {
        self.store.read_with(self.volume, self.offset, self.length, self.verify)
    }
}

/// A store of blocks.
pub trait Store: Send + Sync {
    /// Applies a change in memory, without waiting for the disk. Calls must be in chain order. A
    /// discard affects only the chunks of `group`.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn apply(
        &self,
        group: HashRange,
        change: &Change,
        version: BlockVersion,
    ) -> Result<(), StoreError>;

    /// Reads without disk I/O; returns `None` if that is not possible.
    fn try_read(&self, volume: Volume, offset: u64, length: u32) -> Option<ReadResult>;

    /// Reads; may block on the disk.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] or [`StoreError::Stopped`].
    fn read(&self, volume: Volume, offset: u64, length: u32) -> Result<ReadResult, StoreError>;

    /// As [`Store::try_read`], which verifies all pages.
    fn try_read_with(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        _verify: Verify,
    ) -> Option<ReadResult> {
        self.try_read(volume, offset, length)
    }

    /// As [`Store::try_read_with`], after an attempt that has started the disk read. May busy-wait
    /// for the device for some tens of microseconds.
    fn poll_read(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        verify: Verify,
    ) -> Option<ReadResult> {
        self.try_read_with(volume, offset, length, verify)
    }

    /// As [`Store::read`], which verifies all pages.
    ///
    /// # Errors
    /// As for [`Store::read`].
    fn read_with(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        _verify: Verify,
    ) -> Result<ReadResult, StoreError> {
        self.read(volume, offset, length)
    }

    /// Begins a read that may take several attempts.
    fn begin_read(
        self: Arc<Self>,
        volume: Volume,
        offset: u64,
        length: u32,
        verify: Verify,
    ) -> Box<dyn PendingRead>
    where
        Self: 'static,
    {
        Box::new(RepeatedRead { store: self, volume, offset, length, verify })
    }

    /// Makes all changes applied to `scope` before the call durable.
    fn commit(&self, scope: Vec<HashRange>) -> CommitFuture;

    /// Completes when there is memory for more changes (backpressure).
    fn room(&self) -> BoxFuture<'static, ()>;

    /// Lists at most `limit` blocks of `group` after `after`, in order and with their versions, and
    /// returns whether more follow. May block.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn list(
        &self,
        group: HashRange,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError>;

    /// The first hash and the digest of each node of `level` that has blocks, sorted by hash. `range`
    /// consists of whole nodes. Two stores have the same digest if they list the same blocks and
    /// versions for the node. May block.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn digests(&self, range: HashRange, level: DigestLevel) -> Result<Vec<(u64, u64)>, StoreError> {
        let digests = digest::by_listing(level, |after, limit| self.list(range, after, limit))?;
        Ok(digests.into_iter().collect())
    }

    /// The store's record of its chunks, if it keeps one.
    fn chunk_index(&self) -> Option<&dyn chunks::ChunkIndex> {
        None
    }

    /// How many bytes of large changes one commit should have.
    fn batch_bytes(&self) -> u64 {
        1 << 20
    }

    /// The time that a sound hard disk would have needed for all reads and writes so far.
    fn disk_work(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Notes that a program waits for a sync of a journal replica on this disk.
    fn note_journal_sync(&self) {}

    /// The directory for replicas of clients' journals. Without one, the server stores none.
    fn journal_directory(&self) -> Option<std::path::PathBuf> {
        None
    }

    /// The version of a block, or zero if the block does not exist. May block for one index lookup.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn version(&self, block: BlockId) -> Result<BlockVersion, StoreError>;

    /// Reads a whole block. A missing block has version zero and no pages. Pages that fail their
    /// checksum are [`BlockContent::lost`]. May block.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the block's index entry is damaged, or [`StoreError::Stopped`].
    fn fetch(&self, block: BlockId) -> Result<BlockContent, StoreError>;

    /// Whether a block has any page. May block.
    ///
    /// # Errors
    /// As for [`Store::fetch`].
    fn has_pages(&self, block: BlockId) -> Result<bool, StoreError> {
        self.fetch(block).map(|content| content.pages | content.lost != 0)
    }

    /// Drops the blocks from the host's page cache, so that the next read reaches the disk. May
    /// block.
    fn uncache(&self, _blocks: &[BlockId]) {}

    /// Replaces a block in memory. `content` must pass [`BlockContent::check`]. Content without
    /// pages deletes the block, except that with a version it is kept as a whiteout in the epochs
    /// after a snapshot.
    ///
    /// # Errors
    /// [`StoreError::Stopped`].
    fn install(&self, block: BlockId, content: &BlockContent) -> Result<(), StoreError>;

    /// The current resource usage.
    fn usage(&self) -> Usage;

    /// The space that clients may use if `reserve` bytes of the disk stay free. Servers that share
    /// a disk keep one reserve together and each offer an equal part of the rest.
    fn offer(&self, reserve: u64) -> Space {
        let Space { total, free } = self.usage().space;
        Space { total: total.saturating_sub(reserve), free: free.saturating_sub(reserve) }
    }

    /// Keeps up to `bytes` of the reserve allocated, for a later start on a full disk. Blocks.
    fn hold_back(&self, _bytes: u64) {}

    /// Whether the last stop was clean: closed with everything committed.
    fn was_clean(&self) -> bool;

    /// The random number of the data directory.
    fn directory(&self) -> u128;

    /// Commits everything and closes; marks the stop as clean if `clean`. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Stopped`]; the stop is then not clean.
    fn close(&self, clean: bool) -> Result<(), StoreError>;

    /// Syncs a small write, and checks that the store's files still exist. A fault sets
    /// [`Store::failure`]. Blocks.
    fn probe(&self) {}

    /// The reason why the store stopped, if it failed.
    fn failure(&self) -> Option<String>;

    /// The bytes last given to [`Store::set_map_stamp`], if any. May block.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if the record cannot be read.
    fn map_stamp(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(None)
    }

    /// Durably and atomically replaces the record of the volume map that the data belongs to.
    /// Blocks.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if the record cannot be written; the store keeps running.
    fn set_map_stamp(&self, _stamp: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }
}

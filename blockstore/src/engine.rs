//! The storage engine of a block server.
//!
//! - Extent files store blocks in 64 KiB *slots*.
//! - The index (RocksDB) has one row per block, with its slot and sixteen page checksums, a tree of
//!   digests, rows for each chunk and epoch, and the allocation bitmaps.
//! - The journal holds small changes until a *checkpoint* writes them to their slots.
//!
//! Changes stay in memory until a commit. A *light* commit appends to the journal; a *heavy* commit
//! runs a checkpoint. Live data is overwritten in place only with journaled pages. Files and index
//! are behind traits, so that tests can simulate power loss.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use metrics::{Histogram, Snapshot, catalog};
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use world::{Time, World, disk::Sharers, watch};

use crate::{
    bug::Bug,
    disk::Space,
    ids::{BlockId, BlockVersion, Volume},
    protocol::message::{BlockContent, Change},
    store::{
        CommitFuture, DigestLevel, HashRange, PendingRead, ReadResult, Store, StoreError, Usage,
        Verify,
        chunks::ChunkIndex,
        overlay::{Key, Layer},
    },
};

pub(crate) mod ballast;
mod checkpoint;
pub(crate) mod chunk_rows;
mod commit;
pub(crate) mod config;
mod digests;
mod dir;
mod discards;
mod files;
pub(crate) mod foreign;
pub(crate) mod halves;
mod handles;
mod index;
pub(crate) mod journal;
mod marks;
mod open;
mod pace;
mod probe;
mod queue;
mod read;
mod reclaim;
#[cfg(feature = "engine")]
mod rocks;
pub(crate) mod rows;
mod slots;
pub(crate) mod space;
#[cfg(feature = "engine")]
#[cfg(test)]
mod tests;

use ballast::Ballast;
pub use config::EngineConfig;
pub(crate) use dir::Contents;
pub use dir::DiskLabel;
use files::{Files, ReadMode};
pub use index::{Batch, Index, Rows};
use marks::Marks;
use queue::{CommitRequest, Queue, Waiter};
use read::Read;
use slots::Slots;

/// How long checkpoints yield after one has met a sync of a journal replica.
const CONTENTION_PERIOD: Duration = Duration::from_secs(1);

/// How long dropping an engine waits for other threads to release it, in milliseconds.
const DROP_WAIT_MS: u32 = 2000;

/// The storage engine. Dropping the engine stops it without a commit, like a crash.
pub struct Engine {
    core: Arc<EngineCore>,
    /// The committer, in [`CommitterMode::Stepped`].
    stepped: Option<Arc<Mutex<commit::Committer>>>,
}

/// How the committer is run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitterMode {
    /// On a dedicated thread.
    Thread,
    /// On demand, as blocking work, because a simulated world has no threads. No idle work is done.
    Stepped,
}

/// The engine's mutable state, including the layers of changes over the index.
struct State {
    /// Changes that no commit has taken yet.
    current: Layer,
    /// Changes that the committer is writing to the journal.
    committing: Arc<Layer>,
    /// Changes that are durable only in the journal.
    journaled: Arc<Layer>,
    /// Changes in the running checkpoint: journaled ones, and heavy changes over them.
    checkpointing: Arc<Layer>,
    /// Set while a checkpoint runs; describes its heavy changes, which may be empty.
    checkpoint: Option<HeavyChanges>,
    /// Incremented before slots are overwritten or reused, so that readers detect the change and
    /// retry.
    slot_epoch: u64,
    /// The number of completed commits.
    commits: u64,
    /// Why the engine stopped, if it did.
    stopped: Option<String>,
    /// The engine stopped because of a disk failure.
    failed: bool,
    /// The numbers of taken and spare slots. A copy, because the allocator is locked during I/O.
    slots: (u64, u64),
}

impl State {
    fn check_running(&self) -> Result<(), StoreError> {
        self.stopped.clone().map_or(Ok(()), |reason| Err(StoreError::Stopped(reason)))
    }

    /// The layers over the index, oldest first.
    fn layers(&self) -> [&Layer; 4] {
        [&self.checkpointing, &self.journaled, &self.committing, &self.current]
    }

    /// Whether changes are committed without a request. Large writes gain nothing from waiting, so
    /// they start early and the disk works while the next ones arrive.
    fn needs_background_commit(&self, core: &EngineCore) -> bool {
        let Layer { bytes, blocks, .. } = &self.current;
        let is_bulk = *bytes > blocks.len() as u64 * (crate::disk::BLOCK / 2);
        *bytes > if is_bulk { core.batch_bytes() } else { core.config.dirty_limit }
    }

    /// Bytes that are not durable yet.
    fn dirty(&self) -> u64 {
        self.current.bytes
            + self.committing.bytes
            + self.checkpoint.as_ref().map_or(0, |heavy| heavy.bytes)
    }
}

/// The changes that become durable only when the running checkpoint ends.
struct HeavyChanges {
    scope: Vec<HashRange>,
    bytes: u64,
}

impl HeavyChanges {
    fn overlaps(&self, scope: &[HashRange]) -> bool {
        !Bug::JournalOvertakes.is_enabled()
            && scope.iter().any(|asked| self.scope.iter().any(|own| own.overlaps(*asked)))
    }
}

/// The state shared by readers, the committer, the checkpointer and the reclaimer.
struct EngineCore {
    world: World,
    config: EngineConfig,
    index: Arc<dyn Index>,
    chunk_rows: chunk_rows::ChunkRows,
    files: Files,
    /// See [`config::EngineOptions::metadata`].
    metadata: &'static [std::ops::Range<u64>],
    marks: Marks,
    ballast: Ballast,
    /// Locked before `gate` and `state`.
    slots: Mutex<Slots>,
    /// The block servers of this cluster on the same file system, where that can be detected.
    sharers: Option<Box<dyn Sharers>>,
    fast_sharers: Option<Box<dyn Sharers>>,
    /// Held shared while slots are read, and exclusively before they are overwritten or reused.
    gate: RwLock<()>,
    state: Mutex<State>,
    queue: Queue,
    /// Publishes the dirty bytes to throttled writers. Updated while `state` is locked.
    dirty: watch::Sender<u64>,
    /// The time to write and sync each journal record.
    journal_syncs: Histogram,
    /// Until then, checkpoints sync in small steps, because small syncs wait for the same device.
    contended_until: Mutex<Time>,
    pace: pace::Pace,
    /// The time to sync the extent files at each checkpoint.
    extent_syncs: Histogram,
    /// Declared last, so that the directory is unlocked only after the index is closed.
    dir: dir::Dir,
}

impl Engine {
    /// Adds the engine's metrics.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        into.set_histogram(&catalog::DISK_SYNC_DURATION, "journal", &self.core.journal_syncs);
        into.set_histogram(&catalog::DISK_SYNC_DURATION, "extents", &self.core.extent_syncs);
        if let Some((half, space)) = self.fast_half().zip(self.core.fast_space()) {
            into.set_labeled(&catalog::FAST_DISK_SIZE, &half.to_string_lossy(), space.total);
            into.set_labeled(&catalog::FAST_DISK_FREE, &half.to_string_lossy(), space.free);
        }
        if let Some(half) = &self.core.dir.outdated_half {
            into.set_labeled(&catalog::DISK_OUTDATED, &half.to_string_lossy(), 1);
        }
    }

    /// Where the index and the journals are, if not in the data directory.
    #[must_use]
    pub fn fast_half(&self) -> Option<&Path> {
        self.core.dir.fast_half()
    }

    /// Schedules a step of a committer that has no thread.
    fn step(&self) {
        if let Some(committer) = self.stepped.clone() {
            self.core.world.tasks.blocking(Box::new(move || commit::Committer::step(committer)));
        }
    }

    fn change(&self, change: impl FnOnce(&mut Layer)) -> Result<(), StoreError> {
        if self.core.change(change)? {
            self.core.queue.kick();
            self.step();
        }
        Ok(())
    }

    /// The number of completed non-empty commits.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.core.state.lock().commits
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let core = &self.core;
        core.state.lock().stopped.get_or_insert_with(|| "the engine was dropped".to_owned());
        // Waiters hold references, which would keep the engine open and its directory locked.
        core.queue.abort();
        if self.stepped.is_some() {
            return;
        }
        // Wait for the committer and readers, so that this thread closes the index. RocksDB aborts
        // if the process exits while another thread closes it.
        for _ in 0..DROP_WAIT_MS {
            if Arc::strong_count(core) == 1 {
                break;
            }
            core.queue.pause(Duration::from_millis(1));
        }
    }
}

/// Converts a disk error into the error that stops the engine.
fn disk_error(error: &std::io::Error) -> StoreError {
    StoreError::Stopped(format!("the disk failed: {error}"))
}

impl EngineCore {
    fn stopped(&self) -> StoreError {
        let state = self.state.lock();
        StoreError::Stopped(
            state.stopped.clone().unwrap_or_else(|| "the engine was closed".to_owned()),
        )
    }

    fn batch_bytes(&self) -> u64 {
        self.pace.batch_bytes().clamp(self.config.dirty_limit / 8, self.config.dirty_limit / 2)
    }

    /// Changes the current layer. Returns whether a background commit is due.
    fn change(&self, change: impl FnOnce(&mut Layer)) -> Result<bool, StoreError> {
        let mut state = self.state.lock();
        state.check_running()?;
        change(&mut state.current);
        self.publish_dirty(&state);
        // The end of a checkpoint wakes the committer anyway.
        Ok(state.needs_background_commit(self) && state.checkpoint.is_none())
    }

    /// Requires the state lock: a stale value published last would block writers.
    fn publish_dirty(&self, state: &State) {
        self.dirty.send_replace(if state.failed { 0 } else { state.dirty() });
    }

    /// Completes the waiters of a commit. A failure stops the engine, because the disk's content is
    /// then unknown.
    fn complete(&self, waiters: impl IntoIterator<Item = Waiter>, done: &Result<(), StoreError>) {
        if let Err(error) = done {
            self.fail(error);
        }
        for waiter in waiters {
            // The waiter may have been cancelled.
            let _ = waiter.send(done.clone());
        }
    }

    fn fail(&self, error: &StoreError) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.failed, true) {
            tracing::error!(%error, "storage engine failed and is stopping");
            state.stopped = Some(error.to_string());
            self.publish_dirty(&state);
            drop(state);
            self.queue.abort();
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Store for Engine {
    fn apply(
        &self,
        group: HashRange,
        change: &Change,
        version: BlockVersion,
    ) -> Result<(), StoreError> {
        self.change(|layer| layer.apply(group, change, version))
    }

    fn try_read(&self, volume: Volume, offset: u64, length: u32) -> Option<ReadResult> {
        self.try_read_with(volume, offset, length, Verify::AllPages)
    }

    fn read(&self, volume: Volume, offset: u64, length: u32) -> Result<ReadResult, StoreError> {
        self.read_with(volume, offset, length, Verify::AllPages)
    }

    fn try_read_with(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        verify: Verify,
    ) -> Option<ReadResult> {
        Read::new(volume, offset, length, verify).attempt(&self.core, ReadMode::Memory)
    }

    fn poll_read(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        verify: Verify,
    ) -> Option<ReadResult> {
        Read::new(volume, offset, length, verify).attempt(&self.core, ReadMode::Polling)
    }

    fn read_with(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        verify: Verify,
    ) -> Result<ReadResult, StoreError> {
        Read::new(volume, offset, length, verify).wait(&self.core)
    }

    fn begin_read(
        self: Arc<Self>,
        volume: Volume,
        offset: u64,
        length: u32,
        verify: Verify,
    ) -> Box<dyn PendingRead> {
        Box::new((self, Read::new(volume, offset, length, verify)))
    }

    fn commit(&self, scope: Vec<HashRange>) -> CommitFuture {
        let (sender, receiver) = oneshot::channel();
        let core = Arc::clone(&self.core);
        core.queue.request(CommitRequest { scope, waiter: sender });
        self.step();
        async move { receiver.await.unwrap_or_else(|_| Err(core.stopped())) }.boxed()
    }

    fn room(&self) -> BoxFuture<'static, ()> {
        let limit = self.core.config.max_dirty();
        if *self.core.dirty.borrow() <= limit {
            return futures_util::future::ready(()).boxed();
        }
        let mut dirty = self.core.dirty.subscribe();
        async move {
            // An error means that the engine is gone, which the next call reports.
            drop(dirty.wait_for(|dirty| *dirty <= limit).await);
        }
        .boxed()
    }

    fn list(
        &self,
        group: HashRange,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError> {
        self.core.list(group, after, limit)
    }

    fn digests(&self, range: HashRange, level: DigestLevel) -> Result<Vec<(u64, u64)>, StoreError> {
        self.core.digests(range, level)
    }

    fn chunk_index(&self) -> Option<&dyn ChunkIndex> {
        Some(&*self.core)
    }

    fn batch_bytes(&self) -> u64 {
        self.core.batch_bytes()
    }

    fn disk_work(&self) -> Duration {
        self.core.files.work()
    }

    fn note_journal_sync(&self) {
        if self.fast_half().is_none() && self.core.state.lock().checkpoint.is_some() {
            *self.core.contended_until.lock() = self.core.world.clock.now() + CONTENTION_PERIOD;
        }
    }

    fn journal_directory(&self) -> Option<PathBuf> {
        Some(self.core.dir.index_dir().join("journals"))
    }

    fn version(&self, block: BlockId) -> Result<BlockVersion, StoreError> {
        self.core.version(Key::of(block))
    }

    fn fetch(&self, block: BlockId) -> Result<BlockContent, StoreError> {
        self.core.fetch(block)
    }

    fn has_pages(&self, block: BlockId) -> Result<bool, StoreError> {
        self.core.has_pages(block)
    }

    fn uncache(&self, blocks: &[BlockId]) {
        // Errors are ignored, because the next read reports them.
        let slot = |block: &BlockId| index::entry(&*self.core.index, Key::of(*block)).ok()?;
        let stored = blocks.iter().filter_map(slot).filter(|entry| entry.valid != 0);
        let slots: Vec<_> = stored.map(|entry| entry.slot).collect();
        let _ = self.core.files.uncache(&slots);
    }

    fn install(&self, block: BlockId, content: &BlockContent) -> Result<(), StoreError> {
        self.change(|layer| layer.install(Key::of(block), content))
    }

    fn usage(&self) -> Usage {
        self.core.usage()
    }

    fn offer(&self, reserve: u64) -> Space {
        self.core.offer(reserve)
    }

    fn hold_back(&self, bytes: u64) {
        self.core.ballast.set_wanted(bytes);
        self.core.adjust_ballast();
    }

    fn was_clean(&self) -> bool {
        self.core.dir.was_clean
    }

    fn map_stamp(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.core.dir.map_stamp(&self.core.world)
    }

    fn set_map_stamp(&self, stamp: &[u8]) -> Result<(), StoreError> {
        self.core.dir.set_map_stamp(&self.core.world, stamp)
    }

    fn directory(&self) -> u128 {
        self.core.dir.directory
    }

    fn close(&self, clean: bool) -> Result<(), StoreError> {
        let (sender, receiver) = oneshot::channel();
        self.core.queue.close(clean, sender);
        if let Some(committer) = self.stepped.clone() {
            // Step inline, because no other thread runs while this call waits.
            commit::Committer::step(committer);
        }
        receiver.blocking_recv().unwrap_or_else(|_| Err(self.core.stopped()))
    }

    fn probe(&self) {
        if let Err(error) = self.core.dir.probe(&self.core.world, &*self.core.index) {
            return self.core.fail(&error);
        }
        self.core.adjust_ballast();
    }

    fn failure(&self) -> Option<String> {
        let state = self.core.state.lock();
        if state.failed { state.stopped.clone() } else { None }
    }
}

//! The storage engine of a block server: an index (RocksDB) keeps one row per 64 KiB block, with
//! sixteen page checksums, and the allocation bitmaps; extent files keep the blocks, and a journal small
//! changes until they are there. Changes wait in memory until a commit; one committer brings them to the disk, and
//! writes over live data only what the journal has. Files and index are reached through traits, so that a disk that loses power can stand
//! in. Chains, leases and clients are not known here.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{oneshot, watch};
use world::{World, disk::Sharers};

use crate::{
    bug::{self, Bug},
    disk::Space,
    ids::{BlockId, BlockVersion, ServerId, Volume},
    protocol::message::{BlockContent, Change},
    store::{
        CommitFuture, HashRange, ReadResult, Store, StoreError, Usage,
        overlay::{Key, Layer},
    },
};

mod checkpoint;
mod commit;
mod dir;
mod files;
mod handles;
mod index;
mod journal;
mod probe;
mod queue;
mod read;
mod reclaim;
#[cfg(feature = "engine")]
mod rocks;
mod rows;
mod slots;
mod space;
#[cfg(feature = "engine")]
#[cfg(test)]
mod tests;

use checkpoint::Settler;
use files::Files;
pub use index::{Batch, Index, Rows};
use journal::Journal;
use queue::{Ask, Queue, Waiter};
use slots::Slots;

#[doc(hidden)]
pub use crate::compat::engine::*;

/// What an engine needs to know.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The data directory.
    pub dir: PathBuf,
    /// The cluster that it belongs to.
    pub cluster: u128,
    /// The server that it belongs to.
    pub server: ServerId,
    /// What it reads; it writes the newest.
    pub versions: wire::Versions,
    /// Bytes of uncommitted changes from which on commits start by themselves; at three times as
    /// many, writers wait.
    pub dirty_limit: u64,
    /// Pages kept in the journal from which on idle time is used to bring them to their slots.
    pub noted: u64,
    /// Bytes up to which a commit goes to the journal however they are spread over blocks: to write them twice costs less than
    /// the second sync that slots and index need.
    pub light: u64,
}

impl EngineConfig {
    /// With the usual limits.
    #[must_use]
    pub fn new(dir: PathBuf, cluster: u128, server: ServerId) -> Self {
        let versions = wire::VERSIONS;
        Self {
            dir,
            cluster,
            server,
            versions,
            dirty_limit: 32 << 20,
            noted: 1024,
            light: 256 << 10,
        }
    }
}

/// How long a drop waits for others to let the engine go, in milliseconds.
const LINGER: u32 = 2000;

/// The storage engine. Dropping it stops it without a commit, as a crash would.
pub struct Engine {
    inner: Arc<Inner>,
    /// The committer, where it has no thread of its own.
    stepped: Option<Arc<Mutex<commit::Committer>>>,
}

/// Who runs the committer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitterMode {
    /// A thread of its own.
    Thread,
    /// Blocking work of the world, when there is something to do: a simulated world has no threads.
    /// There is then no idle work.
    Stepped,
}

struct State {
    current: Layer,
    committing: Arc<Layer>,
    /// What is durable in the journal alone.
    noted: Arc<Layer>,
    /// What is coming to slots: what was noted before, and heavy changes over it.
    settling: Arc<Layer>,
    /// Those heavy changes, perhaps none, while their round is under way.
    round: Option<Heavy>,
    /// Rises before slots are written over and before they are given again.
    turns: u64,
    /// Commits that were completed.
    commits: u64,
    /// Why nothing is taken any more.
    stopped: Option<String>,
    /// Whether it stopped for a failure of the disk.
    failed: bool,
    /// Slots that are taken, and spare slots. A copy, because the allocator is locked during I/O.
    slots: (u64, u64),
}

impl State {
    /// All that lies over the index, the oldest first.
    fn layers(&self) -> [&Layer; 4] {
        [&self.settling, &self.noted, &self.committing, &self.current]
    }

    /// Bytes that are not durable.
    fn dirty(&self) -> u64 {
        self.current.bytes
            + self.committing.bytes
            + self.round.as_ref().map_or(0, |heavy| heavy.bytes)
    }
}

/// What is not durable until a round has ended.
struct Heavy {
    scope: Vec<HashRange>,
    bytes: u64,
}

impl Heavy {
    fn overlaps(&self, scope: &[HashRange]) -> bool {
        !bug::is_enabled(Bug::JournalOvertakes)
            && scope.iter().any(|asked| self.scope.iter().any(|own| own.overlaps(*asked)))
    }
}

struct Inner {
    world: World,
    config: EngineConfig,
    index: Arc<dyn Index>,
    files: Files,
    /// Locked before `gate` and `state`.
    slots: Mutex<Slots>,
    /// The block servers of this cluster on the same file system, where that can be detected.
    sharers: Option<Box<dyn Sharers>>,
    /// Read-locked by who looks at slots; the committer passes through it before slots are reused.
    gate: RwLock<()>,
    state: Mutex<State>,
    queue: Queue,
    /// Bytes that are dirty, for those who wait for room. Sent while `state` is locked.
    dirty: watch::Sender<u64>,
    /// Last, because fields are dropped in order: the lock goes when the index is closed.
    dir: dir::Dir,
}

impl Engine {
    /// Opens the data directory, or makes it, and starts the committer. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Unusable`], which says what to do.
    #[cfg(feature = "engine")]
    pub fn open(world: &World, config: EngineConfig) -> Result<Self, StoreError> {
        let rocks = |path: &Path| {
            let rocks = rocks::Rocks::open(&world.disk, path)?;
            Ok(Arc::new(rocks) as Arc<dyn Index>)
        };
        Self::with_index(world, config, rocks, CommitterMode::Thread)
    }

    /// The same, over the index that `open_index` opens, or makes, at a path.
    ///
    /// # Errors
    /// [`StoreError::Unusable`], which says what to do.
    pub fn with_index(
        world: &World,
        config: EngineConfig,
        open_index: impl FnOnce(&Path) -> Result<Arc<dyn Index>, StoreError>,
        drive: CommitterMode,
    ) -> Result<Self, StoreError> {
        let world = &world.with_private_files();
        let dir = dir::Dir::open(world, &config)?;
        let index = open_index(&config.dir.join("index"))?;
        // RocksDB creates its directory with the default mode.
        dir::make_private(world, &config.dir)?;
        let unusable = |error: std::io::Error| {
            StoreError::Unusable(format!("cannot use {}: {error}", config.dir.display()))
        };
        let files = Files::open(world, &config.dir.join("extents")).map_err(unusable)?;
        let mut slots = index::slots(&*index)?;
        if dir.can_punch {
            slots.restore_spare(&files);
        } else {
            slots.assume_no_holes();
        }
        let filling = index::filling(&*index)?;
        let (journal, noted) = Journal::open(world, &config.dir, filling).map_err(unusable)?;
        let (older, newer) = (Arc::new(noted.older), Arc::new(noted.newer));
        world.disk.sync_dir(&config.dir).map_err(unusable)?;
        dir.begin(world)?;
        let state = State {
            current: Layer::default(),
            committing: Arc::default(),
            noted: newer,
            settling: Arc::clone(&older),
            round: None,
            turns: 0,
            commits: 0,
            stopped: None,
            failed: false,
            slots: slots.counts(),
        };
        let inner = Arc::new(Inner {
            world: world.clone(),
            sharers: space::join_sharers(world, &config),
            config,
            dir,
            index,
            files,
            slots: Mutex::new(slots),
            gate: RwLock::new(()),
            state: Mutex::new(state),
            queue: Queue::default(),
            dirty: watch::channel(0).0,
        });
        let mut settler = Settler::new(Arc::clone(&inner));
        // Also if that filling was empty: a start looks no further than at the one after that which the index names.
        if journal.filling() != filling
            && !(older.is_empty() && bug::is_enabled(Bug::EmptyFillingStays))
        {
            settler.leave(older, journal.filling(), Vec::new());
        }
        let committer = commit::Committer::new(Arc::clone(&inner), settler, journal);
        let stepped = match drive {
            CommitterMode::Thread => {
                world.tasks.thread("block-commit", Box::new(move || committer.run()));
                None
            }
            CommitterMode::Stepped => Some(Arc::new(Mutex::new(committer))),
        };
        Ok(Self { inner, stepped })
    }

    /// Has a committer without a thread look at the queue.
    fn step(&self) {
        if let Some(committer) = self.stepped.clone() {
            self.inner.world.tasks.blocking(Box::new(move || commit::Committer::step(committer)));
        }
    }

    fn change(&self, change: impl FnOnce(&mut Layer)) -> Result<(), StoreError> {
        if self.inner.change(change)? {
            self.inner.queue.kick();
            self.step();
        }
        Ok(())
    }

    /// How many commits were completed that found something to do.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.inner.state.lock().commits
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let inner = &self.inner;
        inner.state.lock().stopped.get_or_insert_with(|| "it was dropped".to_owned());
        // Who waits has the engine in hand, and would keep it and its directory.
        inner.queue.abort();
        if self.stepped.is_some() {
            return;
        }
        // The committer and readers let go soon; then the index is closed here and not by a thread that
        // the end of the process may overtake, which RocksDB answers with an abort.
        for _ in 0..LINGER {
            if Arc::strong_count(inner) == 1 {
                break;
            }
            inner.queue.pause(Duration::from_millis(1));
        }
    }
}

/// What ends an engine whose disk gave this error.
fn failed(error: &std::io::Error) -> StoreError {
    StoreError::Stopped(format!("the disk failed: {error}"))
}

impl Inner {
    fn stopped(&self) -> StoreError {
        let state = self.state.lock();
        StoreError::Stopped(state.stopped.clone().unwrap_or_else(|| "it was closed".to_owned()))
    }

    /// Changes the current layer; whether it has become so big that some of it must be committed.
    fn change(&self, change: impl FnOnce(&mut Layer)) -> Result<bool, StoreError> {
        let mut state = self.state.lock();
        if let Some(reason) = &state.stopped {
            return Err(StoreError::Stopped(reason.clone()));
        }
        change(&mut state.current);
        self.tell_dirty(&state);
        // The end of a round brings the committer back anyway.
        Ok(state.current.bytes > self.config.dirty_limit && state.round.is_none())
    }

    /// Called under the lock: an old number that comes last would hold writers back.
    fn tell_dirty(&self, state: &State) {
        self.dirty.send_replace(if state.failed { 0 } else { state.dirty() });
    }

    /// Tells what became of a commit. After a failure nothing is tried again: what the disk has is unknown.
    fn answer(&self, waiters: impl IntoIterator<Item = Waiter>, done: &Result<(), StoreError>) {
        if let Err(error) = done {
            self.fail(error);
        }
        for waiter in waiters {
            // Who does not wait any more needs no answer.
            let _ = waiter.send(done.clone());
        }
    }

    fn fail(&self, error: &StoreError) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.failed, true) {
            tracing::error!(%error, "the block engine stops");
            state.stopped = Some(error.to_string());
            self.tell_dirty(&state);
            drop(state);
            self.queue.abort();
        }
    }
}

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
        self.inner.try_read(volume, offset, length)
    }

    fn read(&self, volume: Volume, offset: u64, length: u32) -> Result<ReadResult, StoreError> {
        self.inner.read(volume, offset, length)
    }

    fn commit(&self, scope: Vec<HashRange>) -> CommitFuture {
        let (sender, receiver) = oneshot::channel();
        let inner = Arc::clone(&self.inner);
        inner.queue.ask(Ask { scope, waiter: sender });
        self.step();
        async move { receiver.await.unwrap_or_else(|_| Err(inner.stopped())) }.boxed()
    }

    fn room(&self) -> BoxFuture<'static, ()> {
        let limit = self.inner.config.dirty_limit * 3;
        if *self.inner.dirty.borrow() <= limit {
            return futures_util::future::ready(()).boxed();
        }
        let mut dirty = self.inner.dirty.subscribe();
        async move {
            // An error means that the engine is gone; then the next call says so.
            let _ = dirty.wait_for(|dirty| *dirty <= limit).await;
        }
        .boxed()
    }

    fn list(
        &self,
        group: HashRange,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError> {
        self.inner.list(group, after, limit)
    }

    fn version(&self, block: BlockId) -> Result<BlockVersion, StoreError> {
        self.inner.version(Key::of(block))
    }

    fn fetch(&self, block: BlockId) -> Result<BlockContent, StoreError> {
        self.inner.fetch(block)
    }

    fn install(&self, block: BlockId, content: &BlockContent) -> Result<(), StoreError> {
        self.change(|layer| layer.install(Key::of(block), content))
    }

    fn usage(&self) -> Usage {
        self.inner.usage()
    }

    fn offer(&self, reserve: u64) -> Space {
        self.inner.offer(reserve)
    }

    fn was_clean(&self) -> bool {
        self.inner.dir.was_clean
    }

    fn map_stamp(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.dir.map_stamp(&self.inner.world)
    }

    fn set_map_stamp(&self, stamp: &[u8]) -> Result<(), StoreError> {
        self.inner.dir.set_map_stamp(&self.inner.world, stamp)
    }

    fn directory(&self) -> u128 {
        self.inner.dir.directory
    }

    fn close(&self, clean: bool) -> Result<(), StoreError> {
        let (sender, receiver) = oneshot::channel();
        self.inner.queue.close(clean, sender);
        if let Some(committer) = self.stepped.clone() {
            // Here and now: nobody else would do it while this waits.
            commit::Committer::step(committer);
        }
        receiver.blocking_recv().unwrap_or_else(|_| Err(self.inner.stopped()))
    }

    fn failure(&self) -> Option<String> {
        let state = self.inner.state.lock();
        if state.failed { state.stopped.clone() } else { None }
    }
}

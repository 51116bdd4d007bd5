//! What a mount tells operators: metrics, contended files, and where a file is stored.

use metrics::{Snapshot, catalog, waits::Cause};
use world::Time;

use crate::state::contention::MovingLock;
use crate::{
    config::Stats,
    error::Error,
    fs::Fs,
    layout::geometry::{InodeNo, extent_start},
};
use blockstore::Direction;
use std::time::Duration;

/// One extent of a file or directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExtentInfo {
    /// The offset within the file.
    pub offset: u64,
    /// The length in bytes. Only the pages that were written take space.
    pub length: u64,
    /// The address on the virtual disk.
    pub address: u64,
}

/// Where a file is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileLayout {
    /// The extents, by offset.
    pub extents: Vec<ExtentInfo>,
    /// The bytes that this mount has not written back. They may have no extent yet.
    pub dirty_bytes: u64,
}

/// The files whose locks matter to an operator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LockActivity {
    /// The files whose locks were revoked most often in the last five to ten minutes.
    pub most_revoked: Vec<(InodeNo, u64)>,
    /// The files whose locks are awaited, and those with advisory locks.
    pub in_use: Vec<InodeNo>,
}

impl Fs {
    /// Adds the metrics of the cache, the locks, the journal and the virtual disk.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        let (hits, misses) = {
            let counters = &self.ctx.state.lock().counters;
            (counters.operations - counters.cache_misses, counters.cache_misses)
        };
        let stats = self.stats();
        let traffic = self.ctx.disk.traffic();
        for (metric, label, value) in [
            (catalog::CACHE_HITS, "", hits),
            (catalog::CACHE_MISSES, "", misses),
            (catalog::CACHE_USED, "", stats.cached_bytes),
            (catalog::CACHE_LIMIT, "", self.ctx.config.cache_bytes),
            (catalog::CACHE_DIRTY, "data", stats.dirty_bytes),
            (catalog::CACHE_DIRTY, "metadata", stats.dirty_metadata),
            (catalog::LOCK_REVOCATIONS, "", stats.revocations),
            (catalog::LOCK_MESSAGES, "", stats.lock_messages),
            (catalog::VOLUME_BYTES, "read", traffic.read_bytes),
            (catalog::VOLUME_BYTES, "write", traffic.written_bytes),
        ] {
            into.set_labeled(&metric, label, value);
        }
        into.set_seconds(&catalog::STATE_MUTEX_HELD, self.ctx.state.held().as_secs_f64());
        if let Some(lag) = self.lag() {
            into.set_seconds(&catalog::FOLLOW_LAG, lag.as_secs_f64());
        }
        let latencies = &self.ctx.latencies;
        for (cause, histogram) in Cause::ALL.iter().zip(&latencies.waits) {
            into.set_histogram(&catalog::WAIT_DURATION, cause.name(), histogram);
        }
        into.set_histogram(&catalog::REVOCATION_DURATION, "", &latencies.revocations);
        into.set_histogram(&catalog::JOURNAL_COMMIT_DURATION, "", &latencies.commits);
    }

    /// The error with which every call fails, if the file system has failed or is closed.
    #[must_use]
    pub fn failure(&self) -> Option<Error> {
        self.ctx.state.lock().status.check().err()
    }

    /// At most `limit` files of each kind.
    #[must_use]
    pub fn lock_activity(&self, limit: usize) -> LockActivity {
        let mut state = self.ctx.state.lock();
        let most_revoked = state.contention.most_revoked(limit, self.ctx.world.clock.now());
        let awaited = state.contention.awaited().take(limit);
        let in_use = awaited.chain(state.advisory.files().take(limit)).collect();
        LockActivity { most_revoked, in_use }
    }

    /// Returns where `ino` is stored.
    ///
    /// # Errors
    /// [`Error::Stale`] and the general errors.
    pub async fn file_layout(&self, ino: InodeNo) -> Result<FileLayout, Error> {
        self.driver
            .run(|tx| {
                let ino = tx.state.replica_files.current(ino)?;
                let inode = tx.live(ino)?;
                let extents = inode.extents().map(|(index, extent)| ExtentInfo {
                    offset: extent_start(inode.first_class, index),
                    length: extent.bytes(),
                    address: extent.address().0,
                });
                let extents = extents.collect();
                let cached = tx.state.cache.inode(ino);
                let dirty_bytes = cached.map_or(0, |cached| cached.data.dirty_bytes());
                Ok(FileLayout { extents, dirty_bytes })
            })
            .await
    }

    /// The mount's current statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let state = self.ctx.state.lock();
        Stats {
            dirty_bytes: state.cache.dirty_bytes(),
            dirty_metadata: state.journal.dirty_bytes(),
            cached_bytes: state.memory(),
            operations: state.counters.operations,
            waits: state.counters.waits,
            pushes: state.counters.commits,
            revocations: state.counters.revocations,
            lock_messages: self.ctx.locks.messages(),
        }
    }

    /// The configured [size of the cache](crate::Config::cache_bytes).
    #[must_use]
    pub fn cache_capacity(&self) -> u64 {
        self.ctx.config.cache_bytes
    }

    /// Counts `bytes` of the caller's own tables against the cache, in place of the previous value.
    /// The file system's lookup counts are added. The cache keeps at least a quarter of its size.
    pub fn set_frontend_memory(&self, bytes: u64) {
        let mut state = self.ctx.state.lock();
        let references = state.open_files.memory() + state.replica_files.memory();
        state.external_memory.frontend = bytes + references;
    }

    /// When write-back last brought file data to stable storage. A call that waits for write-back
    /// is slow rather than stuck as long as this advances.
    #[must_use]
    pub fn last_write_back_progress(&self) -> Option<Time> {
        self.ctx.last_write_back_progress()
    }

    /// How many bytes programs may change through mappings before the kernel must pass some to the file system.
    #[must_use]
    pub fn kernel_dirty_limit(&self) -> u64 {
        let throttle = &mut self.ctx.state.lock().throttle;
        throttle.follow(self.ctx.disk.flow(Direction::Write));
        throttle.kernel_limit(self.ctx.config.cache_bytes)
    }

    /// How long the file system may still use its locks, unless its lease is renewed.
    #[must_use]
    pub fn lease_left(&self) -> Duration {
        self.ctx.valid_until().since(self.ctx.world.clock.now())
    }

    /// At most `limit` files whose locks keep moving, most frequent first.
    #[must_use]
    pub fn moving_locks(&self, limit: usize) -> Vec<MovingLock> {
        self.ctx.state.lock().contention.moving_locks(limit, self.ctx.world.clock.now())
    }
}

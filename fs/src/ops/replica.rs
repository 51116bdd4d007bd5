//! The operations that are particular to a read replica.

use std::{sync::Arc, time::Duration};

use blockstore::ids::Volume;
use futures_util::future::BoxFuture;

use crate::{error::Error, fs::Fs, layout::geometry::InodeNo, types::Statx};

/// How long the kernel may cache the attributes of a deleted file, and so miss its expiry.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);

impl Fs {
    /// For a read replica, the age of the oldest change that it may lack.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        let max_lag = *self.ctx.max_lag.get()?;
        Some((self.ctx.world.clock.now() + max_lag).since(self.ctx.locks.valid_until()))
    }

    /// Whether this is a read replica.
    #[must_use]
    pub fn is_follower(&self) -> bool {
        self.ctx.is_follower()
    }

    /// The generation of `ino`. Does not wait for a revocation while the inode is cached.
    ///
    /// # Errors
    /// [`Error::Stale`] if the inode was freed.
    pub async fn generation(&self, ino: InodeNo) -> Result<u64, Error> {
        let cached = self.ctx.state.lock().cache.inode(ino).map(|cached| cached.inode.generation);
        match cached {
            Some(generation) => Ok(generation.into()),
            None => Ok(self.getattr(ino).await?.attributes.generation),
        }
    }

    /// Runs `operation` on the file `number` of a read replica: in the current snapshot, or in the
    /// last one that had the file.
    pub(super) fn in_replica<'a, T: Send, F>(
        &'a self,
        number: InodeNo,
        operation: impl Fn(Arc<Self>, InodeNo) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<T, Error>>
    where
        F: Future<Output = Result<T, Error>> + Send,
    {
        Box::pin(async move {
            let current = || self.ctx.state.lock().replica_files.current(number);
            if let Ok(ino) = current() {
                let result = operation(self.weak_self.upgrade().ok_or(Error::Closed)?, ino).await;
                // A step marks a file as deleted before it switches the disk.
                if current().is_ok() {
                    return result;
                }
            }
            let retained = self.ctx.state.lock().replica_files.retained(number);
            let (step, ino) = retained.ok_or(Error::Stale)?;
            let result = match self.retained_snapshot(step).await {
                Ok(fs) => operation(fs, ino).await,
                Err(error) => Err(error),
            };
            match result {
                Err(Error::Disk(blockstore::Error::Invalid(_))) => Err(Error::Stale),
                result => result,
            }
        })
    }

    pub(super) async fn statx_in_replica(&self, number: InodeNo) -> Result<Statx, Error> {
        let statx = self.in_replica(number, |fs, ino| async move { fs.statx_inode(ino).await });
        let mut statx = statx.await?;
        if self.ctx.state.lock().replica_files.current(number).is_err() {
            (statx.entry.attributes.ino, statx.entry.attributes.nlink) = (number, 0);
            statx.entry.valid_until = self.ctx.world.clock.now() + CACHE_LIFETIME;
        }
        Ok(statx)
    }

    /// The snapshots from which a read replica serves open files that were deleted, oldest first.
    /// The caller must keep them from being deleted.
    #[must_use]
    pub fn snapshots_of_deleted_files(&self) -> Vec<Volume> {
        let retained = self.retained.lock();
        let steps = self.ctx.state.lock().replica_files.retained_steps(true);
        steps.iter().filter_map(|step| retained.snapshots.get(step)?.handle).collect()
    }

    #[world::compile_once]
    async fn retained_snapshot(&self, step: u64) -> Result<Arc<Self>, Error> {
        let disk = {
            let mut retained = self.retained.lock();
            if let Some(fs) = retained.touch(step, None) {
                return Ok(fs);
            }
            Arc::clone(&retained.snapshots.get(&step).ok_or(Error::Stale)?.disk)
        };
        let fs = self.open_with_small_cache(disk).await?;
        let mut retained = self.retained.lock();
        let is_needed = retained.snapshots.contains_key(&step);
        retained.touch(step, is_needed.then_some(fs)).ok_or(Error::Stale)
    }
}

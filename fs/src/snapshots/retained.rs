//! The earlier snapshots of a read replica, from which it reads the files that were deleted since.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{VirtualDisk, ids::Volume};
use futures_util::future::BoxFuture;

use crate::{error::Error, fs::Fs, layout::geometry::InodeNo, types::Statx};

/// How long an open file stays readable after a read replica has seen its deletion, unless
/// [`Follower::keep_deleted`](crate::follow::Follower::keep_deleted) sets another time.
pub const DEFAULT_KEEP_DELETED: Duration = Duration::from_secs(3600);
/// Limit on the snapshots that have a cache at a time. Others are opened again when they are read.
const MAX_OPEN: usize = 8;
/// How long the kernel may cache the attributes of a deleted file, and so miss its expiry.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);

/// A snapshot, and the number under which the volume map knows it.
pub(crate) struct Snapshot {
    pub(crate) disk: Arc<dyn VirtualDisk>,
    pub(crate) handle: Option<Volume>,
}

/// The snapshots that deleted files are read from, by the number of their step.
pub(crate) struct Retained {
    pub(crate) snapshots: BTreeMap<u64, Snapshot>,
    /// Least recently used first.
    open: Vec<(u64, Arc<Fs>)>,
    pub(crate) keep: Duration,
}

impl Default for Retained {
    fn default() -> Self {
        Self { snapshots: BTreeMap::new(), open: Vec::new(), keep: DEFAULT_KEEP_DELETED }
    }
}

impl Retained {
    fn touch(&mut self, step: u64, opened: Option<Arc<Fs>>) -> Option<Arc<Fs>> {
        let position = self.open.iter().position(|(open, _)| *open == step);
        let fs = position.map(|position| self.open.remove(position).1).or(opened)?;
        if self.open.len() == MAX_OPEN {
            self.open.remove(0);
        }
        self.open.push((step, Arc::clone(&fs)));
        Some(fs)
    }
}

impl Fs {
    /// Runs `operation` on the file `number` of a read replica: in the current snapshot, or in the
    /// last one that had the file.
    pub(crate) fn in_replica<'a, T: Send, F>(
        &'a self,
        number: InodeNo,
        operation: impl Fn(Arc<Self>, InodeNo) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<T, Error>>
    where
        F: Future<Output = Result<T, Error>> + Send,
    {
        Box::pin(async move {
            let current = || self.state.lock().replica_files.current(number);
            if let Ok(ino) = current() {
                let result = operation(self.weak_self.upgrade().ok_or(Error::Closed)?, ino).await;
                // A step marks a file as deleted before it switches the disk.
                if current().is_ok() {
                    return result;
                }
            }
            let retained = self.state.lock().replica_files.retained(number);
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

    pub(crate) async fn statx_in_replica(&self, number: InodeNo) -> Result<Statx, Error> {
        let statx = self.in_replica(number, |fs, ino| async move { fs.statx_inode(ino).await });
        let mut statx = statx.await?;
        if self.state.lock().replica_files.current(number).is_err() {
            (statx.entry.attributes.ino, statx.entry.attributes.nlink) = (number, 0);
            statx.entry.valid_until = self.world.clock.now() + CACHE_LIFETIME;
        }
        Ok(statx)
    }

    /// The snapshots from which a read replica serves open files that were deleted, oldest first.
    /// The caller must keep them from being deleted.
    #[must_use]
    pub fn snapshots_of_deleted_files(&self) -> Vec<Volume> {
        let retained = self.retained.lock();
        let steps = self.state.lock().replica_files.retained_steps(true);
        steps.iter().filter_map(|step| retained.snapshots.get(step)?.handle).collect()
    }

    /// Gives up the deleted files whose time has ended, and the snapshots that no file needs.
    pub(crate) fn expire_deleted_files(&self) {
        let mut retained = self.retained.lock();
        if retained.snapshots.is_empty() {
            return;
        }
        let (keep, now) = (retained.keep, self.world.clock.now());
        let (expired, needed) = {
            let files = &mut self.state.lock().replica_files;
            (files.expire(keep, now), files.retained_steps(false))
        };
        retained.snapshots.retain(|step, _| needed.contains(step));
        retained.open.retain(|(step, _)| needed.contains(step));
        if let Some(first) = expired.first() {
            tracing::warn!(
                files = expired.len(),
                ino = first.0,
                ?keep,
                "open files were deleted or replaced too long ago, and reading them now fails; \
                 reopen them, or raise the mount option keep_deleted"
            );
        }
    }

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

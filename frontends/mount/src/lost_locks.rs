//! Keeps a program that has lost an advisory lock from changing the files that the lock protected.
//!
//! Those can be any files, and the process that took the lock may have ended, as `flock 3` in a
//! shell does. So until the lock's descriptor is closed, the *holders* change nothing: the processes
//! that have the locked file open, and their descendants.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use fuse::{Call, FileUsers, Ino, Operation, Process, current_call};
use parking_lot::Mutex;
use world::World;

use crate::saved::SavedLostLock;

/// How long a search in `/proc` may take. It can wait for a process that waits for this mount.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

struct LostLock {
    /// The locked file. `None` once the descriptor is closed.
    file: Option<Ino>,
    /// The files that the holders can map. The write-back of a mapping does not name a process, so
    /// it is refused for these files.
    mappable: Arc<BTreeSet<Ino>>,
}

/// The kernel's side of the mount.
#[async_trait]
pub(crate) trait RequestSource: Send + Sync {
    /// The number of the FUSE connection, once the file system is mounted.
    fn connection(&self) -> Option<u32>;

    /// Waits until the mount has started every request that the kernel has queued by now.
    async fn wait_for_queued_requests(&self);
}

/// The lost locks of a mount whose descriptors are still open.
pub(crate) struct LostLocks {
    world: World,
    kernel: Weak<dyn RequestSource>,
    by_handle: Mutex<BTreeMap<u64, LostLock>>,
}

/// Whether the running request is of a kind that always changes something.
pub(crate) fn is_serving_change() -> bool {
    use Operation as Op;
    current_call().is_some_and(|Call { operation, .. }| {
        matches!(operation, Op::Create | Op::Mknod | Op::Mkdir | Op::Symlink | Op::Link)
            || matches!(operation, Op::Unlink | Op::Rmdir | Op::Rename)
            || matches!(operation, Op::Setattr | Op::Setxattr | Op::Removexattr)
            || matches!(operation, Op::Write | Op::Fallocate | Op::CopyRange)
    })
}

impl LostLocks {
    pub(crate) fn new(world: &World, kernel: Weak<dyn RequestSource>) -> Self {
        Self { world: world.clone(), kernel, by_handle: Mutex::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_handle.lock().is_empty()
    }

    /// The files that the holders of locks on `locked` can map. `None` if that is unknown.
    pub(crate) async fn find_mappable(&self, locked: BTreeSet<Ino>) -> Option<BTreeSet<Ino>> {
        self.search(locked, FileUsers::writable_files).await
    }

    /// Records the loss of the locks that were taken through `handles`.
    pub(crate) fn add(&self, handles: &BTreeMap<u64, Ino>, mappable: BTreeSet<Ino>) {
        let (mappable, mut locks) = (Arc::new(mappable), self.by_handle.lock());
        for (handle, file) in handles {
            locks.insert(*handle, LostLock { file: Some(*file), mappable: Arc::clone(&mappable) });
        }
    }

    /// Whether the caller of the running request may be a holder.
    pub(crate) async fn bars_caller(&self) -> bool {
        let Some(Call { process, .. }) = current_call() else { return false };
        self.may_be_holder(process).await
    }

    pub(crate) async fn may_be_holder(&self, process: Process) -> bool {
        loop {
            let locked = self.locked_files();
            let search = self.search(locked.clone(), move |users| users.includes(process));
            if let Some(is_holder) = search.await {
                return is_holder;
            }
            // A file without a visible opener may simply be closed. `close` does not wait for its
            // RELEASE, so the next call of the same program can overtake that request.
            let Some(kernel) = self.kernel.upgrade() else { return true };
            let deadline = self.world.clock.now() + SEARCH_TIMEOUT;
            let _ = self.world.until(deadline, kernel.wait_for_queued_requests()).await;
            if self.locked_files() == locked {
                return true;
            }
        }
    }

    fn locked_files(&self) -> BTreeSet<Ino> {
        self.by_handle.lock().values().filter_map(|lock| lock.file).collect()
    }

    pub(crate) fn bars_mapped_write(&self, ino: Ino) -> bool {
        self.by_handle.lock().values().any(|lock| lock.mappable.contains(&ino))
    }

    /// Notes that `handle` is closed. If it has lost a lock, returns the files whose pages the caller
    /// must drop before it calls [`Self::remove`].
    pub(crate) fn close(&self, handle: u64) -> Option<Arc<BTreeSet<Ino>>> {
        let mut locks = self.by_handle.lock();
        let lock = locks.get_mut(&handle)?;
        lock.file = None;
        Some(Arc::clone(&lock.mappable))
    }

    pub(crate) fn remove(&self, handle: u64) {
        self.by_handle.lock().remove(&handle);
    }

    async fn search<T: Default + Send + 'static>(
        &self,
        files: BTreeSet<Ino>,
        search: impl FnOnce(&FileUsers) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        if files.is_empty() {
            return Some(T::default());
        }
        let users = FileUsers { connection: self.kernel.upgrade()?.connection()?, files };
        let deadline = self.world.clock.now() + SEARCH_TIMEOUT;
        self.world.until(deadline, self.world.blocking(move || search(&users))).await.ok()?
    }

    /// No request may be in flight.
    pub(crate) fn save(&self) -> Vec<SavedLostLock> {
        let save = |(handle, lock): (&u64, &LostLock)| {
            let mappable = lock.mappable.iter().map(|ino| ino.0).collect();
            Some(SavedLostLock { handle: *handle, ino: lock.file?.0, mappable })
        };
        self.by_handle.lock().iter().filter_map(save).collect()
    }

    /// The inverse of [`Self::save`].
    pub(crate) fn restore(&self, locks: &[SavedLostLock]) {
        for SavedLostLock { handle, ino, mappable } in locks {
            self.add(&[(*handle, Ino(*ino))].into(), mappable.iter().copied().map(Ino).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use world::testing::{sleep, test_world, virtual_time};

    use super::*;

    /// A kernel for which no search has a result.
    struct Queue {
        locks: LostLocks,
        /// The handles whose RELEASE is queued.
        releases: Vec<u64>,
        /// How long the mount takes to reach them.
        delay: Duration,
    }

    #[async_trait]
    impl RequestSource for Queue {
        fn connection(&self) -> Option<u32> {
            None
        }

        async fn wait_for_queued_requests(&self) {
            sleep(self.delay).await;
            for handle in &self.releases {
                self.locks.close(*handle);
            }
        }
    }

    #[virtual_time]
    #[test]
    async fn closed_lock_bars_no_caller_although_its_release_is_queued() {
        let [short, long] = [SEARCH_TIMEOUT / 2, SEARCH_TIMEOUT * 2];
        for (releases, delay, is_barred) in [
            (vec![], short, true),
            (vec![1], short, true),
            (vec![1, 2], short, false),
            (vec![1, 2], long, true),
        ] {
            let queue = Arc::new_cyclic(|queue: &Weak<Queue>| {
                let locks = LostLocks::new(&test_world(), queue.clone());
                Queue { locks, releases, delay }
            });
            queue.locks.add(&[(1, Ino(11)), (2, Ino(12))].into(), BTreeSet::new());
            let found = queue.locks.may_be_holder(Process::UNKNOWN).await;
            assert_eq!(found, is_barred, "{:?} after {delay:?}", queue.releases);
        }
    }
}

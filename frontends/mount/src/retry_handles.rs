//! Keeps inodes open until the kernel's retry after `ESTALE` must have reached them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fs::{Fs, InodeNo};
use parking_lot::{Mutex, RwLock};
use world::World;

/// How long the kernel may take to retry after `ESTALE`.
pub(crate) const ESTALE_RETRY_WINDOW: Duration = Duration::from_secs(1);

/// Handles that are open in the file system, and that the kernel does not know.
#[derive(Default)]
pub(crate) struct RetryHandles(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    open: BTreeMap<u64, InodeNo>,
    last_id: u64,
}

impl RetryHandles {
    /// Closes one handle of `ino` after the retry window.
    pub(crate) fn release_later(&self, world: &World, fs: &Arc<RwLock<Arc<Fs>>>, ino: InodeNo) {
        let id = {
            let table = &mut *self.0.lock();
            table.last_id += 1;
            table.open.insert(table.last_id, ino);
            table.last_id
        };
        let (table, fs) = (Arc::clone(&self.0), Arc::clone(fs));
        let expired = world.clock.sleep(ESTALE_RETRY_WINDOW);
        world.spawn("ESTALE retry", async move {
            expired.await;
            // Under the mutex, so that each handle is either taken or closed.
            let mut table = table.lock();
            if table.open.remove(&id).is_some() {
                fs.read().release(ino);
            }
        });
    }

    /// Makes the caller responsible for all handles.
    pub(crate) fn take(&self) -> Vec<InodeNo> {
        std::mem::take(&mut self.0.lock().open).into_values().collect()
    }
}

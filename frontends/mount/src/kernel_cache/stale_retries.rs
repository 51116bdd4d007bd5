//! Keeps inodes open until the kernel's retry after `ESTALE` must have reached them.

use std::{collections::BTreeMap, sync::Arc};

use fs::{Fs, InodeNo};
use fuse::{Ino, Result};
use parking_lot::Mutex;
use world::{Time, World};

use crate::{
    convert::{error_out, ino_in},
    kernel_cache::timing::ESTALE_RETRY_PERIOD,
    sessions::Sessions,
};

pub(crate) struct StaleRetries {
    world: World,
    sessions: Arc<Sessions>,
    /// Until this time, a lookup may be the kernel's retry of a call that got `ESTALE`.
    pub(crate) until: Mutex<Time>,
    /// Handles that are open in the file system, and that the kernel does not know.
    handles: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    open: BTreeMap<u64, InodeNo>,
    last_id: u64,
}

impl StaleRetries {
    pub(crate) fn new(world: &World, sessions: &Arc<Sessions>) -> Self {
        Self {
            world: world.clone(),
            sessions: Arc::clone(sessions),
            until: Mutex::default(),
            handles: Arc::default(),
        }
    }

    /// Converts the result of a request on an inode that the kernel resolved by name. On `ESTALE`,
    /// starts the retry period.
    pub(crate) fn check<T>(
        &self,
        result: std::result::Result<T, impl Into<fs::Error>>,
    ) -> Result<T> {
        let result = result.map_err(Into::into);
        if matches!(result, Err(fs::Error::Stale)) {
            *self.until.lock() = self.world.clock.now() + ESTALE_RETRY_PERIOD;
        }
        result.map_err(error_out)
    }

    /// Looks up a name. During the retry period, keeps the inode open until the retry must have
    /// finished.
    pub(crate) async fn lookup_name(&self, parent: Ino, name: &[u8]) -> Result<fs::Lookup> {
        if self.world.clock.now() >= *self.until.lock() {
            let lookup = |fs: Arc<Fs>| async move { fs.lookup(ino_in(parent), name).await };
            return self.check(self.sessions.retry(&[parent], lookup).await);
        }
        let lookup = |fs: Arc<Fs>| async move { fs.lookup_open(ino_in(parent), name).await };
        let found = self.check(self.sessions.retry(&[parent], lookup).await)?;
        if let fs::Lookup::Found(entry) = &found {
            self.release_later(entry.attributes.ino);
        }
        Ok(found)
    }

    /// Closes one handle of `ino` after the retry period.
    pub(crate) fn release_later(&self, ino: InodeNo) {
        let id = {
            let table = &mut *self.handles.lock();
            table.last_id += 1;
            table.open.insert(table.last_id, ino);
            table.last_id
        };
        let (table, fs) = (Arc::clone(&self.handles), Arc::clone(&self.sessions.fs));
        let expired = self.world.clock.sleep(ESTALE_RETRY_PERIOD);
        self.world.spawn("ESTALE retry", async move {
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
        std::mem::take(&mut self.handles.lock().open).into_values().collect()
    }
}

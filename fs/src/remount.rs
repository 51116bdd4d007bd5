//! Settings that a remount can change while the file system runs.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::{
    error::Error,
    fs::Fs,
    mkfs,
    txn::{Need, Stop},
};

/// The runtime settings of one file system.
#[derive(Default)]
pub(crate) struct Switches {
    no_atime: AtomicBool,
    may_upgrade: AtomicBool,
    /// Held while a journal is claimed, so that concurrent changes claim only one.
    upgrading: tokio::sync::Mutex<()>,
}

impl Fs {
    /// Sets whether reads update access times. They do by default.
    pub fn set_atime_updates(&self, enabled: bool) {
        self.switches.no_atime.store(!enabled, Ordering::Relaxed);
    }

    pub(crate) fn updates_atime(&self) -> bool {
        !self.switches.no_atime.load(Ordering::Relaxed)
    }

    /// Lets a file system that was started read-only claim a journal at its first change, instead
    /// of refusing the change. This is for callers that enforce read-only access themselves: the
    /// kernel does, and sends no notice when a mount is remounted read-write.
    pub fn allow_write_upgrade(&self) {
        self.switches.may_upgrade.store(true, Ordering::Relaxed);
    }

    /// Whether a file system that was started read-only can take a change now.
    pub(crate) fn check_upgraded(&self) -> Result<(), Stop> {
        if self.log.get().is_some() {
            Ok(())
        } else if self.switches.may_upgrade.load(Ordering::Relaxed) {
            Err(Need::Journal.into())
        } else {
            Err(Error::ReadOnly.into())
        }
    }

    /// Claims a journal, unless this file system has one.
    pub(crate) async fn upgrade_to_writable(&self) -> Result<(), Error> {
        let _alone = self.switches.upgrading.lock().await;
        if self.log.get().is_none() {
            let superblock = mkfs::superblock(&self.disk).await?;
            let log = self.take_log(superblock.log_slots).await?;
            let _ = self.log.set(log.into());
        }
        Ok(())
    }
}

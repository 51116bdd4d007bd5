//! Settings that a remount can change while the file system runs.

use std::sync::atomic::Ordering;

use crate::{
    error::Error,
    fs::Fs,
    mkfs,
    txn::{Need, Stop},
};

impl Fs {
    /// Sets whether reads update access times. They do by default.
    pub fn set_atime_updates(&self, enabled: bool) {
        self.updates_atime.store(enabled, Ordering::Relaxed);
    }

    pub(crate) fn updates_atime(&self) -> bool {
        self.updates_atime.load(Ordering::Relaxed)
    }

    /// Lets a file system that was started read-only claim a journal at its first change, instead
    /// of refusing the change. This is for callers that enforce read-only access themselves: the
    /// kernel does, and sends no notice when a mount is remounted read-write.
    pub fn allow_write_upgrade(&self) {
        self.may_upgrade.store(!self.is_snapshot(), Ordering::Relaxed);
    }

    /// Stops the attempt unless a file system that was started read-only can take a change now.
    pub(crate) fn check_upgraded(&self) -> Result<(), Stop> {
        if self.journal.get().is_some() {
            Ok(())
        } else if self.may_upgrade.load(Ordering::Relaxed) {
            Err(Need::Journal.into())
        } else {
            Err(Error::ReadOnly.into())
        }
    }

    /// Claims a journal, unless this file system has one.
    pub(crate) async fn upgrade_to_writable(&self) -> Result<(), Error> {
        let _guard = self.mutexes.journal_slot.lock().await;
        if self.journal.get().is_none() {
            let superblock = mkfs::superblock(&self.disk).await?;
            self.claim_journal(superblock.log_slots).await?;
        }
        Ok(())
    }
}

//! Making things durable.

use lockservice::Mode;

use crate::{
    bug::{self, Bug},
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
};

impl Fs {
    /// Makes the data, the inode and its names durable, whichever mount changed them. Also tells a
    /// write-back error that was not told yet.
    ///
    /// # Errors
    /// What went wrong with the disk.
    pub async fn fsync(&self, ino: InodeNo) -> Result<(), Error> {
        self.share(ino).await?;
        let mut deadline = self.world.clock.now() + self.config.patience;
        let write_back = async {
            if self.inline(ino).await? { Ok(()) } else { self.write_back(vec![ino]).await }
        };
        self.while_progressing(&mut deadline, "the virtual disk", write_back).await?;
        self.take_writeback_error(ino)?;
        if bug::is_enabled(Bug::SyncUnlogged) {
            return Ok(());
        }
        self.while_progressing(&mut deadline, "the log", self.push()).await
    }

    /// Makes the directory and its ancestors durable, whichever mount changed them.
    ///
    /// # Errors
    /// What went wrong with the disk.
    pub async fn fsyncdir(&self, ino: InodeNo) -> Result<(), Error> {
        self.share(ino).await?;
        self.sync_metadata().await
    }

    /// Makes all names and attributes durable that were changed on this mount, whatever directory they are of; asks no
    /// other mount for anything.
    ///
    /// # Errors
    /// What went wrong with the disk.
    pub async fn sync_metadata(&self) -> Result<(), Error> {
        let mut deadline = self.world.clock.now() + self.config.patience;
        self.while_progressing(&mut deadline, "the log", self.push()).await
    }

    /// Has the lock of `ino`: a mount that changed it writes that out before it shares it.
    pub(crate) async fn share(&self, ino: InodeNo) -> Result<(), Error> {
        self.run_io(|tx| tx.hold(ino.lock(), Mode::Shared)).await
    }

    /// Tells a write-back error of `ino` that was not told yet; costs nothing. For `close(2)`.
    ///
    /// # Errors
    /// That error.
    pub fn take_writeback_error(&self, ino: InodeNo) -> Result<(), Error> {
        let mut state = self.state.lock();
        let failed = state.inodes.get_mut(&ino).and_then(|slot| slot.failed.take());
        let failed = failed.or_else(|| state.untold.remove(&ino));
        failed.map_or(Ok(()), Err)
    }

    /// Makes everything durable that was done on this mount before the call.
    ///
    /// # Errors
    /// What went wrong with the disk; also of one file, whose own `fsync` or `close` tells it once more.
    pub async fn sync(&self) -> Result<(), Error> {
        let dirty: Vec<InodeNo> = self.state.lock().dirty.values().map(|(ino, _)| *ino).collect();
        let mut deadline = self.world.clock.now() + self.config.patience;
        self.while_progressing(&mut deadline, "the virtual disk", self.write_back(dirty.clone()))
            .await?;
        self.while_progressing(&mut deadline, "the log", self.push()).await?;
        let state = self.state.lock();
        let slots = dirty.iter().filter_map(|ino| state.inodes.get(ino));
        let mut failed =
            slots.filter(|slot| slot.needs_write_back()).filter_map(|slot| slot.failed.as_ref());
        failed.next().map_or(Ok(()), |error| Err(error.clone()))
    }
}

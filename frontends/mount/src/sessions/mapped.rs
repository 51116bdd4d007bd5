//! Writes pages of shared mappings, and holds them while the lease has lapsed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::Fs;
use fuse::{Errno, Ino, Result};

use super::{FsResult, Sessions};
use crate::{
    convert::{error_out, ino_in},
    descriptors::OpenFile,
};

/// The pause before a held write is repeated, after an outage has exceeded the limit of calls.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a call that waits for held writes checks the lease.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A WRITE of mapped pages, in the session in which it arrived.
#[derive(Clone)]
struct MappedWrite {
    fs: Arc<Fs>,
    ino: Ino,
    offset: u64,
    bytes: Bytes,
    sync: bool,
}

impl MappedWrite {
    async fn run(&self) -> FsResult<()> {
        let ino = ino_in(self.ino);
        match self.sync {
            true => self.fs.write_mapped_durably(ino, self.offset, self.bytes.clone()).await,
            false => self.fs.write_mapped(ino, self.offset, self.bytes.clone()).await,
        }
    }
}

impl Sessions {
    /// Writes pages of a mapping, and with `sync` makes them durable. That is not repeated in the
    /// next session, because whole pages would undo what other mounts have written since.
    pub(crate) async fn write_mapped(
        self: &Arc<Self>,
        OpenFile { ino, handle }: OpenFile,
        offset: u64,
        bytes: Bytes,
        sync: bool,
    ) -> Result<()> {
        let fs = self.fs();
        self.descriptors.check_mapped_write(ino, handle)?;
        if self.lost_locks.bars_mapped_write(ino) {
            fs.note_lost_mmap_write();
            fs.keep_mapped_write(ino_in(ino), offset, bytes);
            self.note_lost_mapped_write(ino);
            return Err(Errno::IO);
        }
        let write = MappedWrite { fs, ino, offset, bytes, sync };
        let (earlier, first) = (self.held_writes.completion(ino), write.clone());
        let mut attempt = Box::pin(async move {
            earlier.await;
            first.run().await
        });
        let mut holds = self.holds_mapped_writes.subscribe();
        let written = tokio::select! {
            biased;
            written = &mut attempt => Some(written),
            () = write.fs.wait_for_lapse() => None,
            _ = holds.wait_for(|holds| *holds) => None,
        };
        let Some(written) = written else {
            self.held_writes.hold(&self.world, ino, Arc::clone(self).finish_held(write, attempt));
            return Ok(());
        };
        let Err(error) = written else { return Ok(()) };
        write.fs.note_lost_mmap_write();
        if error.errno() == Errno::IO.raw_os_error() {
            write.fs.keep_mapped_write(ino_in(ino), offset, write.bytes);
            self.note_lost_mapped_write(ino);
        }
        Err(error_out(error))
    }

    /// Like other write-back, a held write outlasts the limit of calls. The kernel already has its
    /// reply, so any error counts as a loss.
    async fn finish_held(
        self: Arc<Self>,
        write: MappedWrite,
        attempt: impl Future<Output = FsResult<()>> + Send,
    ) {
        let mut written = attempt.await;
        while matches!(written, Err(fs::Error::Late(_)))
            && write.fs.outage_timeout().is_some()
            && write.fs.failure().is_none()
        {
            self.world.clock.sleep(RETRY_INTERVAL).await;
            written = write.run().await;
        }
        if written.is_err() {
            write.fs.note_lost_mmap_write();
            write.fs.keep_mapped_write(ino_in(write.ino), write.offset, write.bytes);
            self.note_lost_mapped_write(write.ino);
        }
    }

    /// Waits for the held writes to `ino`. Fails like any call if the outage lasts too long.
    pub(super) async fn wait_for_held_writes(&self, ino: Ino) -> FsResult<()> {
        while self.held_writes.contains(ino) {
            let fs = self.fs();
            // The end of the session also ends the held writes.
            if let Err(error @ fs::Error::Late(_)) = fs.wait_for_lease().await {
                return Err(error);
            }
            let deadline = self.world.clock.now() + LEASE_CHECK_INTERVAL;
            let _ = self.world.until(deadline, self.held_writes.completion(ino)).await;
        }
        Ok(())
    }

    /// Runs `release` after the held writes to `ino`. A revocation waits for those only while the
    /// file system counts the file as mapped and referenced.
    pub(crate) fn after_held_writes(
        self: &Arc<Self>,
        ino: Ino,
        release: impl FnOnce(&Self) + Send + 'static,
    ) {
        if !self.held_writes.contains(ino) {
            return release(self);
        }
        let (this, earlier) = (Arc::clone(self), self.held_writes.completion(ino));
        self.held_writes.hold(&self.world, ino, async move {
            earlier.await;
            release(&this);
        });
    }
}

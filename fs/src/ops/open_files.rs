//! Handles, writable mappings and advisory locks of open files.

use std::future::{Future, pending};

use lockservice::{
    Mode,
    advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
};

use crate::{error::Error, fs::Fs, layout::geometry::InodeNo, txn::Effect};

/// An open for reading and writing drops the kernel's pages of a file up to this size, rather than
/// take the lock from other mounts. Programs often open such a file only to lock it.
const MAX_DROPPED_BYTES: u64 = 16 << 10;

impl Fs {
    /// Locks, unlocks or tests a range of a file that is open on this mount; see
    /// [`lockservice::Locks::claim`]. A request that must wait is withdrawn when `cancel`
    /// completes.
    ///
    /// # Errors
    /// If the session has ended, or the lock service cannot be reached.
    pub async fn advisory_lock(
        &self,
        request: LockRequest,
        wait_mode: WaitMode,
        cancel: impl Future<Output = ()> + Send,
    ) -> Result<LockOutcome, Error> {
        self.advisory.lock(request, wait_mode, cancel).await
    }

    /// The size of a file, if its inode is cached and this mount still holds its lock, or has
    /// a loan of it.
    #[must_use]
    pub fn cached_size(&self, ino: InodeNo) -> Option<u64> {
        self.invalidator.cached_size(ino)
    }

    /// Closes one handle of `ino`.
    pub fn release(&self, ino: InodeNo) {
        self.open_locks.close_handle(ino);
    }

    /// Releases all advisory locks that `by` holds on a file.
    ///
    /// # Errors
    /// As [`Fs::advisory_lock`].
    pub async fn release_advisory_locks(&self, ino: InodeNo, by: LockOwner) -> Result<(), Error> {
        let request =
            LockRequest { file: ino.0, by, process: 0, stretch: ByteRange::WHOLE, mode: None };
        self.advisory_lock(request, WaitMode::Try, pending()).await.map(|_| ())
    }

    /// Opens `ino` in a way that allows a writable mapping; see [`Fs::unmap`]. While such an open
    /// exists, reads take the exclusive lock, because the kernel may modify the pages without
    /// notice.
    ///
    /// # Errors
    /// [`Error::Stale`].
    pub async fn open_mapped(&self, ino: InodeNo) -> Result<(), Error> {
        self.map(ino);
        let is_small = |size| (1..=MAX_DROPPED_BYTES).contains(&size);
        if self.ctx.locks.held(ino.lock(), Mode::Exclusive).is_none()
            && self.cached_size(ino).is_some_and(is_small)
        {
            self.invalidator.drop_mappable_pages(ino).await;
        }
        let opened = self
            .driver
            .run(|tx| {
                let is_empty = tx.is_held(ino.lock(), Mode::Shared)
                    && tx.state.cache.inode(ino).is_some_and(|cached| cached.size == 0);
                // The kernel's pages become writable with this open.
                if tx.state.has_mappable_pages(ino) && !is_empty {
                    tx.hold(ino.lock(), Mode::Exclusive)?;
                }
                tx.live(ino)?;
                tx.effects.push(Effect::Opened(ino));
                Ok(())
            })
            .await;
        if opened.is_err() {
            self.unmap(ino);
        }
        opened
    }

    /// Counts a possible writable mapping of an inode of which the kernel has no pages.
    pub fn map(&self, ino: InodeNo) {
        self.ctx.state.lock().open_files.add_mapping(ino);
    }

    /// Whether the kernel may have pages of `ino` that were modified through a mapping.
    #[must_use]
    pub fn may_have_dirty_mappings(&self, ino: InodeNo) -> bool {
        self.invalidator.may_have_dirty_mappings(ino)
    }

    /// Ends a possible mapping that [`Fs::map`] or [`Fs::open_mapped`] counted.
    pub fn unmap(&self, ino: InodeNo) {
        let mut state = self.ctx.state.lock();
        state.open_files.remove_mapping(ino);
        if !state.open_files.is_mapped(ino) {
            // Only files that can be mapped are tracked.
            state.mappable_pages.on_page(ino);
        }
    }
}

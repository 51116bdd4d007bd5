//! Hands a mount over to a new session after its lease was lost.
//!
//! A failed file system still knows the kernel's references and open files. A new [`Fs`] on the
//! same volume takes them over and serves the kernel from then on. The caller creates the new file
//! system, redirects the kernel's requests, and reports what was lost.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockservice::Mode;

use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::{loss::Loss, unsaved::UnsavedFile},
    txn::Effect,
};

impl Fs {
    /// Waits until this file system has failed or is closed. Returns whether only its lease was
    /// lost, so that another one can take over unnoticed.
    pub async fn wait_until_failed(&self) -> bool {
        loop {
            let state_changed = self.ctx.signals.state_changed.notified();
            {
                let state = self.ctx.state.lock();
                if state.status.is_stopped() {
                    return state.status.can_reconnect();
                }
            }
            state_changed.await;
        }
    }

    /// What was lost when this file system failed. If its [`Fs::failure`] is [`Error::Expired`], a
    /// caller that reports this can let another one take over.
    #[must_use]
    pub fn loss(&self) -> Loss {
        self.ctx.state.lock().status.loss().clone()
    }

    /// Records that a write from a shared mapping failed. No process receives that error, so a
    /// failed file system has now lost more than its lease.
    pub fn note_lost_mmap_write(&self) {
        if self.ctx.state.lock().status.forbid_reconnect() {
            tracing::error!("data written through a mapping was lost");
        }
    }

    /// Passes the bytes of such a write to the keeper. If their owner is unknown, they are root's.
    pub fn keep_mapped_write(&self, ino: InodeNo, offset: u64, bytes: Bytes) {
        let Some(keeper) = self.ctx.keeper.get() else { return };
        let state = self.ctx.state.lock();
        let cached = state.cache.inode(ino).map(|cached| (cached.inode.uid, cached.size));
        let known = cached.or_else(|| state.formerly_mapped.get(&ino).copied());
        let (uid, size) = known.unwrap_or((0, 0));
        let size = size.max(offset + bytes.len() as u64);
        let pieces = vec![(offset, bytes)];
        keeper.keep_late_pages(UnsavedFile {
            ino,
            name: None,
            uid,
            size,
            least_size: size,
            is_whole: false,
            pieces,
        });
    }

    /// Opens the files that are open on `previous`, which has failed.
    ///
    /// # Errors
    /// [`Error::Stale`] if one of them was deleted. Its inode number may have been reused.
    pub async fn reopen(&self, previous: &Self) -> Result<(), Error> {
        if self.reopen_existing(previous).await?.is_empty() { Ok(()) } else { Err(Error::Stale) }
    }

    /// As [`Fs::reopen`], but returns the files that no longer exist. They are not open here, so
    /// their handles must not be passed to [`Fs::release`] or [`Fs::unmap`].
    ///
    /// # Errors
    /// The general errors.
    pub async fn reopen_existing(&self, previous: &Self) -> Result<BTreeSet<InodeNo>, Error> {
        let files: Vec<(InodeNo, u32, bool)> = {
            let open_files = &previous.ctx.state.lock().open_files;
            let describe = |(ino, generation)| (ino, generation, open_files.is_mapped(ino));
            open_files.generations().map(describe).collect()
        };
        let mut deleted = BTreeSet::new();
        for (ino, generation, is_mapped) in files {
            let reopened = self.driver.run(|tx| {
                if is_mapped {
                    tx.hold(ino.lock(), Mode::Exclusive)?;
                }
                if tx.live(ino)?.generation != generation {
                    return Err(Error::Stale.into());
                }
                tx.effects.push(Effect::Opened(ino));
                Ok(())
            });
            match reopened.await {
                Err(Error::Stale) => _ = deleted.insert(ino),
                reopened => reopened?,
            }
        }
        Ok(deleted)
    }

    /// Takes over the kernel's current references from `previous`, after [`Fs::reopen`]. The kernel
    /// must not call either file system meanwhile.
    pub fn inherit(&self, previous: &Self) {
        let closed =
            self.ctx.state.lock().open_files.inherit(&previous.ctx.state.lock().open_files);
        closed.into_iter().for_each(|ino| self.release(ino));
    }
}

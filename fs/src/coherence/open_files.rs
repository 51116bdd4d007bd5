//! Keeps a file alive while it is open on one mount and unlinked on another.
//!
//! Each inode has a second lock, its *open lock*:
//!
//! - A mount that has the file open takes the open lock shared before it gives up the inode's lock,
//!   and keeps it until the last close.
//! - Freeing an inode needs its open lock exclusively. The owner of an inode segment takes all the
//!   segment's open locks at the start, so a file that no other mount has seen costs no message.
//! - The exclusive open lock is requested only without waiting, so a shared holder is never
//!   revoked.
//! - An exclusive holder that is revoked downgrades, and then releases the open locks of the files
//!   that it does not have open.
//! - A mount that dies loses its open locks with all others.
//!
//! This module also counts the opens that allow writable mappings, because the kernel does not
//! report mappings.

use std::sync::Arc;

use lockservice::{Mode, Name, Span};

use crate::{
    context::{Context, owner::WeakOwner},
    error::Error,
    layout::{
        geometry::{InodeNo, LOCK_OPENS},
        span::{inodes_by_lock_kind, inodes_in},
    },
    space::orphans,
};

/// Takes and releases the open locks of a mount.
pub(crate) struct OpenLocks {
    ctx: Arc<Context>,
    weak_self: WeakOwner<Self>,
}

impl OpenLocks {
    pub(crate) fn new(ctx: &Arc<Context>) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self { ctx: Arc::clone(ctx), weak_self })
    }

    /// Implements [`crate::Fs::release`].
    pub(crate) fn close_handle(&self, ino: InodeNo) {
        let has_probed = {
            let mut state = self.ctx.state.lock();
            let Some(ino) = state.replica_files.release(ino, 0, 1) else { return };
            let state = &mut *state;
            state.writeback.note_close(&state.cache, ino);
            if !state.open_files.close(ino) {
                return;
            }
            state.borrowed.on_last_close(ino);
            if state.reclaim.on_last_close(ino) {
                if self.ctx.is_sole_user(ino) {
                    state.drop_data(ino);
                    self.ctx.admit_writers(state);
                }
                self.ctx.signals.reclaim.notify_one();
            }
            state.advisory.on_last_close(ino) && !state.reclaim.is_orphan(ino)
        };
        self.give_up(ino, has_probed);
    }

    /// Releases the open lock of `ino` unless the file is open. An exclusive one is released only
    /// with `even_exclusive`.
    pub(crate) fn give_up(&self, ino: InodeNo, even_exclusive: bool) {
        let open_lock = self.ctx.locks.granted(ino.open_lock(), Mode::Shared);
        if open_lock.is_some_and(|held| held.mode == Mode::Shared || even_exclusive)
            && let Some(this) = self.weak_self.upgrade()
        {
            self.ctx.world.spawn("last close", async move {
                // The file may be open again by now. After an error, the lock ends with the
                // session.
                if !this.ctx.state.lock().open_files.is_open(ino) {
                    let _ = this.ctx.locks.give_up(Span::one(ino.open_lock())).await;
                }
            });
        }
    }

    /// Takes the open locks of the files under `span` that are open here, before their inode locks
    /// are released.
    pub(crate) async fn acquire(&self, span: Span) {
        let Some(range) = inodes_in(span) else { return };
        let files: Vec<InodeNo> = self.ctx.state.lock().open_files.open_in(range).collect();
        let open: Vec<Name> = files.iter().map(|ino| ino.open_lock()).collect();
        let not_held = |names: &[Name]| -> Vec<Name> {
            let is_missing = |name: &&Name| self.ctx.locks.held(**name, Mode::Shared).is_none();
            names.iter().filter(is_missing).copied().collect()
        };
        let mut missing = not_held(&open);
        if missing.is_empty() {
            return;
        }
        let _ = self.ctx.locks.hint(&missing, Mode::Shared).await;
        missing = not_held(&missing);
        for name in missing {
            let one = Span::one(name);
            if let Err(error) = self.ctx.locks.acquire(one, one, Mode::Shared).await {
                tracing::error!(?name, %error, "cannot protect an open file from being freed");
            }
        }
        // A last close during the wait found no lock to release, and no other mount revokes it.
        for ino in files {
            if !self.ctx.state.lock().open_files.is_open(ino) {
                self.give_up(ino, false);
            }
        }
    }

    /// Takes exclusively those of the open locks `names` that no other mount needs.
    pub(crate) async fn request(&self, names: Vec<Name>) -> Result<(), Error> {
        orphans::request_open_locks(&self.ctx.world, &*self.ctx.locks, names).await
    }

    /// Releases the open locks under `span` whose files are not open here, because another mount
    /// has asked for them.
    pub(crate) fn release_unused(&self, span: Span) {
        let Some(this) = self.weak_self.upgrade() else { return };
        self.ctx.world.spawn("release open locks", async move {
            for part in this.unused_parts(span) {
                // After an error, the locks end with the session.
                let _ = this.ctx.locks.give_up(part).await;
            }
        });
    }

    /// The parts of `span` whose files are not open here.
    fn unused_parts(&self, span: Span) -> Vec<Span> {
        let Some(range) = inodes_by_lock_kind(span, LOCK_OPENS) else { return Vec::new() };
        let state = self.ctx.state.lock();
        let open = state.open_files.open_in(range).map(InodeNo::open_lock);
        let mut parts = Vec::new();
        let mut at = span.start();
        for name in open {
            parts.extend(Span::new(at, name));
            at = Name(name.0 + 1);
        }
        parts.extend(Span::new(at, span.end()));
        parts
    }
}

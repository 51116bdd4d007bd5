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

use std::collections::BTreeSet;

use lockservice::{Mode, Name, Span};

use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::{InodeNo, LOCK_OPENS},
    orphans,
    span::{inodes_by_lock_kind, inodes_in},
    txn::Effect,
};

/// The most orphans in one batch whose inode locks are still missing.
const MAX_MISSING_LOCKS: usize = 8;

impl Fs {
    /// Opens `ino` in a way that allows a writable mapping; see [`Fs::unmap`]. While such an open
    /// exists, reads take the exclusive lock, because the kernel may modify the pages without
    /// notice.
    ///
    /// # Errors
    /// [`Error::Stale`].
    pub async fn open_mapped(&self, ino: InodeNo) -> Result<(), Error> {
        self.map(ino);
        let opened = self
            .run(|tx| {
                // Pages that the kernel read under a shared lock are invalidated with that lock.
                tx.hold(ino.lock(), Mode::Exclusive)?;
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
        self.state.lock().open_files.add_mapping(ino);
    }

    /// Whether the kernel may have pages of `ino` that were modified through a mapping.
    #[must_use]
    pub fn may_have_dirty_mappings(&self, ino: InodeNo) -> bool {
        let state = self.state.lock();
        state.open_files.is_mapped(ino)
            && !state.gates.blocks_io(ino.lock(), Mode::Exclusive)
            && self.locks.held(ino.lock(), Mode::Exclusive).is_some()
    }

    /// Ends a possible mapping that [`Fs::map`] or [`Fs::open_mapped`] counted.
    pub fn unmap(&self, ino: InodeNo) {
        self.state.lock().open_files.remove_mapping(ino);
    }

    /// Closes one handle of `ino`.
    pub fn release(&self, ino: InodeNo) {
        let has_probed = {
            let mut state = self.state.lock();
            let Some(ino) = state.replica_files.release(ino, (0, 1)) else { return };
            if !state.open_files.close(ino) {
                return;
            }
            state.borrowed.on_last_close(ino);
            if state.reclaim.on_last_close(ino) {
                if self.is_sole_user(ino) {
                    state.drop_data(ino);
                    self.admit_writers(&mut state);
                }
                self.signals.reclaim.notify_one();
            }
            state.advisory.on_last_close(ino) && !state.reclaim.is_orphan(ino)
        };
        self.give_up_open_lock(ino, has_probed);
    }

    /// Releases the open lock of `ino` unless the file is open. An exclusive one is released only
    /// with `even_exclusive`.
    pub(crate) fn give_up_open_lock(&self, ino: InodeNo, even_exclusive: bool) {
        let open_lock = self.locks.held(ino.open_lock(), Mode::Shared);
        if open_lock.is_some_and(|held| held.mode == Mode::Shared || even_exclusive)
            && let Some(fs) = self.weak_self.upgrade()
        {
            self.world.spawn("last close", async move {
                // The file may be open again by now. After an error, the lock ends with the
                // session.
                if !fs.state.lock().open_files.is_open(ino) {
                    let _ = fs.locks.give_up(Span::one(ino.open_lock())).await;
                }
            });
        }
    }

    /// Whether it is certain that no other mount has `ino` open.
    pub(crate) fn is_sole_user(&self, ino: InodeNo) -> bool {
        self.locks.held(ino.open_lock(), Mode::Exclusive).is_some()
    }

    /// Takes the open locks of the files under `span` that are open here, before their inode locks
    /// are released.
    pub(crate) async fn acquire_open_locks(&self, span: Span) {
        let Some(range) = inodes_in(span) else { return };
        let files: Vec<InodeNo> = self.state.lock().open_files.open_in(range).collect();
        let open: Vec<Name> = files.iter().map(|ino| ino.open_lock()).collect();
        let not_held = |names: &[Name]| -> Vec<Name> {
            let is_missing = |name: &&Name| self.locks.held(**name, Mode::Shared).is_none();
            names.iter().filter(is_missing).copied().collect()
        };
        let mut missing = not_held(&open);
        if missing.is_empty() {
            return;
        }
        let _ = self.locks.hint(&missing, Mode::Shared).await;
        missing = not_held(&missing);
        for name in missing {
            let one = Span::one(name);
            if let Err(error) = self.locks.acquire(one, one, Mode::Shared).await {
                tracing::error!(?name, %error, "cannot protect an open file from being freed");
            }
        }
        // A last close during the wait found no lock to release, and no other mount revokes it.
        for ino in files {
            if !self.state.lock().open_files.is_open(ino) {
                self.give_up_open_lock(ino, false);
            }
        }
    }

    /// Requests the exclusive open locks of the closed orphans among `inos`.
    pub(crate) async fn request_orphan_open_locks(&self, inos: &[InodeNo]) -> Result<(), Error> {
        let names: Vec<Name> = {
            let state = self.state.lock();
            let is_closed_orphan =
                |ino: &&InodeNo| state.reclaim.is_orphan(**ino) && !state.open_files.is_open(**ino);
            inos.iter().filter(is_closed_orphan).map(|ino| ino.open_lock()).collect()
        };
        self.request_open_locks(names).await
    }

    /// Takes the inode locks of the orphans in `batch` together, so that another mount that wrote
    /// to them flushes once. Returns the part of `batch` to free now. A transaction waits for
    /// missing locks one by one under a single deadline, so most such orphans are left for later.
    pub(crate) async fn lock_orphans(
        &self,
        mut batch: Vec<InodeNo>,
    ) -> Result<Vec<InodeNo>, Error> {
        self.fetch_inodes(&self.unlocked_orphans(&batch), Mode::Exclusive).await?;
        let deferred: BTreeSet<InodeNo> =
            self.unlocked_orphans(&batch).into_iter().skip(MAX_MISSING_LOCKS).collect();
        batch.retain(|ino| !deferred.contains(ino));
        Ok(batch)
    }

    /// The orphans among `inos` that no mount has open and whose inode lock is not usable here.
    fn unlocked_orphans(&self, inos: &[InodeNo]) -> Vec<InodeNo> {
        let state = self.state.lock();
        let is_unlocked = |ino: &InodeNo| {
            self.locks.held(ino.lock(), Mode::Exclusive).is_none()
                || state.gates.blocks(ino.lock(), Mode::Exclusive)
        };
        let is_unused = |ino: &InodeNo| state.reclaim.is_orphan(*ino) && self.is_sole_user(*ino);
        inos.iter().copied().filter(is_unlocked).filter(is_unused).collect()
    }

    /// Takes exclusively those of the open locks `names` that no other mount needs.
    pub(crate) async fn request_open_locks(&self, names: Vec<Name>) -> Result<(), Error> {
        orphans::request_open_locks(&self.world, &*self.locks, names).await
    }

    /// Releases the open locks under `span` whose files are not open here, because another mount
    /// has asked for them.
    pub(crate) fn release_unused_open_locks(&self, span: Span) {
        let Some(fs) = self.weak_self.upgrade() else { return };
        self.world.spawn("release open locks", async move {
            for part in fs.unused_parts(span) {
                // After an error, the locks end with the session.
                let _ = fs.locks.give_up(part).await;
            }
        });
    }

    /// The parts of `span` whose files are not open here.
    fn unused_parts(&self, span: Span) -> Vec<Span> {
        let Some(range) = inodes_by_lock_kind(span, LOCK_OPENS) else { return Vec::new() };
        let state = self.state.lock();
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

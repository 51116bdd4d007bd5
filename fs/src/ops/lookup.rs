//! Lookups, attributes, symlink targets and opens.

use std::time::Duration;

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use lockservice::Mode;

use crate::{
    dir::check_name,
    error::Error,
    fs::Fs,
    layout::{
        Damaged,
        geometry::InodeNo,
        inode::{Body, FileType},
        text::TEXT_CAPACITY,
    },
    ops::{create::MAX_TARGET, kind_of},
    snapshots::listing::ListedSnapshot,
    txn::{
        Access, Effect,
        guard::{self, ExpectedFiles, FileId},
    },
    types::{Entry, Kind, Lookup, SetAttributes},
};

impl Fs {
    /// Looks up `name` in directory `parent`. A hit counts as a kernel reference; see
    /// [`Fs::forget`].
    ///
    /// # Errors
    /// [`Error::NotDirectory`] and the general errors. An absent name is not an error.
    pub async fn lookup(&self, parent: InodeNo, name: &[u8]) -> Result<Lookup, Error> {
        self.lookup_entry(parent, name, false).await
    }

    /// As [`Fs::lookup`], and opens the result atomically, so that no other mount can free it in
    /// between. See [`Fs::release`].
    ///
    /// # Errors
    /// As [`Fs::lookup`].
    pub async fn lookup_open(&self, parent: InodeNo, name: &[u8]) -> Result<Lookup, Error> {
        self.lookup_entry(parent, name, true).await
    }

    async fn lookup_entry(
        &self,
        parent: InodeNo,
        name: &[u8],
        open: bool,
    ) -> Result<Lookup, Error> {
        let is_dot = name == b"." || name == b"..";
        if !is_dot {
            check_name(name)?;
        }
        if parent.is_in_snapshots() {
            return self.snapshot_tree().lookup(parent, name).await;
        }
        let lookup = self.driver.run_reading(Access::Operation, |tx| {
            let valid_until = self.ctx.valid_until();
            let parent = tx.state.replica_files.current(parent)?;
            let found = match name {
                b"." => Some(parent),
                b".." => Some(tx.live(parent)?.parent),
                _ => tx.find(parent, name)?.map(|(ino, _)| ino),
            };
            let Some(ino) = found else {
                return Ok(Lookup::Absent { valid_until: tx.limit_to_loans(valid_until) });
            };
            let entry = tx.entry(ino, valid_until)?;
            tx.track_in_replica(ino);
            tx.effects.push(Effect::Referenced(ino));
            tx.effects.extend(open.then_some(Effect::Opened(ino)));
            Ok(Lookup::Found(entry))
        });
        match lookup.await? {
            Lookup::Absent { .. } if self.snapshot_tree().is_snapshots_name(parent, name) => {
                self.snapshot_tree().lookup(parent, name).await
            }
            Lookup::Absent { .. } if let Some(id) = ListedSnapshot::id_in(name) => {
                Box::pin(self.snapshot_tree().lookup_past(parent, id)).await
            }
            found => Ok(found),
        }
    }

    /// What `name` in `directory` resolves to, for comparison with the kernel's cache. Unlike
    /// [`Fs::lookup`], this locks only the directory and counts no kernel reference.
    ///
    /// # Errors
    /// [`Error::NotDirectory`], [`Error::Stale`] and the general errors.
    pub async fn resolve_name(
        &self,
        directory: InodeNo,
        name: &[u8],
    ) -> Result<Option<(InodeNo, Kind)>, Error> {
        if directory.is_in_snapshots() || self.snapshot_tree().is_snapshots_name(directory, name) {
            let Lookup::Found(Entry { attributes, .. }) = self.lookup(directory, name).await?
            else {
                return Ok(None);
            };
            self.forget(attributes.ino, 1);
            return Ok(Some((attributes.ino, attributes.kind)));
        }
        self.driver
            .run_reading(Access::Operation, |tx| {
                let directory = tx.state.replica_files.current(directory)?;
                let found = tx.find(directory, name)?;
                Ok(found
                    .map(|(ino, kind)| (tx.state.replica_files.kernel_number(ino), kind_of(kind))))
            })
            .await
    }

    /// Drops `count` kernel references (`FUSE_FORGET`). The kernel gets references from lookup,
    /// make, create, link, and readdir with attributes.
    pub fn forget(&self, ino: InodeNo, count: u64) {
        let mut state = self.ctx.state.lock();
        if let Some(ino) = state.replica_files.release(ino, count, 0)
            && state.open_files.forget(ino, count)
        {
            drop(state);
            self.release(ino);
        }
    }

    /// The attributes of `ino`.
    ///
    /// # Errors
    /// [`Error::Stale`] if the inode was freed.
    pub async fn getattr(&self, ino: InodeNo) -> Result<Entry, Error> {
        if ino.is_in_snapshots() {
            return Ok(self.snapshot_tree().statx(ino).await?.entry);
        }
        if self.is_follower() {
            return Ok(self.statx_in_replica(ino).await?.entry);
        }
        self.driver.run_reading(Access::Operation, |tx| tx.entry(ino, self.ctx.valid_until())).await
    }

    /// As [`Fs::getattr`], for a caller that reads the file next. A missing lock is requested in
    /// the mode that the read needs.
    ///
    /// # Errors
    /// As [`Fs::getattr`].
    pub async fn getattr_for_read(&self, ino: InodeNo) -> Result<Entry, Error> {
        if ino.is_in_snapshots() || self.is_follower() {
            return self.getattr(ino).await;
        }
        self.driver
            .run_reading(Access::Operation, |tx| {
                if tx.state.open_files.is_mapped(ino) && !tx.is_held(ino.lock(), Mode::Shared) {
                    tx.hold(ino.lock(), Mode::Exclusive)?;
                }
                tx.entry(ino, self.ctx.valid_until())
            })
            .await
    }

    /// The target of a symbolic link.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `ino` is not a symbolic link.
    pub async fn readlink(&self, ino: InodeNo) -> Result<Bytes, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().readlink(ino).await;
        }
        if self.is_follower() {
            return self
                .in_replica(ino, |fs, ino| async move { fs.readlink_inode(ino).await })
                .await;
        }
        self.readlink_inode(ino).await
    }

    async fn readlink_inode(&self, ino: InodeNo) -> Result<Bytes, Error> {
        self.driver
            .run_reading(Access::Operation, |tx| {
                let inode = tx.live(ino)?;
                if inode.file_type() != Some(FileType::Symlink) {
                    return Err(Error::Invalid.into());
                }
                if let Body::Target(target) = &inode.body {
                    return Ok(Bytes::copy_from_slice(target));
                }
                let extent = inode.extent(0);
                let size = inode.size as usize;
                let Some(extent) = extent else { return Ok(Bytes::new()) };
                if size > MAX_TARGET {
                    return Err(Damaged("inode: symlink target too long").into());
                }
                let mut target = Vec::with_capacity(size);
                for page in 0..size.div_ceil(TEXT_CAPACITY) as u64 {
                    let at = Offset(extent.address().0 + page * PAGE);
                    target.extend_from_slice(tx.text(at, ino.lock())?.text());
                }
                Ok(target.into())
            })
            .await
    }

    /// Opens a file or directory. It stays readable until the matching [`Fs::release`], even after
    /// its last name is removed. `truncate` sets its size to zero.
    ///
    /// # Errors
    /// [`Error::Stale`].
    pub async fn open(&self, ino: InodeNo, truncate: bool) -> Result<(), Error> {
        if ino.is_in_snapshots() && !truncate {
            return self.getattr(ino).await.map(drop);
        }
        if truncate {
            self.setattr(ino, SetAttributes { size: Some(0), ..SetAttributes::default() }).await?;
        }
        let opened = self.driver.run_reading(Access::Operation, |tx| {
            let ino = tx.state.replica_files.current(ino)?;
            tx.hold(ino.lock(), Mode::Shared)?;
            tx.live(ino)?;
            tx.track_in_replica(ino);
            tx.effects.push(Effect::Opened(ino));
            Ok(())
        });
        match opened.await {
            Err(Error::Stale) => self.ctx.state.lock().replica_files.open_deleted(ino),
            opened => opened,
        }
    }

    /// How long the kernel may keep what the lock of `ino` protects, if nothing but an invalidation
    /// precedes a change while the session lasts. `None` for what ends with time, such as a loan.
    #[must_use]
    pub fn cache_limit(&self, ino: InodeNo) -> Option<Duration> {
        let is_locked = !ino.is_in_snapshots()
            && !self.is_follower()
            && self.ctx.state.lock().borrowed.get(ino).is_none()
            && self.ctx.locks.held(ino.lock(), Mode::Shared).is_some();
        is_locked.then_some(self.ctx.config.keep_at_most)
    }

    /// Counts another kernel reference to `ino`, which may be free by now; see [`Fs::forget`]. Returns
    /// `false`, and counts nothing, in a read replica and below `.snapshots`.
    #[must_use]
    pub fn add_reference(&self, ino: InodeNo) -> bool {
        let is_counted = !ino.is_in_snapshots() && !self.is_follower();
        if is_counted {
            self.ctx.state.lock().open_files.add_lookup(ino);
        }
        is_counted
    }

    /// The removed file with this number, if it is kept until the kernel forgets the number.
    #[must_use]
    pub fn kept_file(&self, ino: InodeNo) -> Option<FileId> {
        let generation = self.ctx.state.lock().open_files.kept_generation(ino)?;
        Some(FileId { ino, generation: generation.into() })
    }

    /// Stops keeping a [`Self::kept_file`]. The kernel's remaining references are to earlier files.
    pub fn release_kept(&self, FileId { ino, generation }: FileId) {
        let mut state = self.ctx.state.lock();
        if state.open_files.kept_generation(ino).map(u64::from) == Some(generation) {
            state.open_files.stop_keeping(ino);
            drop(state);
            self.release(ino);
        }
    }
}

/// Runs `operation` on `fs`. It fails with [`Error::Stale`] if it uses the number of one of `files`,
/// and that number belongs to another file by then.
pub fn expecting<F: Future>(
    fs: &Fs,
    files: ExpectedFiles,
    operation: F,
) -> impl Future<Output = F::Output> + use<F> {
    // A read replica gives a new number to a file that reuses one.
    guard::expecting(&fs.ctx, if fs.is_follower() { [None; 2] } else { files }, operation)
}

//! Lookups for file handles, which name an inode by number and generation instead of by path.

use lockservice::{Mode, Span};

use crate::{
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, inode::FileType, version::Version},
    txn::{Effect, Stop, Tx},
    types::{Entry, Lookup},
};

impl Fs {
    /// Looks up an inode by number and, if given, generation. Counts as a reference of the kernel,
    /// see [`Fs::forget`].
    ///
    /// # Errors
    /// [`Error::Stale`] if no such inode exists, or it was deleted and is not open on this mount.
    pub async fn lookup_inode(
        &self,
        ino: InodeNo,
        generation: Option<u64>,
    ) -> Result<Entry, Error> {
        if ino.is_in_snapshots() {
            return self.getattr(ino).await;
        }
        let mut never_used = false;
        let found = self
            .driver
            .run(|tx| {
                let ino = tx.state.replica_files.current(ino)?;
                if ino.is_valid() {
                    let inode = tx.inode(ino)?;
                    never_used = inode.is_free() && inode.version == Version::ZERO;
                }
                let inode = tx.live(ino)?;
                let reused = generation.is_some_and(|wanted| wanted != u64::from(inode.generation));
                let deleted = inode.links == 0;
                if reused || (deleted && !tx.state.open_files.is_open(ino)) {
                    return Err(Error::Stale.into());
                }
                tx.reference(ino)
            })
            .await;
        if never_used && self.ctx.locks.held(ino.lock(), Mode::Exclusive).is_none() {
            // A lock in an unused segment would make other mounts skip that segment, and scans of
            // the volume rely on segments being taken in order.
            self.ctx.locks.give_up(Span::one(ino.lock())).await?;
        }
        found
    }

    /// Looks up the parent of directory `ino`; the root is its own parent. Counts as a reference
    /// of the kernel, see [`Fs::forget`].
    ///
    /// # Errors
    /// [`Error::NotDirectory`]; [`Error::Stale`] if the directory was removed.
    pub async fn lookup_parent(&self, ino: InodeNo) -> Result<Entry, Error> {
        if ino.is_in_snapshots() {
            let Lookup::Found(entry) = self.lookup(ino, b"..").await? else {
                return Err(Error::Stale);
            };
            return Ok(entry);
        }
        self.driver
            .run(|tx| {
                let ino = tx.state.replica_files.current(ino)?;
                let inode = tx.live(ino)?;
                if inode.file_type() != Some(FileType::Directory) {
                    return Err(Error::NotDirectory.into());
                }
                if inode.links == 0 {
                    return Err(Error::Stale.into());
                }
                let parent = inode.parent;
                tx.reference(parent)
            })
            .await
    }
}

impl Tx<'_> {
    /// The attributes of `ino`, counted as a kernel reference.
    pub(super) fn reference(&mut self, ino: InodeNo) -> Result<Entry, Stop> {
        self.effects.push(Effect::Referenced(ino));
        self.entry(ino, self.ctx.valid_until()).inspect(|_| self.track_in_replica(ino))
    }

    /// In a read replica, makes each step check whether the cached inode `ino` was deleted.
    pub(super) fn track_in_replica(&mut self, ino: InodeNo) {
        if self.ctx.is_follower() {
            self.state.add_replica_file(ino);
        }
    }
}

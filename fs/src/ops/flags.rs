//! Inode flags: reading and setting them, and the checks that enforce immutable and append-only.
//!
//! The kernel does not enforce these flags for FUSE. Each check runs under the inode's lock in the
//! attempt that makes the change, so a flag takes effect on all mounts at once.

use lockservice::Mode;

use super::wall;
use crate::{
    error::Error,
    fs::Fs,
    layout::{features::Features, geometry::InodeNo, inode::InodeFlags},
    txn::{Access, Stop, Tx, loans::LoanPolicy},
    types::{Allocate, Entry, SetAttributes, SetTime, Statx},
};

impl Fs {
    /// The attributes with the birth time and the flags.
    ///
    /// # Errors
    /// [`Error::Stale`] if the inode is gone.
    pub async fn statx(&self, ino: InodeNo) -> Result<Statx, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().statx(ino).await;
        }
        if self.is_follower() {
            return self.statx_in_replica(ino).await;
        }
        self.statx_inode(ino).await
    }

    pub(super) async fn statx_inode(&self, ino: InodeNo) -> Result<Statx, Error> {
        self.driver
            .run_reading(Access::Operation, |tx| {
                let entry = tx.entry(ino, self.ctx.valid_until())?;
                let inode = tx.inode(ino)?;
                let (btime, data_stamp) = (wall(inode.btime), wall(inode.data_stamp()));
                Ok(Statx { entry, btime, flags: inode.flags(), data_stamp })
            })
            .await
    }

    /// Replaces the flags. The caller checks ownership and `CAP_LINUX_IMMUTABLE`.
    ///
    /// # Errors
    /// [`Error::NotPermitted`] if other flags change while the inode stays immutable;
    /// [`Error::NotSupported`] if [`Features::INODE_FLAGS`] cannot be enabled.
    pub async fn set_flags(&self, ino: InodeNo, flags: InodeFlags) -> Result<Entry, Error> {
        let kernel = self.ctx.kernel.read().clone();
        if let Some(kernel) =
            kernel.filter(|_| protects(flags) && self.may_have_dirty_mappings(ino))
        {
            // Write back the pages that were modified through mappings while that is still allowed.
            kernel.drop_pages(ino, &|| self.cached_size(ino)).await;
        }
        self.features
            .run_with_feature(Features::INODE_FLAGS, |tx| {
                tx.prepare_change()?;
                tx.hold(ino.lock(), Mode::Exclusive)?;
                tx.check_guard(ino, None)?;
                let old = tx.live(ino)?.flags();
                if flags != old {
                    permit_if(!(old & flags).contains(InodeFlags::IMMUTABLE))?;
                    tx.require(Features::INODE_FLAGS)?;
                }
                let now = tx.now();
                let inode = tx.inode_mut(ino)?;
                inode.set_flags(flags);
                inode.touch_attributes(now);
                tx.entry(ino, self.ctx.valid_until())
            })
            .await
    }

    /// Checks that the flags allow opening `ino` for writing, with `append` only at the end.
    ///
    /// # Errors
    /// [`Error::NotPermitted`], [`Error::Stale`].
    pub async fn check_open_for_write(&self, ino: InodeNo, append: bool) -> Result<(), Error> {
        // An append can be forwarded, so the lock may stay where it is.
        let may_forward = append && self.policy.uses_loans();
        let is_writer = !may_forward && self.journal.ring().is_some();
        let check = |tx: &mut Tx<'_>| {
            // The write follows. A shared lock first would make the last writer hand over twice.
            if is_writer && !tx.is_held(ino.lock(), Mode::Shared) {
                tx.hold(ino.lock(), Mode::Exclusive)?;
            }
            tx.check_change(ino, append)?;
            tx.check_guard(ino, None)
        };
        if may_forward {
            self.driver.run_reading(Access::Operation, check).await
        } else {
            self.driver.run(check).await
        }
    }
}

/// Whether `flags` make an inode immutable or append-only.
pub(super) const fn protects(flags: InodeFlags) -> bool {
    flags.contains(InodeFlags::IMMUTABLE) || flags.contains(InodeFlags::APPEND)
}

fn permit_if(allowed: bool) -> Result<(), Stop> {
    if allowed { Ok(()) } else { Err(Error::NotPermitted.into()) }
}

impl Tx<'_> {
    /// Refuses any change of an immutable inode, and of an append-only one unless `only_adds`.
    fn check_change(&mut self, ino: InodeNo, only_adds: bool) -> Result<(), Stop> {
        let flags = self.live(ino)?.flags();
        permit_if(if only_adds { !flags.contains(InodeFlags::IMMUTABLE) } else { !protects(flags) })
    }

    /// Refuses an immutable inode.
    pub(super) fn check_mutable(&mut self, ino: InodeNo) -> Result<(), Stop> {
        self.check_change(ino, true)
    }

    /// Refuses an immutable or append-only inode.
    pub(super) fn check_unprotected(&mut self, ino: InodeNo) -> Result<(), Stop> {
        self.check_change(ino, false)
    }

    /// Checks that the entry `name` for `ino` in `dir` may be removed, replaced or renamed.
    pub(super) fn check_unlink(
        &mut self,
        dir: InodeNo,
        name: &[u8],
        ino: InodeNo,
    ) -> Result<(), Stop> {
        self.check_unprotected(dir)?;
        // The change needs the exclusive lock; reading under a shared one would cost a round trip.
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.check_unprotected(ino)?;
        self.check_guard(ino, Some((dir, name)))
    }

    /// Checks a write at `offset`, or with `None` at the end of the file.
    pub(crate) fn check_write(&mut self, ino: InodeNo, offset: Option<u64>) -> Result<(), Stop> {
        if !protects(self.live(ino)?.flags()) {
            return Ok(());
        }
        let size = self.state.cache.inode(ino).map(|cached| cached.size);
        self.check_change(ino, offset.is_none() || offset == size)
    }

    /// Checks a `fallocate`. An append-only file allows preallocation only.
    pub(crate) fn check_allocate(&mut self, ino: InodeNo, what: Allocate) -> Result<(), Stop> {
        self.check_change(ino, matches!(what, Allocate::Reserve { .. }))
    }

    /// Checks a `setattr`. An append-only inode allows only setting both times to the present.
    pub(super) fn check_setattr(&mut self, ino: InodeNo, set: &SetAttributes) -> Result<(), Stop> {
        let empty = SetAttributes { strip: set.strip, ..SetAttributes::default() };
        let now = Some(SetTime::Now);
        let touch = SetAttributes { atime: now, mtime: now, ..empty };
        self.check_change(ino, *set == empty || *set == touch)
    }
}

//! `setattr`, truncation, and the removal of privileges.

use blockstore::PAGE;
use lockservice::Mode;

use super::{PERMISSIONS, SETGID, SETUID, stamp};
use crate::{
    cache::state::allocation::Edit,
    error::Error,
    fs::Fs,
    layout::{
        geometry::{InodeNo, MAX_SIZE},
        inode::FileType,
    },
    txn::{Access, Effect, Need, Stop, Tx},
    types::{Entry, SetAttributes, SetTime},
};

impl Fs {
    /// Changes the attributes of `ino`, including its size.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::IsDirectory`]; [`Error::Invalid`] for a time with a billion
    /// nanoseconds or more; [`Error::NotPermitted`] if the inode's flags forbid the change.
    #[world::compile_once]
    pub async fn setattr(&self, ino: InodeNo, set: SetAttributes) -> Result<Entry, Error> {
        if set.size.is_some_and(|size| size > MAX_SIZE) {
            return Err(Error::TooLarge);
        }
        let is_invalid = |time| matches!(time, Some(SetTime::At(at)) if at.nanos >= 1_000_000_000);
        if is_invalid(set.atime) || is_invalid(set.mtime) {
            return Err(Error::Invalid);
        }
        // A size change must pass open gates: the kernel writes back no mapped page while it waits
        // for one, and a revocation may be waiting for such a page.
        let access = if set.size.is_some() { Access::Io } else { Access::Operation };
        self.driver
            .run_as(access, |tx| {
                tx.prepare_change()?;
                tx.hold(ino.lock(), Mode::Exclusive)?;
                tx.check_setattr(ino, &set)?;
                tx.check_guard(ino, None)?;
                if let Some(size) = set.size {
                    tx.prepare_resize(ino, size)?;
                    tx.drop_capabilities(ino)?;
                }
                let now = tx.now();
                tx.set_mode(ino, &set)?;
                let inode = tx.inode_mut(ino)?;
                inode.uid = set.uid.unwrap_or(inode.uid);
                inode.gid = set.gid.unwrap_or(inode.gid);
                let time = |set: SetTime| match set {
                    SetTime::Now => now,
                    SetTime::At(at) => stamp(at),
                };
                inode.atime = set.atime.map_or(inode.atime, time);
                let resized = set.size.map(|_| now);
                inode.mtime = set.mtime.map(time).or(resized).unwrap_or(inode.mtime);
                match (set.mtime, set.size) {
                    (None, None) => inode.touch_attributes(now),
                    _ => inode.set_ctime(now, now),
                }
                if let Some(size) = set.size {
                    tx.resize(ino, size)?;
                }
                let is_being_revoked = tx.state.gates.blocks(ino.lock(), Mode::Shared);
                tx.entry(
                    ino,
                    if is_being_revoked {
                        self.ctx.world.clock.now()
                    } else {
                        self.ctx.valid_until()
                    },
                )
            })
            .await
    }

    /// Removes the file capabilities of a file that is being written, and with `bits` also the
    /// setuid and setgid bits. Returns whether the mode changed.
    ///
    /// # Errors
    /// [`Error::Stale`].
    pub async fn kill_privileges(&self, ino: InodeNo, bits: bool) -> Result<bool, Error> {
        self.driver.run_io(|tx| Ok(tx.kill_privileges(ino, bits)?.0)).await
    }

    /// As [`Fs::kill_privileges`] with `bits`. A set-group-id bit without group execute permission
    /// is also cleared, unless `may_keep_setgid` returns `true` for the file's group: the caller is
    /// a member or has `CAP_FSETID`. Only such a file calls the function, and with no mutex held.
    ///
    /// # Errors
    /// [`Error::Stale`]; [`Error::NotPermitted`] for an immutable file.
    pub async fn strip_privileges(
        &self,
        ino: InodeNo,
        may_keep_setgid: impl FnOnce(u32) -> bool + Send,
    ) -> Result<bool, Error> {
        let (changed, setgid) = self.driver.run_io(|tx| tx.kill_privileges(ino, true)).await?;
        if setgid.is_none_or(may_keep_setgid) {
            return Ok(changed);
        }
        self.driver
            .run_io(|tx| {
                tx.hold(ino.lock(), Mode::Exclusive)?;
                tx.check_mutable(ino)?;
                tx.inode_mut(ino)?.mode &= !SETGID;
                Ok(true)
            })
            .await
    }
}

/// `mode` without the bits that let a program run as another user or group.
const fn without_privileges(mode: u32) -> u32 {
    // Without group execute permission, setgid means mandatory locking and is kept.
    mode & !(SETUID | if mode & 0o010 != 0 { SETGID } else { 0 })
}

/// The pages that a truncation to `size` removes.
const fn truncation(size: u64) -> Edit<'static> {
    Edit::Remove(size.div_ceil(PAGE)..u64::MAX)
}

impl Tx<'_> {
    /// Does [`Fs::kill_privileges`]. Also returns the group of a file that keeps its set-group-id
    /// bit.
    fn kill_privileges(&mut self, ino: InodeNo, bits: bool) -> Result<(bool, Option<u32>), Stop> {
        self.hold(ino.lock(), Mode::Exclusive)?;
        let inode = self.live(ino)?;
        let mode = inode.mode;
        let gid = inode.gid;
        let is_plain = mode & (SETUID | SETGID) == 0 && !inode.has_xattrs();
        if is_plain || inode.file_type() == Some(FileType::Directory) {
            return Ok((false, None));
        }
        self.check_mutable(ino)?;
        self.drop_capabilities(ino)?;
        let kept = if bits { without_privileges(mode) } else { mode };
        if kept != mode {
            self.inode_mut(ino)?.mode = kept;
        }
        Ok((kept != mode, (kept & SETGID != 0).then_some(gid)))
    }

    /// Whether a write may have to remove a set-id bit or file capabilities.
    pub(super) fn has_privileges(&mut self, ino: InodeNo) -> Result<bool, Stop> {
        Ok(self.live(ino)?.mode & (SETUID | SETGID) != 0 || self.has_capabilities(ino)?)
    }

    /// Applies the mode in `set`, or else removes privileges if `set` requires that.
    fn set_mode(&mut self, ino: InodeNo, set: &SetAttributes) -> Result<(), Stop> {
        if let Some(mode) = set.mode {
            self.update_acl_mode(ino, mode)?;
            let inode = self.inode_mut(ino)?;
            inode.mode = inode.mode & !PERMISSIONS | mode & PERMISSIONS;
            return Ok(());
        }
        let kills_privileges = set.strip || set.uid.is_some() || set.gid.is_some();
        if kills_privileges && self.live(ino)?.file_type() != Some(FileType::Directory) {
            self.drop_capabilities(ino)?;
            let inode = self.inode_mut(ino)?;
            inode.mode = without_privileges(inode.mode);
        }
        Ok(())
    }

    /// Stops the attempt unless [`Tx::resize`] has everything that it needs.
    pub(super) fn prepare_resize(&mut self, ino: InodeNo, size: u64) -> Result<(), Stop> {
        match self.live(ino)?.file_type() {
            Some(FileType::Regular) => {}
            Some(FileType::Directory) => return Err(Error::IsDirectory.into()),
            _ => return Err(Error::Invalid.into()),
        }
        self.admit_size(ino, size)?;
        self.prepare_change()?;
        self.pay_for_inode(ino)?;
        self.pay_for_discard(ino, size, u64::MAX)?;
        let cached = &self.state.cache[ino];
        if cached.busy && size < cached.size {
            return Err(Need::Idle(ino).into());
        }
        if size > cached.size {
            let space = cached.growth_space(size);
            self.need_last_page(ino)?;
            self.charge_metadata(space)?;
        }
        let cached = &self.state.cache[ino];
        if 0 < size && size < cached.inode.size {
            self.need_allocation_map(ino)?;
            self.need_journal_space(ino, &truncation(size))?;
        }
        Ok(())
    }

    /// Truncates a file or extends it with zeros. Cannot stop after [`Tx::prepare_resize`].
    pub(super) fn resize(&mut self, ino: InodeNo, size: u64) -> Result<(), Stop> {
        let shrinks = size < self.inode(ino)?.size;
        if shrinks {
            self.edit_allocation(ino, &truncation(size), size)?;
        }
        let inode = self.inode_mut(ino)?;
        inode.size = inode.size.min(size);
        // Also if only unwritten data goes: it may have kept the extents of an earlier truncation.
        if inode.has_extents_past_eof() {
            self.effects.push(Effect::Truncated(ino));
        }
        let now = self.ctx.world.clock.now();
        let state = &mut *self.state;
        if state.cache.inode(ino).is_some_and(|cached| size > cached.size) {
            state.cache.dirty_last_page(ino);
        }
        state.cache.update_pages(ino, |pages| pages.truncate(size));
        if state.cache.inode(ino).is_some_and(|cached| size < cached.size) {
            state.written.truncate(ino, size, state.journal.last_change());
        }
        state.journal_receipts(ino, |offset| offset >= size);
        let Some(cached) = state.cache.inode_mut(ino) else { return Ok(()) };
        cached.stale_past_eof |= shrinks && cached.inode.extents().next().is_some();
        cached.size = size;
        if shrinks {
            cached.inode.size = size;
        }
        state.update_writeback_queue(ino, now);
        Ok(())
    }

    /// Stops the attempt until the file's last page is cached, if extending the file must rewrite
    /// it.
    pub(super) fn need_last_page(&self, ino: InodeNo) -> Result<(), Stop> {
        match self.state.cache.missing_last_page(ino) {
            Some(page) => Err(Need::Data(ino, page, 1).into()),
            None => Ok(()),
        }
    }
}

//! Changing attributes, the size among them.

use blockstore::PAGE;
use bytes::Bytes;
use lockservice::Mode;

use super::{PERMISSIONS, SETGID, SETUID, stamp};
use crate::{
    error::Error,
    fs::Fs,
    layout::{
        geometry::{InodeNo, MAX_SIZE, run_start},
        inode::FileType,
    },
    state::{
        State,
        cache::{allocation::Edit, evict::Key},
    },
    txn::{Access, After, Need, Stop, Tx},
    types::{Entry, SetAttributes, SetTime},
};

impl Fs {
    /// Changes attributes, the size among them.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::IsDirectory`]; [`Error::Invalid`] for a time with a billion
    /// nanoseconds or more; [`Error::NotPermitted`] as the inode's flags say.
    pub async fn setattr(&self, ino: InodeNo, set: SetAttributes) -> Result<Entry, Error> {
        if set.size.is_some_and(|size| size > MAX_SIZE) {
            return Err(Error::TooLarge);
        }
        let is_invalid = |time| matches!(time, Some(SetTime::At(at)) if at.nanos >= 1_000_000_000);
        if is_invalid(set.atime) || is_invalid(set.mtime) {
            return Err(Error::Invalid);
        }
        // While it waits for a change of size the kernel gives no mapped page back, and a revocation may wait for one.
        let access = if set.size.is_some() { Access::Io } else { Access::Operation };
        self.run_inner(access, |tx| {
            tx.changing()?;
            tx.hold(ino.lock(), Mode::Exclusive)?;
            tx.check_setattr(ino, &set)?;
            if let Some(size) = set.size {
                tx.can_resize(ino, size)?;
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
            inode.ctime = now;
            if let Some(size) = set.size {
                tx.resize(ino, size)?;
            }
            let is_going = tx.state.gates.shut(ino.lock(), Mode::Shared, false);
            tx.entry(ino, if is_going { self.world.clock.now() } else { self.valid_until() })
        })
        .await
    }

    /// Takes its capabilities away from a file that somebody writes to, and with `bits` also the set-user-id and set-group-id
    /// bits. Says whether it lost any of these bits.
    ///
    /// # Errors
    /// [`Error::Stale`].
    pub async fn kill_privileges(&self, ino: InodeNo, bits: bool) -> Result<bool, Error> {
        self.run_io(|tx| Ok(tx.kill_privileges(ino, bits)?.0)).await
    }

    /// As [`Fs::kill_privileges`] with `bits`. A set-group-id bit without group execute permission is also
    /// cleared, unless `may_keep_setgid` returns `true` for the file's group: the caller is a
    /// member or has `CAP_FSETID`. Only such a file calls the function, and with no mutex held.
    ///
    /// # Errors
    /// [`Error::Stale`]; [`Error::NotPermitted`] for an immutable file.
    pub async fn strip_privileges(
        &self,
        ino: InodeNo,
        may_keep_setgid: impl FnOnce(u32) -> bool + Send,
    ) -> Result<bool, Error> {
        let (changed, setgid) = self.run_io(|tx| tx.kill_privileges(ino, true)).await?;
        if setgid.is_none_or(may_keep_setgid) {
            return Ok(changed);
        }
        self.run_io(|tx| {
            tx.hold(ino.lock(), Mode::Exclusive)?;
            tx.check_mutable(ino)?;
            tx.inode_mut(ino)?.mode &= !SETGID;
            Ok(true)
        })
        .await
    }
}

/// `mode` without what lets a program run as somebody else.
const fn stripped(mode: u32) -> u32 {
    // Without the right to execute, set-group-id means mandatory locks and stays.
    mode & !(SETUID | if mode & 0o010 != 0 { SETGID } else { 0 })
}

/// The pages that a truncation to `size` removes.
const fn truncation(size: u64) -> Edit<'static> {
    Edit::Remove(size.div_ceil(PAGE)..u64::MAX)
}

impl Tx<'_> {
    /// Does [`Fs::kill_privileges`]. Also returns the group of a file that keeps its set-group-id bit.
    fn kill_privileges(&mut self, ino: InodeNo, bits: bool) -> Result<(bool, Option<u32>), Stop> {
        self.hold(ino.lock(), Mode::Exclusive)?;
        let inode = self.live(ino)?;
        let (mode, gid) = (inode.mode, inode.gid);
        let is_plain = mode & (SETUID | SETGID) == 0 && !inode.has_xattrs();
        if is_plain || inode.file_type() == Some(FileType::Directory) {
            return Ok((false, None));
        }
        self.check_mutable(ino)?;
        self.drop_capabilities(ino)?;
        let kept = if bits { stripped(mode) } else { mode };
        if kept != mode {
            self.inode_mut(ino)?.mode = kept;
        }
        Ok((kept != mode, (kept & SETGID != 0).then_some(gid)))
    }

    /// The mode as `set` has it, and what follows from it.
    fn set_mode(&mut self, ino: InodeNo, set: &SetAttributes) -> Result<(), Stop> {
        if let Some(mode) = set.mode {
            self.relist(ino, mode)?;
            let inode = self.inode_mut(ino)?;
            inode.mode = inode.mode & !PERMISSIONS | mode & PERMISSIONS;
            return Ok(());
        }
        let strips = set.strip || set.uid.is_some() || set.gid.is_some();
        if strips && self.live(ino)?.file_type() != Some(FileType::Directory) {
            self.drop_capabilities(ino)?;
            let inode = self.inode_mut(ino)?;
            inode.mode = stripped(inode.mode);
        }
        Ok(())
    }

    /// Nothing is missing for [`Tx::resize`].
    pub(super) fn can_resize(&mut self, ino: InodeNo, size: u64) -> Result<(), Stop> {
        match self.live(ino)?.file_type() {
            Some(FileType::Regular) => {}
            Some(FileType::Directory) => return Err(Error::IsDirectory.into()),
            _ => return Err(Error::Invalid.into()),
        }
        let slot = &self.state.inodes[&ino];
        if slot.writing && size < slot.size {
            return Err(Need::Quiet(ino).into());
        }
        if size > slot.size {
            self.state.edge(ino)?;
        }
        if 0 < size && size < slot.inode.size {
            self.need_allocation_map(ino)?;
            self.need_journal_room(ino, &truncation(size))?;
        }
        Ok(())
    }

    /// Cuts a file off, or grows it with zeros; cannot fail after [`Tx::can_resize`].
    pub(super) fn resize(&mut self, ino: InodeNo, size: u64) -> Result<(), Stop> {
        let cut = size < self.inode(ino)?.size;
        if cut {
            self.edit_allocation(ino, &truncation(size), size)?;
        }
        let inode = self.inode_mut(ino)?;
        inode.size = inode.size.min(size);
        let first = inode.first_class;
        let spare = inode.runs().any(|(index, _)| run_start(first, index) >= size);
        if cut && spare {
            self.after.push(After::Trim(ino));
        }
        let now = self.fs.world.clock.now();
        let state = &mut *self.state;
        if state.inodes.get(&ino).is_some_and(|slot| size > slot.size) {
            state.square_edge(ino);
        }
        let Some(slot) = state.inodes.get_mut(&ino) else { return Ok(()) };
        let delta = slot.data.cut(size);
        slot.ragged |= cut && slot.inode.runs().next().is_some();
        slot.size = size;
        if cut {
            slot.inode.size = size;
        }
        state.account(delta);
        state.note_dirty(ino, now);
        Ok(())
    }
}

impl State {
    /// Before a file grows: if the disk may have bytes behind its end in the page that its end is
    /// in, that page must be in memory, to be written again with zeros there.
    pub(crate) fn edge(&self, ino: InodeNo) -> Result<(), Stop> {
        let Some(slot) = self.inodes.get(&ino) else { return Ok(()) };
        let page = slot.size / PAGE;
        let inside = slot.size % PAGE > 0;
        if inside && slot.ragged && slot.data.get(page).is_none() && slot.on_disk(page) {
            return Err(Need::Data(ino, page, 1).into());
        }
        Ok(())
    }

    /// A file grows: the page that its end was in is written again; see [`State::edge`].
    pub(crate) fn square_edge(&mut self, ino: InodeNo) {
        let number = self.number();
        let Some(slot) = self.inodes.get_mut(&ino) else { return };
        let page = slot.size / PAGE;
        if slot.size % PAGE == 0 || !slot.ragged {
            return;
        }
        let Some(bytes) = slot.data.get(page).map(|page| page.bytes.clone()) else { return };
        self.put_dirty(ino, page, bytes, number);
    }

    /// Puts a file page in place that the disk does not have.
    pub(crate) fn put_dirty(&mut self, ino: InodeNo, page: u64, bytes: Bytes, number: u64) {
        let Some(slot) = self.inodes.get_mut(&ino) else { return };
        if slot.data.get(page).is_none() {
            self.clock.push_back(Key::Data(ino, page, number));
        }
        let delta = slot.data.put(page, bytes, Some(number), number);
        self.account(delta);
    }
}

//! The public operations of [`crate::Fs`]. Each POSIX operation is a transaction (see `txn`) that
//! first reads and then changes, so other mounts see it entirely or not at all. The driver does the
//! waiting and the disk I/O.

pub(crate) mod acl;
mod attr;
mod conditional;
mod create;
mod fallocate;
mod file;
mod flags;
mod handle;
mod lifecycle;
pub(crate) mod lookup;
pub(crate) mod monitoring;
mod open_files;
mod outage;
mod readdir;
mod reconnect;
pub(crate) mod removal_stamp;
mod remove;
mod rename;
mod replica;
mod settings;
mod sharing;
mod snapshot_tree;
mod snapshots;
mod statfs;
pub(crate) mod sync;
pub(crate) mod xattr;

use world::{Time, Wall};

use crate::{
    cache::state::allocation::BLOCKS_PER_PAGE,
    error::Error,
    layout::{
        geometry::InodeNo,
        inode::{FileType, Inode, Timestamp},
    },
    sharing::state::loans::borrowed::FileSize,
    txn::{
        Effect, Stop, Tx,
        guard::{self, Subject},
    },
    types::{Attributes, Entry, Kind},
};

/// The bits of a mode other than the file type.
const PERMISSIONS: u32 = 0o7777;
/// The setuid bit.
pub const SETUID: u32 = 0o4000;
/// The setgid bit.
pub const SETGID: u32 = 0o2000;

const fn wall(stamp: Timestamp) -> Wall {
    Wall { seconds: stamp.seconds, nanos: stamp.nanos }
}

const fn stamp(wall: Wall) -> Timestamp {
    Timestamp { seconds: wall.seconds, nanos: wall.nanos }
}

/// Converts an on-disk file type to the public one.
pub(crate) const fn kind_of(file_type: FileType) -> Kind {
    match file_type {
        FileType::Regular => Kind::File,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        FileType::Fifo => Kind::Fifo,
        FileType::Socket => Kind::Socket,
        FileType::Character => Kind::CharDevice,
        FileType::Block => Kind::BlockDevice,
    }
}

/// The inverse of [`kind_of`].
const fn type_of(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::Regular,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::Fifo,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::Character,
        Kind::BlockDevice => FileType::Block,
    }
}

/// `cached` is the size of a cached or borrowed regular file.
fn attributes(ino: InodeNo, inode: &Inode, cached: Option<FileSize>) -> Attributes {
    let is_directory = inode.file_type() == Some(FileType::Directory);
    // Dirty pages count as blocks even before they are allocated.
    let FileSize { bytes: size, unallocated_pages } =
        cached.unwrap_or(FileSize { bytes: inode.size, unallocated_pages: 0 });
    Attributes {
        ino,
        generation: u64::from(inode.generation),
        kind: inode.file_type().map_or(Kind::File, kind_of),
        mode: inode.mode & PERMISSIONS,
        uid: inode.uid,
        gid: inode.gid,
        nlink: inode.links,
        // On disk, a directory's size is its number of entries, but programs expect bytes.
        size: if is_directory { 4096.max(size * 32) } else { size },
        blocks: inode.blocks.saturating_add(unallocated_pages * BLOCKS_PER_PAGE),
        rdev: inode.device,
        atime: wall(inode.atime),
        mtime: wall(inode.mtime),
        ctime: wall(inode.ctime),
    }
}

impl Tx<'_> {
    /// The attributes of `ino`, which must not be free.
    fn entry(&mut self, ino: InodeNo, valid_until: Time) -> Result<Entry, Stop> {
        self.live(ino)?;
        let cached = self.state.cache.inode(ino).filter(|cached| cached.is_regular());
        let size = cached.map(|cached| FileSize {
            bytes: cached.size,
            unallocated_pages: cached.data.unallocated(),
        });
        let size = self.loan(ino).map_or(size, |loan| loan.size);
        let valid_until = self.limit_to_loans(valid_until);
        let number = self.state.replica_files.kernel_number(ino);
        let inode = self.inode(ino)?;
        Ok(Entry { attributes: attributes(number, inode, size), valid_until })
    }

    /// Asks the caller's guard, if it has one, about a change of `ino` or the removal of its `entry`.
    fn check_guard(&mut self, ino: InodeNo, entry: Option<(InodeNo, &[u8])>) -> Result<(), Stop> {
        let Some(guard) = guard::current() else { return Ok(()) };
        let acl = if guard.needs_acl() { self.xattr(ino, acl::ACCESS)? } else { None };
        let entry = match entry {
            Some((dir, name)) => Some((attributes(dir, self.live(dir)?, None), name)),
            None => None,
        };
        let inode = self.live(ino)?;
        let acl = acl.as_deref().unwrap_or_default();
        let subject =
            Subject { file: attributes(ino, inode, None), flags: inode.flags(), acl, entry };
        if guard.allows(&subject) { Ok(()) } else { Err(Error::Stale.into()) }
    }

    /// Updates the times of `dir` after an entry was added or removed.
    fn update_directory_times(&mut self, dir: InodeNo) -> Result<(), Stop> {
        let now = self.now();
        let inode = self.inode_mut(dir)?;
        inode.mtime = now;
        inode.set_ctime(now, now);
        Ok(())
    }

    /// Removes one link of `ino`, or all links of a directory. Without links, the inode is freed or
    /// becomes an orphan.
    fn drop_link(&mut self, ino: InodeNo) -> Result<(), Stop> {
        let now = self.now();
        let inode = self.inode_mut(ino)?;
        inode.touch_attributes(now);
        let is_directory = inode.file_type() == Some(FileType::Directory);
        inode.links = if is_directory { 0 } else { inode.links.saturating_sub(1) };
        if inode.links > 0 {
            return Ok(());
        }
        let has_no_extents = inode.extents().next().is_none() && !inode.has_xattrs();
        if !is_directory {
            self.pay_for_discard(ino, 0, u64::MAX)?;
        }
        self.unlink_from_quota(ino)?;
        if self.state.open_files.is_referenced(ino)
            && guard::current().is_some_and(|it| it.keeps(ino))
        {
            self.effects.push(Effect::Kept(ino));
            return self.set_orphan(ino, true);
        }
        let is_busy = self.state.cache.is_busy(ino);
        let is_open = self.state.open_files.is_open(ino);
        if has_no_extents && !is_busy && !is_open && self.ctx.is_sole_user(ino) {
            return self.free_inode(ino);
        }
        self.set_orphan(ino, true)
    }

    /// Adds `ino` to the orphan bitmap, or removes it from there.
    fn set_orphan(&mut self, ino: InodeNo, orphan: bool) -> Result<(), Stop> {
        let segment = ino.segment();
        self.bitmap_mut(segment.orphan_map(), segment.inode_map_lock())?.put(ino.index(), orphan);
        self.effects.push(if orphan { Effect::Unlinked(ino) } else { Effect::Linked(ino) });
        Ok(())
    }

    /// Adds one to the link count of `ino`.
    fn add_link(&mut self, ino: InodeNo) -> Result<(), Stop> {
        let inode = self.inode_mut(ino)?;
        inode.links = inode.links.checked_add(1).ok_or(Error::TooManyLinks)?;
        Ok(())
    }
}

//! The types of the public interface: inode kinds, attributes, directory entries and the arguments
//! of operations.

use bytes::Bytes;
use world::{Time, Wall};

pub use crate::layout::{geometry::InodeNo, inode::InodeFlags};

/// The type of an inode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// The attributes that `stat` reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attributes {
    /// The inode.
    pub ino: InodeNo,
    /// Distinguishes files that reuse an inode number.
    pub generation: u64,
    /// The type.
    pub kind: Kind,
    /// Permission bits with setuid, setgid and sticky (07777).
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The link count. A directory has 2, plus one for each subdirectory.
    pub nlink: u32,
    /// The size in bytes.
    pub size: u64,
    /// 512-byte blocks in use.
    pub blocks: u64,
    /// The device number of a device inode.
    pub rdev: u32,
    /// The last access, as far as it was recorded: at most with `relatime` precision.
    pub atime: Wall,
    /// Last change of the content.
    pub mtime: Wall,
    /// Last change of the inode.
    pub ctime: Wall,
}

/// The attributes of an inode, and how long they may be cached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The attributes.
    pub attributes: Attributes,
    /// The end of the lease under which they were read, less the safety margin, by the local clock.
    pub valid_until: Time,
}

/// What `statx` reports beyond `stat`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Statx {
    /// The attributes that `stat` reports.
    pub entry: Entry,
    /// When the inode was created.
    pub btime: Wall,
    /// The flags that `chattr` sets.
    pub flags: InodeFlags,
    pub(crate) data_stamp: Wall,
}

/// The result of a lookup. Both outcomes may be cached until their `valid_until`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lookup {
    /// The name exists.
    Found(Entry),
    /// The name does not exist.
    Absent {
        /// The time until which this result may be cached.
        valid_until: Time,
    },
}

/// A new value for a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetTime {
    /// The current time.
    Now,
    /// The given time.
    At(Wall),
}

/// The changes for [`crate::Fs::setattr`]. `None` leaves an attribute as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SetAttributes {
    /// Permission bits (07777).
    pub mode: Option<u32>,
    /// The owner.
    pub uid: Option<u32>,
    /// The group.
    pub gid: Option<u32>,
    /// The size. The file is truncated, or extended with zeros.
    pub size: Option<u64>,
    /// Last access.
    pub atime: Option<SetTime>,
    /// Last change of the content.
    pub mtime: Option<SetTime>,
    /// Clears the setuid bit, the setgid bit of a group-executable file, and file capabilities. A
    /// change of the owner or group implies this.
    pub strip: bool,
}

/// The identity of a process that creates an inode. The kernel checks permissions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Caller {
    /// The owner of the new inode.
    pub uid: u32,
    /// Its group, unless the directory's setgid bit says otherwise.
    pub gid: u32,
    /// Permission bits to clear, unless the directory has a default ACL.
    pub umask: u32,
}

/// The inode that [`crate::Fs::make`] creates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The type.
    pub kind: Kind,
    /// Permission bits (07777), before the caller's umask.
    pub mode: u32,
    /// The device number, for a device.
    pub rdev: u32,
    /// The target, for a symbolic link.
    pub target: Bytes,
}

impl Node {
    /// A regular file with permission bits `mode`.
    #[must_use]
    pub const fn file(mode: u32) -> Self {
        Self { kind: Kind::File, mode, rdev: 0, target: Bytes::new() }
    }

    /// A directory with permission bits `mode`.
    #[must_use]
    pub const fn directory(mode: u32) -> Self {
        Self { kind: Kind::Directory, mode, rdev: 0, target: Bytes::new() }
    }

    /// A symbolic link to `target`.
    #[must_use]
    pub const fn symlink(target: Bytes) -> Self {
        Self { kind: Kind::Symlink, mode: 0o777, rdev: 0, target }
    }
}

/// Whether an extended attribute may already exist when it is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum XattrMode {
    /// Creates or replaces the attribute.
    #[default]
    Set,
    /// Fails with `EEXIST` if the attribute exists.
    Create,
    /// Fails with `ENODATA` if the attribute does not exist.
    Replace,
}

/// What [`crate::Fs::allocate`] does to a range of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Allocate {
    /// Checks that there is space for the range.
    Reserve {
        /// The file does not grow to the end of the range.
        keep_size: bool,
    },
    /// Makes the range a hole, without changing the size.
    Punch,
    /// Makes the range read as zeros.
    Zero {
        /// The file does not grow to the end of the range.
        keep_size: bool,
    },
}

/// What `rename` does when the new name exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RenameMode {
    /// The existing entry is replaced, as POSIX specifies.
    Replace,
    /// `EEXIST` (RENAME_NOREPLACE).
    NoReplace,
    /// The two entries are swapped (RENAME_EXCHANGE).
    Exchange,
}

/// What [`crate::Fs::change_entry_if`] does to a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryChange {
    /// Names an open file from [`crate::Fs::create_unnamed`], in place of any other file. Its ctime
    /// becomes its mtime, so the two differ after any later change that restores the mtime.
    Link(InodeNo),
    /// Creates a directory with these permission bits.
    MakeDirectory(u32, Caller),
    /// Removes a file or an empty directory.
    Remove,
}

/// An entry of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirEntry {
    /// The inode.
    pub ino: InodeNo,
    /// The type.
    pub kind: Kind,
    /// The name.
    pub name: Bytes,
    /// The position from which to continue after this entry. It stays valid while the directory
    /// changes.
    pub cookie: u64,
    /// The attributes, if they were requested and were available without waiting for other mounts.
    pub entry: Option<Entry>,
}

/// What `statfs` reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Statfs {
    /// The block size in bytes, which is the unit of `blocks` and `free`.
    pub block_size: u32,
    /// Total blocks.
    pub blocks: u64,
    /// Free blocks.
    pub free: u64,
    /// Total inodes.
    pub inodes: u64,
    /// Free inodes.
    pub free_inodes: u64,
    /// The maximum length of a name.
    pub name_max: u32,
}

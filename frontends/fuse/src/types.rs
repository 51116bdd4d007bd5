//! The argument and result types of [`FileSystem`](crate::FileSystem). They are independent of
//! fuser's types.

use std::time::Duration;

use world::Wall;

/// An inode number as the kernel knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ino(pub u64);

impl Ino {
    /// The root of the mount.
    pub const ROOT: Self = Self(1);
}

/// The file type of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Pipe,
    /// A Unix socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// The attributes of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// The inode number.
    pub ino: Ino,
    /// Distinguishes this inode from earlier ones with the same number.
    pub generation: u64,
    /// The file type.
    pub kind: Kind,
    /// Permission bits, including setuid, setgid and sticky.
    pub mode: u16,
    /// The link count.
    pub links: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Device number, for devices.
    pub rdev: u32,
    /// Size in bytes.
    pub size: u64,
    /// Allocated space, in units of 512 bytes.
    pub blocks: u64,
    /// Last access.
    pub atime: Wall,
    /// Last change of the content.
    pub mtime: Wall,
    /// Last change of the attributes.
    pub ctime: Wall,
}

/// A directory entry that was found or created. Each reply with an entry increments the inode's
/// lookup count, which the kernel later drops through [`crate::FileSystem::forget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The attributes of the inode.
    pub attributes: Attributes,
    /// How long the kernel may cache the name.
    pub name_for: Duration,
    /// How long the kernel may cache the attributes.
    pub attributes_for: Duration,
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The name exists.
    Entry(Entry),
    /// The name does not exist. The kernel may cache the negative entry for this long.
    Nothing(Duration),
}

/// One entry of a directory listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The inode number.
    pub ino: Ino,
    /// The file type.
    pub kind: Kind,
    /// The name.
    pub name: Vec<u8>,
    /// The position at which the listing resumes after this entry.
    pub cookie: u64,
    /// The attributes, if requested and available. Counts as one lookup, except for `.` and `..`.
    pub entry: Option<Entry>,
}

/// The credentials of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// User.
    pub uid: u32,
    /// Group.
    pub gid: u32,
}

/// The initial attributes of a new inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewNode {
    /// The file type.
    pub kind: Kind,
    /// The requested permission bits, before the umask is applied.
    pub mode: u16,
    /// The caller's umask. It applies unless the directory has a default ACL.
    pub umask: u16,
    /// Device number, for devices.
    pub rdev: u32,
    /// The creator.
    pub caller: Caller,
}

/// A time to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetTime {
    /// The current time.
    Now,
    /// The given time.
    At(Wall),
}

/// Attributes to change. Fields that are `None` are left unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetAttributes {
    /// Permission bits.
    pub mode: Option<u16>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Size.
    pub size: Option<u64>,
    /// Last access.
    pub atime: Option<SetTime>,
    /// Last change of the content.
    pub mtime: Option<SetTime>,
}

/// The flags of an `open` call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenFlags {
    /// Open for reading.
    pub read: bool,
    /// Open for writing.
    pub write: bool,
    /// `O_APPEND`.
    pub append: bool,
    /// `O_DIRECT`.
    pub direct: bool,
    /// `O_EXCL`.
    pub exclusive: bool,
    /// `O_TRUNC`. Only set on create; for an existing file the kernel sends a SETATTR instead.
    pub truncate: bool,
    /// The kernel opens the file to run it.
    pub execute: bool,
}

/// The options of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Append at the current end of the file. The kernel's offset may miss other mounts' appends.
    pub append: bool,
    /// Make the write durable before replying.
    pub sync: bool,
    /// Clear the setuid and setgid bits, because the writer lacks the privilege to keep them.
    pub strip: bool,
    /// The write is write-back of a shared mapping, so no process waits for the reply.
    pub mapped: bool,
}

/// The precondition for setting an extended attribute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum XattrMode {
    /// Create or replace the attribute.
    #[default]
    Set,
    /// The attribute must not exist.
    Create,
    /// The attribute must exist.
    Replace,
}

/// The mode of `fallocate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocate {
    /// Reserves space for the range, as far as the file system can. Extends a shorter file to the
    /// end of the range, unless `keep_size` is set.
    Reserve {
        /// Do not change the file size.
        keep_size: bool,
    },
    /// Deallocates the range, which then reads as zeros. The file size does not change.
    Punch,
    /// Zeroes the range. Extends a shorter file to the end of the range, unless `keep_size` is set.
    Zero {
        /// Do not change the file size.
        keep_size: bool,
    },
}

/// What `lseek` searches for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whence {
    /// `SEEK_DATA`.
    Data,
    /// `SEEK_HOLE`. The end of the file counts as a hole.
    Hole,
}

/// The type of an advisory lock request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKind {
    /// A shared lock.
    Read,
    /// An exclusive lock.
    Write,
    /// Releases the range.
    Unlock,
}

/// An advisory lock, from `fcntl` or `flock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLock {
    /// A process (POSIX locks), or an open file (flock and OFD locks).
    pub owner: u64,
    /// The process ID, for `F_GETLK`.
    pub process: u32,
    /// The first byte.
    pub first: u64,
    /// The last byte, inclusive.
    pub last: u64,
    /// The lock type.
    pub kind: LockKind,
}

/// How the kernel should treat an open file or directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Opened {
    /// The file handle, which the kernel passes with every request on the open file.
    pub handle: u64,
    /// Keep the cached pages, which are still valid.
    pub keep_cache: bool,
    /// Use direct I/O: reads and writes bypass the page cache.
    pub direct: bool,
    /// Send no FLUSH on close.
    pub skip_flush: bool,
}

/// How a rename treats an existing target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RenameFlags {
    /// Fail if the target exists.
    pub no_replace: bool,
    /// Swap the source and the target.
    pub exchange: bool,
}

/// Space usage, as `df` shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Unit of the block counts, in bytes.
    pub block_size: u32,
    /// Total blocks.
    pub blocks: u64,
    /// Free blocks.
    pub free: u64,
    /// Total inodes.
    pub inodes: u64,
    /// Free inodes.
    pub free_inodes: u64,
}

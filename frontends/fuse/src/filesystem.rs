//! The trait that a file system implements. Any method may be polled on an event-loop thread, so it
//! must not block, but it may await for as long as it needs.

use bytes::Bytes;
use world::Wall;

use crate::{
    Errno, Interrupted, Process, Result,
    types::{
        Allocate, Attributes, Caller, DirEntry, Entry, FileLock, Found, Ino, NewNode, OpenFlags,
        Opened, RenameFlags, SetAttributes, Space, Whence, WriteOptions, XattrMode,
    },
};

/// A request of `copy_file_range`.
#[derive(Clone, Copy, Debug)]
pub struct CopyRange {
    /// The inode and the handle to read.
    pub source: (Ino, u64),
    /// Where to start reading.
    pub source_offset: u64,
    /// The inode and the handle to write.
    pub target: (Ino, u64),
    /// Where to start writing.
    pub target_offset: u64,
    /// The most bytes to copy.
    pub length: u32,
    /// The caller.
    pub process: Process,
}

/// The operations that the kernel requests. Methods fail with an errno. A request that is pending
/// for longer than [`crate::Options::answer_within`] fails with `EIO`, and one whose caller is
/// killed fails with `EINTR`. See [`FileSystem::poll_cancelled`] for what then happens to the
/// operation.
///
/// A result must be computed in the same poll that returns it, because an invalidation waits only
/// for the polls that are in progress.
pub trait FileSystem: Send + Sync + 'static {
    /// Runs `poll`, which polls an operation whose request has already failed. The operation should
    /// clean up and fail, and must not begin a change: the kernel no longer orders it with other
    /// requests.
    fn poll_cancelled<T>(&self, poll: impl FnOnce() -> T) -> T {
        poll()
    }

    /// A counter that grows while write-back makes progress. No request times out while it does.
    fn progress(&self) -> u64;

    /// Called just before a request fails whose operation is still running.
    fn failing_early(&self, _call: crate::current_call::Call) {}

    /// Called after each reply, in the request's task, where [`metrics::waits::current`] returns the
    /// request's waits.
    fn completed(&self, _request: &crate::Completed) {}

    /// Looks up `name` in `parent`.
    fn lookup(&self, parent: Ino, name: &[u8]) -> impl Future<Output = Result<Found>> + Send;

    /// Looks up the inode of a file handle; `ESTALE` if there is none. `ino` can be any number.
    fn lookup_inode(&self, ino: Ino) -> impl Future<Output = Result<Entry>> + Send {
        let _ = ino;
        std::future::ready(Err(Errno::STALE))
    }

    /// Looks up the parent of a directory that was reached through a file handle.
    fn lookup_parent(&self, ino: Ino) -> impl Future<Output = Result<Entry>> + Send {
        let _ = ino;
        std::future::ready(Err(Errno::STALE))
    }

    /// FUSE_FORGET: the kernel drops `count` lookups of an inode.
    fn forget(&self, ino: Ino, count: u64);

    /// Returns the attributes of an inode and how long the kernel may cache them. The kernel passes
    /// a handle when it is about to read from the file or seek to its end.
    fn getattr(
        &self,
        ino: Ino,
        handle: Option<u64>,
        process: Process,
    ) -> impl Future<Output = Result<(Attributes, std::time::Duration)>> + Send;

    /// As [`FileSystem::getattr`], with the birth time if it is known.
    fn statx(
        &self,
        ino: Ino,
        handle: Option<u64>,
    ) -> impl Future<Output = Result<(Attributes, Option<Wall>, std::time::Duration)>> + Send {
        let _ = (ino, handle);
        std::future::ready(Err(Errno::NOSYS))
    }

    /// The `FS_*_FL` flags of a file or directory, as `lsattr` shows them.
    fn inode_flags(&self, ino: Ino) -> impl Future<Output = Result<u32>> + Send {
        let _ = ino;
        std::future::ready(Err(Errno::NOTTY))
    }

    /// Replaces the `FS_*_FL` flags. The kernel has checked the caller's privileges.
    fn set_inode_flags(&self, ino: Ino, flags: u32) -> impl Future<Output = Result<()>> + Send {
        let _ = (ino, flags);
        std::future::ready(Err(Errno::NOTTY))
    }

    /// Changes attributes. The file system, not the kernel, must clear the setuid and setgid bits when
    /// the owner changes, and with `clear_set_id`.
    fn setattr(
        &self,
        ino: Ino,
        process: Process,
        set: SetAttributes,
        clear_set_id: bool,
    ) -> impl Future<Output = Result<(Attributes, std::time::Duration)>> + Send;

    /// The target of a symbolic link.
    fn readlink(&self, ino: Ino) -> impl Future<Output = Result<Bytes>> + Send;

    /// Creates a directory, device, pipe, socket or regular file, without opening it.
    fn make(
        &self,
        parent: Ino,
        name: &[u8],
        new: NewNode,
    ) -> impl Future<Output = Result<Entry>> + Send;

    /// Creates and opens a file.
    fn create(
        &self,
        parent: Ino,
        name: &[u8],
        new: NewNode,
        flags: OpenFlags,
    ) -> impl Future<Output = Result<(Entry, Opened)>> + Send;

    /// Creates and opens a file without a name, for `O_TMPFILE`.
    fn create_unnamed(
        &self,
        parent: Ino,
        new: NewNode,
        flags: OpenFlags,
    ) -> impl Future<Output = Result<(Entry, Opened)>> + Send {
        let _ = (parent, new, flags);
        std::future::ready(Err(Errno::OPNOTSUPP))
    }

    /// Creates a symbolic link.
    fn symlink(
        &self,
        parent: Ino,
        name: &[u8],
        target: &[u8],
        caller: Caller,
    ) -> impl Future<Output = Result<Entry>> + Send;

    /// Creates a hard link.
    fn link(
        &self,
        ino: Ino,
        parent: Ino,
        name: &[u8],
    ) -> impl Future<Output = Result<Entry>> + Send;

    /// Removes a name.
    fn unlink(&self, parent: Ino, name: &[u8]) -> impl Future<Output = Result<()>> + Send;

    /// Removes an empty directory.
    fn rmdir(&self, parent: Ino, name: &[u8]) -> impl Future<Output = Result<()>> + Send;

    /// Renames a directory entry.
    fn rename(
        &self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        flags: RenameFlags,
    ) -> impl Future<Output = Result<()>> + Send;

    /// As [`FileSystem::rename`], and atomically leaves a whiteout of `caller` under the old name.
    fn rename_whiteout(
        &self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        flags: RenameFlags,
        caller: Caller,
    ) -> impl Future<Output = Result<()>> + Send {
        let _ = (from, to, flags, caller);
        std::future::ready(Err(Errno::INVAL))
    }

    /// Opens a file.
    fn open(&self, ino: Ino, flags: OpenFlags) -> impl Future<Output = Result<Opened>> + Send;

    /// Called when the last reference to an open file is gone. The kernel ignores errors.
    fn release(
        &self,
        ino: Ino,
        handle: u64,
        flags: OpenFlags,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Reads `length` bytes, or fewer at the end of the file.
    fn read(
        &self,
        ino: Ino,
        handle: u64,
        offset: u64,
        length: u32,
    ) -> impl Future<Output = Result<Vec<Bytes>>> + Send;

    /// As [`FileSystem::read`], for pages of the kernel's cache. The kernel keeps them locked until
    /// the reply, and pads a short reply with zeros.
    fn read_into_cache(
        &self,
        ino: Ino,
        handle: u64,
        offset: u64,
        length: u32,
        process: Process,
    ) -> impl Future<Output = Result<Vec<Bytes>>> + Send {
        let _ = process;
        self.read(ino, handle, offset, length)
    }

    /// Writes all of `bytes` at `offset`, or appends them. Returns the offset that was written.
    fn write(
        &self,
        ino: Ino,
        handle: u64,
        offset: u64,
        bytes: Bytes,
        options: WriteOptions,
        process: Process,
    ) -> impl Future<Output = Result<u64>> + Send;

    /// Called when a descriptor of the file is closed. `close` returns the error.
    fn flush(&self, ino: Ino, handle: u64) -> impl Future<Output = Result<()>> + Send;

    /// Fails if the open file `handle` may no longer be used. Called for the requests whose methods
    /// do not take the handle: before `setattr`, `seek`, `allocate` and `readdir`, and after `fsync`.
    fn check_handle(&self, _ino: Ino, _handle: u64) -> Result<()> {
        Ok(())
    }

    /// Makes a file durable.
    fn fsync(&self, ino: Ino, data_only: bool) -> impl Future<Output = Result<()>> + Send;

    /// Opens a directory.
    fn opendir(&self, ino: Ino) -> impl Future<Output = Result<Opened>> + Send;

    /// Returns up to `max` entries after `cookie` (0 for the start), or none at the end. With
    /// `attributes`, entries include their attributes where these are available without waiting.
    fn readdir(
        &self,
        ino: Ino,
        cookie: u64,
        max: usize,
        attributes: bool,
    ) -> impl Future<Output = Result<Vec<DirEntry>>> + Send;

    /// Called when the last reference to an open directory is gone.
    fn releasedir(&self, ino: Ino, handle: u64) -> impl Future<Output = Result<()>> + Send;

    /// Makes a directory durable.
    fn fsyncdir(&self, ino: Ino) -> impl Future<Output = Result<()>> + Send;

    /// Makes the whole mount durable, for `sync` and `syncfs`. The kernel sends this request only
    /// on `fuseblk` mounts.
    fn syncfs(&self) -> impl Future<Output = Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Called once when the mount ends; no request follows. On a `fuseblk` mount, `umount` waits
    /// for the result. Otherwise the connection is already gone, or the mount failed. An error is
    /// logged.
    fn destroy(&self) -> impl Future<Output = Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Returns the space usage, for a `statfs` of the inode `ino`.
    fn space(&self, ino: Ino) -> impl Future<Output = Result<Space>> + Send;

    /// The value of an extended attribute; `ENODATA` if there is none.
    fn getxattr(&self, ino: Ino, name: &[u8]) -> impl Future<Output = Result<Bytes>> + Send {
        let _ = (ino, name);
        std::future::ready(Err(Errno::NODATA))
    }

    /// The names of the extended attributes.
    fn listxattr(&self, ino: Ino) -> impl Future<Output = Result<Vec<Vec<u8>>>> + Send {
        let _ = ino;
        std::future::ready(Ok(Vec::new()))
    }

    /// Sets an extended attribute.
    fn setxattr(
        &self,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        process: Process,
    ) -> impl Future<Output = Result<()>> + Send {
        let _ = (ino, name, value, mode, process);
        std::future::ready(Err(Errno::OPNOTSUPP))
    }

    /// Removes an extended attribute; `ENODATA` if there is none.
    fn removexattr(&self, ino: Ino, name: &[u8]) -> impl Future<Output = Result<()>> + Send {
        let _ = (ino, name);
        std::future::ready(Err(Errno::OPNOTSUPP))
    }

    /// Returns an advisory lock that conflicts with `lock`, if any.
    fn getlk(
        &self,
        ino: Ino,
        lock: FileLock,
    ) -> impl Future<Output = Result<Option<FileLock>>> + Send {
        let _ = (ino, lock);
        std::future::ready(Err(Errno::NOSYS))
    }

    /// Acquires or releases an advisory lock. On a conflict, fails with `EAGAIN` if `wait` is
    /// `None`, and otherwise waits until interrupted. Only such a wait is exempt from the request
    /// timeout.
    fn setlk(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> impl Future<Output = Result<()>> + Send {
        let _ = (ino, handle, lock, wait);
        std::future::ready(Err(Errno::NOSYS))
    }

    /// As [`FileSystem::setlk`], for `flock`. The lock belongs to the open file `handle`.
    fn flock(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> impl Future<Output = Result<()>> + Send {
        self.setlk(ino, handle, lock, wait)
    }

    /// Releases the locks that end with a close: all locks of `owner` and, at the last close of an
    /// open file, all locks that were taken through `handle`.
    fn unlock(
        &self,
        ino: Ino,
        owner: Option<u64>,
        handle: Option<u64>,
    ) -> impl Future<Output = Result<()>> + Send {
        let _ = (ino, owner, handle);
        std::future::ready(Ok(()))
    }

    /// Reserves, punches or zeroes `length` bytes of a file, starting at `offset`. The file system must
    /// clear the setuid and setgid bits unless [`Process::can_keep_set_id`].
    fn allocate(
        &self,
        ino: Ino,
        offset: u64,
        length: u64,
        mode: Allocate,
        process: Process,
    ) -> impl Future<Output = Result<()>> + Send {
        let _ = (ino, offset, length, mode, process);
        std::future::ready(Err(Errno::OPNOTSUPP))
    }

    /// Copies a range, or a first part of it, and returns its length. After `ENOSYS` or `EOPNOTSUPP`
    /// the kernel copies by itself.
    fn copy_range(&self, _copy: CopyRange) -> impl Future<Output = Result<u32>> + Send {
        std::future::ready(Err(Errno::NOSYS))
    }

    /// Finds the first data or hole at or after `offset`; `ENXIO` if there is none.
    fn seek(
        &self,
        ino: Ino,
        offset: u64,
        whence: Whence,
    ) -> impl Future<Output = Result<u64>> + Send {
        let _ = (ino, offset, whence);
        std::future::ready(Err(Errno::OPNOTSUPP))
    }
}

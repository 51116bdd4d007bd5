//! The results of operations: how each is sent to the kernel, and how it is discarded when its
//! request has already failed.

use std::{io::IoSlice, sync::mpsc::SyncSender, time::Duration};

use bytes::Bytes;
use fuser::{
    FileHandle, FopenFlags, Generation, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek,
    ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, StatxAttr,
};
use world::Wall;

use crate::{
    Errno, FileSystem,
    convert::{attributes_out, errno, lock_type_out, negative_attributes, opened_out, time_out},
    readdir,
    types::{Attributes, DirEntry, Entry, FileLock, Found, Ino, OpenFlags, Opened, Space},
};

/// The reply handle of one request.
pub(crate) trait Reply: Send + 'static {
    fn fail(self, error: Errno);
}

macro_rules! replies {
    ($($reply:ty),*) => {$(
        impl Reply for $reply {
            fn fail(self, error: Errno) {
                self.error(errno(error));
            }
        }
    )*};
}

replies!(ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty);
replies!(ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx);
replies!(ReplyCopyFileRange, ReplyWrite, ReplyXattr);

/// The result of a successful operation.
pub(crate) trait Response: Sized + Send + 'static {
    type Reply: Reply;

    fn send(self, reply: Self::Reply, fs: &impl FileSystem);

    /// Releases the lookup counts and file handles that the kernel will never receive.
    fn discard(self, fs: &impl FileSystem) -> impl Future<Output = ()> + Send;
}

impl Response for () {
    type Reply = ReplyEmpty;

    fn send(self, reply: ReplyEmpty, _: &impl FileSystem) {
        reply.ok();
    }

    async fn discard(self, _: &impl FileSystem) {}
}

impl Response for Entry {
    type Reply = ReplyEntry;

    fn send(self, reply: ReplyEntry, _: &impl FileSystem) {
        reply.entry_with_ttls(
            &self.attributes_for,
            &self.name_for,
            &attributes_out(&self.attributes),
            Generation(self.attributes.generation),
        );
    }

    async fn discard(self, fs: &impl FileSystem) {
        fs.forget(self.attributes.ino, 1);
    }
}

impl Response for Found {
    type Reply = ReplyEntry;

    fn send(self, reply: ReplyEntry, fs: &impl FileSystem) {
        match self {
            Self::Entry(entry) => entry.send(reply, fs),
            Self::Nothing(ttl) if ttl.is_zero() => reply.fail(Errno::NOENT),
            // An entry of inode 0 is a negative entry that the kernel may cache.
            Self::Nothing(ttl) => {
                reply.entry_with_ttls(&Duration::ZERO, &ttl, &negative_attributes(), Generation(0));
            }
        }
    }

    async fn discard(self, fs: &impl FileSystem) {
        if let Self::Entry(entry) = self {
            entry.discard(fs).await;
        }
    }
}

impl Response for (Attributes, Duration) {
    type Reply = ReplyAttr;

    fn send(self, reply: ReplyAttr, _: &impl FileSystem) {
        reply.attr(&self.1, &attributes_out(&self.0));
    }

    async fn discard(self, _: &impl FileSystem) {}
}

impl Response for (Attributes, Option<Wall>, Duration) {
    type Reply = ReplyStatx;

    fn send(self, reply: ReplyStatx, _: &impl FileSystem) {
        let (attributes, birth, ttl) = self;
        let basic = StatxAttr::from(attributes_out(&attributes));
        reply.statx(&ttl, &StatxAttr { btime: birth.map(time_out), ..basic });
    }

    async fn discard(self, _: &impl FileSystem) {}
}

impl Response for Vec<Bytes> {
    type Reply = ReplyData;

    fn send(self, reply: ReplyData, _: &impl FileSystem) {
        match self.as_slice() {
            [one] => reply.data(one),
            parts => {
                let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
                reply.data_vectored(&slices);
            }
        }
    }

    async fn discard(self, _: &impl FileSystem) {}
}

/// The number of bytes written.
pub(crate) struct Written(pub(crate) u32);

impl Response for Written {
    type Reply = ReplyWrite;

    fn send(self, reply: ReplyWrite, _: &impl FileSystem) {
        reply.written(self.0);
    }

    async fn discard(self, _: &impl FileSystem) {}
}

/// The number of bytes copied.
pub(crate) struct Copied(pub(crate) u32);

impl Response for Copied {
    type Reply = ReplyCopyFileRange;

    fn send(self, reply: ReplyCopyFileRange, _: &impl FileSystem) {
        reply.copied(self.0.into());
    }

    async fn discard(self, _: &impl FileSystem) {}
}

pub(crate) struct OpenFile(pub(crate) Ino, pub(crate) Opened, pub(crate) OpenFlags);

impl Response for OpenFile {
    type Reply = ReplyOpen;

    fn send(self, reply: ReplyOpen, _: &impl FileSystem) {
        reply.opened(FileHandle(self.1.handle), opened_out(self.1));
    }

    async fn discard(self, fs: &impl FileSystem) {
        // As with RELEASE, an error has no recipient.
        let _ = fs.release(self.0, self.1.handle, self.2).await;
    }
}

pub(crate) struct OpenDirectory(pub(crate) Ino, pub(crate) Opened);

impl Response for OpenDirectory {
    type Reply = ReplyOpen;

    fn send(self, reply: ReplyOpen, _: &impl FileSystem) {
        let mut flags = opened_out(self.1);
        flags.set(FopenFlags::FOPEN_CACHE_DIR, self.1.keep_cache);
        reply.opened(FileHandle(self.1.handle), flags);
    }

    async fn discard(self, fs: &impl FileSystem) {
        let _ = fs.releasedir(self.0, self.1.handle).await;
    }
}

pub(crate) struct Created(pub(crate) (Entry, Opened), pub(crate) OpenFlags);

impl Response for Created {
    type Reply = ReplyCreate;

    fn send(self, reply: ReplyCreate, _: &impl FileSystem) {
        let (entry, opened) = self.0;
        reply.created_with_ttls(
            &entry.attributes_for,
            &entry.name_for,
            &attributes_out(&entry.attributes),
            Generation(entry.attributes.generation),
            FileHandle(opened.handle),
            opened_out(opened),
        );
    }

    async fn discard(self, fs: &impl FileSystem) {
        let (entry, opened) = self.0;
        OpenFile(entry.attributes.ino, opened, self.1).discard(fs).await;
        entry.discard(fs).await;
    }
}

impl Response for Vec<DirEntry> {
    type Reply = ReplyDirectory;

    fn send(self, reply: ReplyDirectory, _: &impl FileSystem) {
        readdir::reply(reply, &self);
    }

    async fn discard(self, _: &impl FileSystem) {}
}

/// A directory listing with attributes.
pub(crate) struct Listing(pub(crate) Vec<DirEntry>);

impl Response for Listing {
    type Reply = ReplyDirectoryPlus;

    fn send(self, reply: ReplyDirectoryPlus, fs: &impl FileSystem) {
        readdir::reply_plus(reply, &self.0, |ino| fs.forget(ino, 1));
    }

    async fn discard(self, fs: &impl FileSystem) {
        for dirent in self.0.iter().filter(|dirent| readdir::holds_lookup(dirent)) {
            fs.forget(dirent.ino, 1);
        }
    }
}

impl Response for FileLock {
    type Reply = ReplyLock;

    fn send(self, reply: ReplyLock, _: &impl FileSystem) {
        reply.locked(self.first, self.last, lock_type_out(self.kind), self.process);
    }

    async fn discard(self, _: &impl FileSystem) {}
}

impl Response for Space {
    type Reply = ReplyStatfs;

    fn send(self, reply: ReplyStatfs, _: &impl FileSystem) {
        let Self { block_size, blocks, free, inodes, free_inodes } = self;
        reply.statfs(blocks, free, free, inodes, free_inodes, block_size, 255, block_size);
    }

    async fn discard(self, _: &impl FileSystem) {}
}

/// An xattr value or name list, and the size of the caller's buffer. Size 0 asks for the length.
pub(crate) struct Xattr(pub(crate) Bytes, pub(crate) u32);

impl Response for Xattr {
    type Reply = ReplyXattr;

    fn send(self, reply: ReplyXattr, _: &impl FileSystem) {
        let Self(value, size) = self;
        match size {
            0 => reply.size(u32::try_from(value.len()).unwrap_or(u32::MAX)),
            _ if value.len() <= size as usize => reply.data(&value),
            _ => reply.fail(Errno::RANGE),
        }
    }

    async fn discard(self, _: &impl FileSystem) {}
}

pub(crate) struct Offset(pub(crate) u64);

impl Response for Offset {
    type Reply = ReplyLseek;

    fn send(self, reply: ReplyLseek, _: &impl FileSystem) {
        reply.offset(self.0.min(i64::MAX.unsigned_abs()));
    }

    async fn discard(self, _: &impl FileSystem) {}
}

pub(crate) struct IoctlOutput(pub(crate) Vec<u8>);

impl Response for IoctlOutput {
    type Reply = ReplyIoctl;

    fn send(self, reply: ReplyIoctl, _: &impl FileSystem) {
        reply.ioctl(0, &self.0);
    }

    async fn discard(self, _: &impl FileSystem) {}
}

/// The result of DESTROY, to which fuser replies itself once the handler returns.
pub(crate) struct Destroyed;

impl Reply for SyncSender<crate::Result<()>> {
    fn fail(self, error: Errno) {
        let _ = self.send(Err(error));
    }
}

impl Response for Destroyed {
    type Reply = SyncSender<crate::Result<()>>;

    fn send(self, reply: Self::Reply, _: &impl FileSystem) {
        let _ = reply.send(Ok(()));
    }

    async fn discard(self, _: &impl FileSystem) {}
}

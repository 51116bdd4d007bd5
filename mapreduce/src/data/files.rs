//! The file system interface that jobs use, and its implementation for [`Fs`]. The trait is small
//! so that tests can implement it.

pub(crate) mod local;
pub(crate) mod locks;
pub(crate) mod user;
mod volume;

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::{Fs, InodeNo, Kind, View, escaped_path, path};

pub use fs::permissions::User;

/// The file attributes that a job needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// The inode number.
    pub ino: InodeNo,
    /// The file type.
    pub kind: Kind,
    /// Size in bytes.
    pub size: u64,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The file name.
    pub name: Bytes,
    /// Attributes of the file.
    pub stat: Stat,
}

/// The file system as a job sees it. Paths are absolute in the volume, and bytes that are not UTF-8
/// are escaped with [`path::escape`].
#[async_trait]
pub trait Files: Send + Sync {
    /// Returns the attributes of `path`, or `None` if it does not exist.
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error>;
    /// Lists a directory, without `.` and `..`.
    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error>;
    /// Returns the target of a symbolic link. Only called for inodes that [`Files::stat`] or
    /// [`Files::list`] reported as links.
    async fn read_link(&self, _ino: InodeNo) -> Result<Bytes, fs::Error> {
        Err(fs::Error::Invalid)
    }
    /// Reads `length` bytes at `offset`. The result is shorter only at the end of the file.
    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error>;
    /// Creates a directory and any missing parents.
    async fn make_directories(&self, path: &str) -> Result<(), fs::Error>;
    /// As [`Files::make_directories`]. Only its owner may enter the last one, if it is new and the
    /// file system has permissions.
    async fn make_private_directory(&self, path: &str) -> Result<(), fs::Error> {
        self.make_directories(path).await
    }
    /// Creates or truncates a file, and opens it for [`Files::write`] and [`Files::finish`].
    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error>;
    /// Writes all of `data`.
    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error>;
    /// Makes the writes to an open file durable and leaves the file open.
    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error>;
    /// Makes an open file durable and closes it.
    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error>;
    /// Renames a file, replacing any existing target, or renames a directory to an unused name.
    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error>;
    /// Removes a path recursively.
    async fn remove(&self, path: &str) -> Result<(), fs::Error>;
    /// Makes all earlier namespace changes (creates, renames and removals) durable.
    async fn settle(&self) -> Result<(), fs::Error>;
    /// Checks whether `user` has the permission bits `wants` on an inode. The default allows
    /// everything, for file systems where the kernel checks permissions.
    async fn may(&self, _ino: InodeNo, _user: &User, _wants: u32) -> Result<bool, fs::Error> {
        Ok(true)
    }
    /// Like [`Files::make_directories`], with `user` as the owner.
    async fn make_directories_for(&self, path: &str, _user: &User) -> Result<(), fs::Error> {
        self.make_directories(path).await
    }
    /// Like [`Files::create`], with `user` as the owner.
    async fn create_for(&self, path: &str, _user: &User) -> Result<InodeNo, fs::Error> {
        self.create(path).await
    }
    /// Returns how many bytes of the range each host stores. An empty map means that locality does
    /// not matter.
    async fn hosts(
        &self,
        _ino: InodeNo,
        _offset: u64,
        _length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        Ok(BTreeMap::new())
    }
    /// Returns the volume if this is one. A job then checks its user's permissions on open inodes,
    /// so that no rename can come between a check and the use of its result.
    fn volume(self: Arc<Self>) -> Option<Arc<Fs>> {
        None
    }
}

#[async_trait]
impl Files for Fs {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        match path::stat(self, path).await {
            Ok(found) => Ok(Some(Stat { ino: found.ino, kind: found.kind, size: found.size })),
            Err(fs::Error::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        let mut entries = Vec::new();
        let mut cookie = 0;
        loop {
            let batch = self.readdir(directory, cookie, 1024, true).await?;
            let Some(last) = batch.last() else { return Ok(entries) };
            cookie = last.cookie;
            for entry in batch {
                if entry.entry.is_some() {
                    self.forget(entry.ino, 1);
                }
                if entry.name == "." || entry.name == ".." {
                    continue;
                }
                let size = match (entry.kind, entry.entry) {
                    (Kind::File, Some(found)) => found.attributes.size,
                    (Kind::File, None) => self.getattr(entry.ino).await?.attributes.size,
                    _ => 0,
                };
                let stat = Stat { ino: entry.ino, kind: entry.kind, size };
                entries.push(DirEntry { name: entry.name, stat });
            }
        }
    }

    async fn read_link(&self, ino: InodeNo) -> Result<Bytes, fs::Error> {
        self.readlink(ino).await
    }

    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        Fs::read(self, ino, offset, length).await
    }

    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        self.make_directories_for(path, &User::default()).await
    }

    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        self.create_for(path, &User::default()).await
    }

    async fn may(&self, ino: InodeNo, user: &User, wants: u32) -> Result<bool, fs::Error> {
        user.may_access(self, ino, wants).await
    }

    async fn make_directories_for(&self, path: &str, user: &User) -> Result<(), fs::Error> {
        path::make_directories(self, path, user.caller()).await.map(|_| ())
    }

    async fn create_for(&self, path: &str, user: &User) -> Result<InodeNo, fs::Error> {
        let view = View::unchecked(self, user.caller());
        let (parent, name) = view.place(&escaped_path(path)).await?.into_name();
        match view.create(&parent, &name, 0o644).await {
            Err(fs::Error::Exists) => {
                let existing = parent.child(&name).await?.ok_or(fs::Error::NotFound)?;
                self.open(existing.ino(), true).await?;
                Ok(existing.ino())
            }
            created => Ok(created?.into_open_inode()),
        }
    }

    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        Fs::write(self, ino, offset, data).await
    }

    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.fsync(ino).await
    }

    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        let synced = self.fsync(ino).await;
        self.release(ino);
        synced
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        path::rename(self, from, to).await
    }

    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        path::remove_all(self, path).await
    }

    async fn settle(&self) -> Result<(), fs::Error> {
        self.sync_metadata().await
    }

    async fn hosts(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        Fs::hosts(self, ino, offset, offset + length).await
    }

    fn volume(self: Arc<Self>) -> Option<Arc<Fs>> {
        Some(self)
    }
}

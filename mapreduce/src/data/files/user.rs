//! Gives a job the file permissions of its submitter.
//!
//! Jobs use the file system as a library, so the kernel does not check their access. A volume is
//! checked by inode, in `volume`. Any other implementation of [`Files`] offers only paths, and gets
//! the checks in this file.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::{
    InodeNo,
    permissions::{READ, SEARCH, User, WRITE},
};

use super::{DirEntry, Files, Stat, volume::VolumeFiles};

/// Wraps `files` to enforce the permissions of `user` and make `user` the owner of new files.
pub(crate) fn for_user(files: &Arc<dyn Files>, user: &User) -> Arc<dyn Files> {
    if user.uid == 0 {
        return for_root(files);
    }
    match files.clone().volume() {
        Some(fs) => Arc::new(VolumeFiles::new(fs, user.clone())),
        None => Arc::new(UserFiles { files: files.clone(), user: user.clone() }),
    }
}

/// Wraps `files` so that an inode number from a lookup cannot lead to a later file. The wrapper
/// remembers each lookup, so it must not outlive its job or request.
pub(crate) fn for_root(files: &Arc<dyn Files>) -> Arc<dyn Files> {
    match files.clone().volume() {
        Some(fs) => Arc::new(VolumeFiles::new(fs, User::default())),
        None => files.clone(),
    }
}

struct UserFiles {
    files: Arc<dyn Files>,
    user: User,
}

impl UserFiles {
    async fn check(&self, ino: InodeNo, wants: u32) -> Result<(), fs::Error> {
        if self.files.may(ino, &self.user, wants).await? {
            Ok(())
        } else {
            Err(fs::Error::NotPermitted)
        }
    }

    /// Checks search permission on the ancestors of `path`, and `wants` on the deepest existing
    /// ancestor.
    async fn check_ancestors(&self, path: &str, wants: u32) -> Result<(), fs::Error> {
        let mut last = None;
        for (end, _) in path.trim_end_matches('/').match_indices('/') {
            let ancestor = if end == 0 { "/" } else { &path[..end] };
            let Some(stat) = self.files.stat(ancestor).await? else { break };
            self.check(stat.ino, SEARCH).await?;
            last = Some(stat.ino);
        }
        match last {
            Some(last) if wants != 0 => self.check(last, wants).await,
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Files for UserFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        self.check_ancestors(path, 0).await?;
        self.files.stat(path).await
    }
    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        self.check(directory, READ | SEARCH).await?;
        self.files.list(directory).await
    }
    async fn read_link(&self, ino: InodeNo) -> Result<Bytes, fs::Error> {
        self.files.read_link(ino).await
    }
    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        self.check(ino, READ).await?;
        self.files.read(ino, offset, length).await
    }
    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        if self.files.stat(path).await?.is_some() {
            return Ok(());
        }
        self.check_ancestors(path, WRITE).await?;
        self.files.make_directories_for(path, &self.user).await
    }
    async fn make_private_directory(&self, path: &str) -> Result<(), fs::Error> {
        self.make_directories(path).await?;
        self.files.make_private_directory(path).await
    }
    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        self.check_ancestors(path, WRITE).await?;
        self.files.create_for(path, &self.user).await
    }
    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        self.files.write(ino, offset, data).await
    }
    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.sync(ino).await
    }
    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.finish(ino).await
    }
    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        self.files.rename(from, to).await
    }
    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        self.files.remove(path).await
    }
    async fn settle(&self) -> Result<(), fs::Error> {
        self.files.settle().await
    }
    async fn may(&self, ino: InodeNo, user: &User, wants: u32) -> Result<bool, fs::Error> {
        self.files.may(ino, user, wants).await
    }
    async fn hosts(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        self.files.hosts(ino, offset, length).await
    }
}

//! A volume with the permissions of one user.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::{
    Attributes, Fs, Handle, InodeNo, Links, Removal, View, escaped_path,
    permissions::{READ, SEARCH, User},
};
use parking_lot::Mutex;

use super::{DirEntry, Files, Stat};

pub(super) struct VolumeFiles {
    fs: Arc<Fs>,
    user: User,
    /// The generation of each inode whose number was returned. A later access by number must not
    /// reach another file, whose directories were never checked.
    generations: Mutex<BTreeMap<InodeNo, u64>>,
}

impl VolumeFiles {
    pub(super) fn new(fs: Arc<Fs>, user: User) -> Self {
        Self { fs, user, generations: Mutex::default() }
    }

    fn view(&self) -> View<'_> {
        View::new(&self.fs, &self.user)
    }

    fn remember(&self, found: &Attributes) -> Stat {
        self.generations.lock().insert(found.ino, found.generation);
        Stat { ino: found.ino, kind: found.kind, size: found.size }
    }

    /// Opens an inode by its number, if the user has the permission bits `wanted` on it.
    async fn open(&self, ino: InodeNo, wanted: u32) -> Result<Handle, fs::Error> {
        let handle = Handle::open(&self.fs, ino).await?;
        let expected = self.generations.lock().get(&ino).copied();
        if expected.is_some_and(|expected| expected != handle.attributes.generation) {
            return Err(fs::Error::Stale);
        }
        handle.require(&self.user, wanted).await?;
        Ok(handle)
    }
}

#[async_trait]
impl Files for VolumeFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        match self.view().find(&escaped_path(path), Links::Never).await {
            Err(fs::Error::NotFound) => Ok(None),
            found => Ok(Some(self.remember(&found?.attributes))),
        }
    }

    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        let directory = self.open(directory, READ | SEARCH).await?;
        let mut entries = Vec::new();
        for fs::DirEntry { name, entry, .. } in directory.entries(true).await? {
            let found = match entry {
                Some(entry) => Some(entry.attributes),
                None => directory.child(&name).await?.map(|child| child.attributes),
            };
            entries.extend(found.map(|found| DirEntry { name, stat: self.remember(&found) }));
        }
        Ok(entries)
    }

    async fn read_link(&self, ino: InodeNo) -> Result<Bytes, fs::Error> {
        let _link = self.open(ino, 0).await?;
        self.fs.readlink(ino).await
    }

    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        let file = self.open(ino, 0).await?;
        match file.require(&self.user, READ).await {
            // A worker knows its input only by number. The job's plan has checked the path.
            Err(fs::Error::Stale)
                if ino.is_in_snapshots() && self.fs.may(ino, &self.user, READ).await? => {}
            result => result?,
        }
        Fs::read(&self.fs, ino, offset, length).await
    }

    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        self.view().make_directories(&escaped_path(path), 0o755).await?;
        Ok(())
    }

    async fn make_private_directory(&self, path: &str) -> Result<(), fs::Error> {
        let (parent, name) = path.rsplit_once('/').ok_or(fs::Error::Invalid)?;
        let parent = self.view().make_directories(&escaped_path(parent), 0o755).await?;
        self.view().make_directory(&parent, &fs::path::unescape(name), 0o700).await.map(drop)
    }

    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        loop {
            let place = self.view().place(&escaped_path(path)).await?;
            if place.found.is_none() {
                let file = self.view().create(&place.parent, &place.name, 0o644).await?;
                return Ok(file.into_open_inode());
            }
            // The name may be a hard link to another user's file, which must not be truncated.
            self.view().remove(place, false).await?;
        }
    }

    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        Fs::write(&self.fs, ino, offset, data).await
    }

    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.fs.fsync(ino).await
    }

    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        Files::finish(self.fs.as_ref(), ino).await
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        let from = self.view().place(&escaped_path(from)).await?;
        let to = self.view().place(&escaped_path(to)).await?;
        Ok(self.view().rename(from, to).await?)
    }

    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        let (parent, name) = self.view().place(&escaped_path(path)).await?.into_name();
        let has_existed = self.view().remove_tree(&parent, &name, Removal::default()).await?;
        if has_existed { Ok(()) } else { Err(fs::Error::NotFound) }
    }

    async fn settle(&self) -> Result<(), fs::Error> {
        self.fs.sync_metadata().await
    }

    async fn may(&self, ino: InodeNo, user: &User, wants: u32) -> Result<bool, fs::Error> {
        if !ino.is_in_snapshots() {
            return self.fs.may(ino, user, wants).await;
        }
        Handle::open(&self.fs, ino).await?.allows(user, wants).await
    }

    async fn hosts(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        Files::hosts(self.fs.as_ref(), ino, offset, length).await
    }

    fn volume(self: Arc<Self>) -> Option<Arc<Fs>> {
        Some(self.fs.clone())
    }
}

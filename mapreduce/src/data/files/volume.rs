//! A volume as one user sees it: every operation checks modes, ACLs and sticky bits, as the kernel
//! does for a process.
//!
//! A path is resolved once, one component at a time. Each directory stays open from its check to
//! its use, so a rename cannot substitute another directory, and its inode number cannot be reused.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::{
    Attributes, Caller, Fs, InodeNo, Kind, Lookup, Node, RenameMode,
    path::unescape,
    permissions::{READ, SEARCH, User, WRITE},
};
use parking_lot::Mutex;

use super::{DirEntry, Files, Stat};

const STICKY: u32 = 0o1000;
/// Entries per directory read.
const LIST_BATCH: usize = 1024;

/// See the module documentation.
pub(super) struct VolumeFiles {
    fs: Arc<Fs>,
    user: User,
    /// The generation of each inode whose number was returned. A later access by number must not
    /// reach another file, whose directories were never checked.
    generations: Mutex<BTreeMap<InodeNo, u64>>,
}

/// An open inode, released on drop.
struct Handle<'a> {
    fs: &'a Fs,
    ino: InodeNo,
}

impl Drop for Handle<'_> {
    fn drop(&mut self) {
        self.fs.release(self.ino);
    }
}

/// A directory that is being emptied, with the names that are left in it.
struct Removal<'a> {
    directory: Handle<'a>,
    names: Vec<Bytes>,
    /// The last name is a directory whose contents have been removed.
    is_last_emptied: bool,
}

fn components(path: &str) -> Vec<Bytes> {
    let names = path.split('/').filter(|name| !name.is_empty() && *name != ".");
    names.map(|name| Bytes::copy_from_slice(&unescape(name))).collect()
}

impl VolumeFiles {
    pub(super) fn new(fs: Arc<Fs>, user: User) -> Self {
        Self { fs, user, generations: Mutex::default() }
    }

    fn caller(&self) -> Caller {
        self.user.caller()
    }

    async fn check(&self, handle: &Handle<'_>, wants: u32) -> Result<(), fs::Error> {
        let is_allowed = self.fs.may(handle.ino, &self.user, wants).await?;
        if is_allowed { Ok(()) } else { Err(fs::Error::NotPermitted) }
    }

    fn remember(&self, found: &Attributes) -> Stat {
        self.generations.lock().insert(found.ino, found.generation);
        Stat { ino: found.ino, kind: found.kind, size: found.size }
    }

    /// Opens an inode by its number.
    async fn open(&self, ino: InodeNo) -> Result<Handle<'_>, fs::Error> {
        self.fs.open(ino, false).await?;
        let handle = Handle { fs: &self.fs, ino };
        let expected = self.generations.lock().get(&ino).copied();
        if let Some(expected) = expected
            && self.fs.getattr(ino).await?.attributes.generation != expected
        {
            return Err(fs::Error::Stale);
        }
        Ok(handle)
    }

    /// Opens the subdirectory `name`.
    async fn descend(&self, parent: &Handle<'_>, name: &[u8]) -> Result<Handle<'_>, fs::Error> {
        self.check(parent, SEARCH).await?;
        let Lookup::Found(entry) = self.fs.lookup_open(parent.ino, name).await? else {
            return Err(fs::Error::NotFound);
        };
        let Attributes { ino, kind, .. } = entry.attributes;
        self.fs.forget(ino, 1);
        let handle = Handle { fs: &self.fs, ino };
        if kind == Kind::Directory { Ok(handle) } else { Err(fs::Error::NotDirectory) }
    }

    /// Opens the directory that contains `path`, checks `wants` on it, and returns it with the last
    /// component.
    async fn open_parent(&self, path: &str, wants: u32) -> Result<(Handle<'_>, Bytes), fs::Error> {
        let mut names = components(path);
        let last = names.pop().ok_or(fs::Error::Invalid)?;
        let mut directory = self.open(InodeNo::ROOT).await?;
        for name in names {
            directory = self.descend(&directory, &name).await?;
        }
        self.check(&directory, wants).await?;
        Ok((directory, last))
    }

    async fn lookup(&self, parent: &Handle<'_>, name: &[u8]) -> Result<Attributes, fs::Error> {
        let Lookup::Found(entry) = self.fs.lookup(parent.ino, name).await? else {
            return Err(fs::Error::NotFound);
        };
        self.fs.forget(entry.attributes.ino, 1);
        Ok(entry.attributes)
    }

    /// Checks that the user may remove or replace `name`, and returns its type.
    async fn check_removal(&self, parent: &Handle<'_>, name: &[u8]) -> Result<Kind, fs::Error> {
        let (_, kind) = self.fs.resolve_name(parent.ino, name).await?.ok_or(fs::Error::NotFound)?;
        self.check(parent, WRITE | SEARCH).await?;
        let directory = self.fs.getattr(parent.ino).await?.attributes;
        if directory.mode & STICKY != 0
            && directory.uid != self.user.uid
            && self.lookup(parent, name).await?.uid != self.user.uid
        {
            return Err(fs::Error::NotPermitted);
        }
        Ok(kind)
    }

    /// Removes a file or an empty directory.
    async fn remove_entry(&self, parent: &Handle<'_>, name: &[u8]) -> Result<(), fs::Error> {
        match self.check_removal(parent, name).await? {
            Kind::Directory => self.fs.rmdir(parent.ino, name).await,
            _ => self.fs.unlink(parent.ino, name).await,
        }
    }

    /// The names in a directory, each with its attributes if `with_attributes` is set and they were
    /// available at once.
    async fn read_directory(
        &self,
        directory: &Handle<'_>,
        with_attributes: bool,
    ) -> Result<Vec<(Bytes, Option<Attributes>)>, fs::Error> {
        self.check(directory, READ | SEARCH).await?;
        let (mut entries, mut cookie) = (Vec::new(), 0);
        loop {
            let batch = self.fs.readdir(directory.ino, cookie, LIST_BATCH, with_attributes).await?;
            let Some(last) = batch.last() else { return Ok(entries) };
            cookie = last.cookie;
            for entry in batch {
                if entry.entry.is_some() {
                    self.fs.forget(entry.ino, 1);
                }
                if entry.name != "." && entry.name != ".." {
                    entries.push((entry.name, entry.entry.map(|entry| entry.attributes)));
                }
            }
        }
    }
}

#[async_trait]
impl Files for VolumeFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        if components(path).is_empty() {
            return Files::stat(self.fs.as_ref(), path).await;
        }
        let found = async {
            let (parent, name) = self.open_parent(path, SEARCH).await?;
            self.lookup(&parent, &name).await
        };
        match found.await {
            Ok(found) => Ok(Some(self.remember(&found))),
            Err(fs::Error::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        let directory = self.open(directory).await?;
        let mut entries = Vec::new();
        for (name, attributes) in self.read_directory(&directory, true).await? {
            let found = match attributes {
                Some(found) => found,
                None => match self.lookup(&directory, &name).await {
                    Err(fs::Error::NotFound) => continue,
                    found => found?,
                },
            };
            entries.push(DirEntry { name, stat: self.remember(&found) });
        }
        Ok(entries)
    }

    async fn read_link(&self, ino: InodeNo) -> Result<Bytes, fs::Error> {
        let _link = self.open(ino).await?;
        self.fs.readlink(ino).await
    }

    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        let file = self.open(ino).await?;
        self.check(&file, READ).await?;
        Fs::read(&self.fs, ino, offset, length).await
    }

    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        let mut directory = self.open(InodeNo::ROOT).await?;
        for name in components(path) {
            match self.descend(&directory, &name).await {
                Err(fs::Error::NotFound) => {}
                found => {
                    directory = found?;
                    continue;
                }
            }
            self.check(&directory, WRITE | SEARCH).await?;
            match self.fs.make(directory.ino, &name, Node::directory(0o755), self.caller()).await {
                Ok(entry) => self.fs.forget(entry.attributes.ino, 1),
                // Another client created the directory first.
                Err(fs::Error::Exists) => {}
                Err(error) => return Err(error),
            }
            directory = self.descend(&directory, &name).await?;
        }
        Ok(())
    }

    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        let (parent, name) = self.open_parent(path, WRITE | SEARCH).await?;
        let create = || self.fs.create_or_open(parent.ino, &name, 0o644, self.caller(), true);
        let entry = match create().await {
            // The name may be a hard link to another user's file, which must not be truncated.
            Err(fs::Error::Exists) => {
                self.check_removal(&parent, &name).await?;
                self.fs.unlink(parent.ino, &name).await?;
                create().await?
            }
            entry => entry?,
        };
        self.fs.forget(entry.attributes.ino, 1);
        Ok(entry.attributes.ino)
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
        let (source, name) = self.open_parent(from, SEARCH).await?;
        let kind = self.check_removal(&source, &name).await?;
        let (target, new_name) = self.open_parent(to, WRITE | SEARCH).await?;
        // The move rewrites the directory's `..` entry.
        if kind == Kind::Directory && source.ino != target.ino {
            self.check(&self.descend(&source, &name).await?, WRITE).await?;
        }
        let rename = |mode| Fs::rename(&self.fs, source.ino, &name, target.ino, &new_name, mode);
        match rename(RenameMode::NoReplace).await {
            Err(fs::Error::Exists) => {
                self.check_removal(&target, &new_name).await?;
                rename(RenameMode::Replace).await
            }
            renamed => renamed,
        }
    }

    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        let (directory, name) = self.open_parent(path, SEARCH).await?;
        // The user decides the depth of the tree, so the traversal does not recurse.
        let mut stack = vec![Removal { directory, names: vec![name], is_last_emptied: false }];
        loop {
            let is_nested = stack.len() > 1;
            let Some(removal) = stack.last_mut() else { return Ok(()) };
            let Some(name) = removal.names.last().cloned() else {
                stack.pop();
                continue;
            };
            match self.remove_entry(&removal.directory, &name).await {
                Err(fs::Error::NotEmpty) if !removal.is_last_emptied => {
                    removal.is_last_emptied = true;
                    let directory = self.descend(&removal.directory, &name).await?;
                    let entries = self.read_directory(&directory, false).await?;
                    let names = entries.into_iter().map(|(name, _)| name).collect();
                    stack.push(Removal { directory, names, is_last_emptied: false });
                    continue;
                }
                Err(fs::Error::NotFound) if is_nested => {}
                removed => removed?,
            }
            removal.names.pop();
            removal.is_last_emptied = false;
        }
    }

    async fn settle(&self) -> Result<(), fs::Error> {
        self.fs.sync_metadata().await
    }

    async fn may(&self, ino: InodeNo, user: &User, wants: u32) -> Result<bool, fs::Error> {
        self.fs.may(ino, user, wants).await
    }

    async fn hosts(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        Files::hosts(self.fs.as_ref(), ino, offset, length).await
    }
}

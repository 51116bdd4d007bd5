//! An open file or directory, with the path by which it was reached.
//!
//! Each inode stays open from its check to its use, so its number cannot be reused. Nothing here
//! follows a symbolic link.

use std::{iter::successors, sync::Arc};

use bytes::Bytes;
use fs::{
    Attributes, Caller, EntryChange, Fs, InodeNo, Kind, Lookup, XattrMode,
    permissions::{SEARCH, User, WRITE},
};

use crate::error::{Code, Error, Result, reply};

/// The entries in one request to the file system.
pub(crate) const LIST_BATCH: usize = 1024;

/// Whether two attributes belong to the same file, and no change lies between them.
pub(crate) fn is_same_version(a: &Attributes, b: &Attributes) -> bool {
    let version = |it: &Attributes| (it.ino, it.generation, it.size, it.nlink, it.mtime, it.ctime);
    version(a) == version(b)
}

fn denied() -> Error {
    reply(Code::AccessDenied, "The file permissions deny this to the key's user.")
}

pub(crate) struct Node {
    pub(crate) fs: Arc<Fs>,
    /// As they were when the node was opened.
    pub(crate) attributes: Attributes,
    pub(crate) parent: Option<Arc<Self>>,
    pub(crate) name: String,
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.ino() != InodeNo::ROOT {
            self.fs.release(self.ino());
        }
    }
}

impl Node {
    /// The root directory. It is never freed, so it need not be opened.
    pub(crate) async fn root(fs: &Arc<Fs>) -> Result<Arc<Self>> {
        let attributes = fs.getattr(InodeNo::ROOT).await?.attributes;
        Ok(Arc::new(Self { fs: Arc::clone(fs), attributes, parent: None, name: String::new() }))
    }

    /// Opens a directory by its number. `None` if it is gone.
    pub(crate) async fn directory(fs: &Arc<Fs>, ino: InodeNo) -> Result<Option<Arc<Self>>> {
        if ino == InodeNo::ROOT {
            return Self::root(fs).await.map(Some);
        }
        match fs.lookup_open(ino, b".").await {
            Ok(Lookup::Found(entry)) => {
                let node = Self::adopt(fs, entry.attributes, None, "");
                Ok(Some(node).filter(|node| node.is_directory()))
            }
            Ok(Lookup::Absent { .. }) | Err(fs::Error::Stale) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Takes over an inode that a lookup or a creation has opened.
    fn adopt(
        fs: &Arc<Fs>,
        attributes: Attributes,
        parent: Option<Arc<Self>>,
        name: &str,
    ) -> Arc<Self> {
        fs.forget(attributes.ino, 1);
        Arc::new(Self { fs: Arc::clone(fs), attributes, parent, name: name.to_owned() })
    }

    pub(crate) const fn ino(&self) -> InodeNo {
        self.attributes.ino
    }

    pub(crate) fn is_file(&self) -> bool {
        self.attributes.kind == Kind::File
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.attributes.kind == Kind::Directory
    }

    pub(crate) async fn current_attributes(&self) -> Result<Attributes> {
        Ok(self.fs.getattr(self.ino()).await?.attributes)
    }

    /// Opens an entry of this directory. The caller checks the permissions.
    pub(crate) async fn child(self: &Arc<Self>, name: &str) -> Result<Option<Arc<Self>>> {
        Ok(match self.fs.lookup_open(self.ino(), name.as_bytes()).await? {
            Lookup::Found(entry) => {
                Some(Self::adopt(&self.fs, entry.attributes, Some(Arc::clone(self)), name))
            }
            Lookup::Absent { .. } => None,
        })
    }

    /// As [`Self::child`], and `None` unless the entry is a directory.
    pub(crate) async fn subdirectory(self: &Arc<Self>, name: &str) -> Result<Option<Arc<Self>>> {
        Ok(self.child(name).await?.filter(|child| child.is_directory()))
    }

    /// Creates a file without a name, which inherits the quota, the group and the default ACL of
    /// this directory.
    pub(crate) async fn create_unnamed(&self, mode: u32, caller: Caller) -> Result<Arc<Self>> {
        let entry = self.fs.create_unnamed(self.ino(), mode, caller).await?;
        Ok(Self::adopt(&self.fs, entry.attributes, None, ""))
    }

    /// This node and the directories through which it was reached.
    pub(crate) fn ancestors(self: &Arc<Self>) -> impl Iterator<Item = Arc<Self>> + use<> {
        successors(Some(Arc::clone(self)), parent_of)
    }

    /// Whether the path by which the node was reached still leads to it.
    pub(crate) async fn is_in_place(&self) -> Result<bool> {
        let mut node = self;
        while let Some(parent) = &node.parent {
            let found = self.fs.resolve_name(parent.ino(), node.name.as_bytes()).await?;
            if found.is_none_or(|(ino, _)| ino != node.ino()) {
                return Ok(false);
            }
            node = parent;
        }
        Ok(true)
    }

    pub(crate) async fn allows(&self, user: &User, wanted: u32) -> Result<bool> {
        Ok(user.uid == 0 || user.may_access(&self.fs, self.ino(), wanted).await?)
    }

    pub(crate) async fn require(&self, user: &User, wanted: u32) -> Result<()> {
        if self.allows(user, wanted).await? { Ok(()) } else { Err(denied()) }
    }

    /// Whether `user` may remove or replace the node's name.
    pub(crate) async fn allows_removal(&self, user: &User) -> Result<bool> {
        let Some(parent) = &self.parent else { return Ok(false) };
        Ok(parent.allows(user, WRITE | SEARCH).await?
            && user.passes_sticky_bit(&parent.current_attributes().await?, &self.attributes))
    }

    pub(crate) async fn require_removal(&self, user: &User) -> Result<()> {
        if self.allows_removal(user).await? { Ok(()) } else { Err(denied()) }
    }

    pub(crate) async fn xattr(&self, name: &[u8]) -> Result<Option<Bytes>> {
        match self.fs.getxattr(self.ino(), name).await {
            Err(fs::Error::NoAttribute) => Ok(None),
            value => Ok(Some(value?)),
        }
    }

    /// Sets an extended attribute, or with `None` removes it.
    pub(crate) async fn put_xattr(&self, name: &[u8], value: Option<&[u8]>) -> Result<()> {
        let changed = match value {
            Some(value) => {
                self.fs.setxattr_as(self.ino(), name, value, XattrMode::Set, false).await
            }
            None => self.fs.removexattr(self.ino(), name).await,
        };
        match changed {
            Err(fs::Error::NoAttribute) => Ok(()),
            changed => Ok(changed?),
        }
    }

    pub(crate) async fn is_empty(&self) -> Result<bool> {
        // The first two entries are `.` and `..`.
        Ok(self.fs.readdir(self.ino(), 0, 3, false).await?.len() < 3)
    }

    /// The names in this directory for which `is_wanted` holds, in order.
    pub(crate) async fn names(&self, is_wanted: fn(&str) -> bool) -> Result<Vec<String>> {
        let mut names = Vec::new();
        let mut cookie = 0;
        loop {
            let batch = self.fs.readdir(self.ino(), cookie, LIST_BATCH, false).await?;
            let Some(last) = batch.last() else { break };
            cookie = last.cookie;
            for entry in &batch {
                let name = str::from_utf8(&entry.name).ok().filter(|name| is_wanted(name));
                names.extend(name.map(str::to_owned));
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Changes an entry of this directory atomically. Fails with [`Error::Raced`] unless the
    /// directory is still within `top`, and `accepts` holds for the entry.
    pub(crate) async fn change(
        &self,
        top: &Self,
        name: &str,
        change: EntryChange,
        accepts: impl Fn(Option<&Attributes>) -> bool + Send + Sync,
    ) -> Result<()> {
        let entry = (self.ino(), name.as_bytes());
        let is_changed = self.fs.change_entry_if(top.ino(), entry, change, accepts).await?;
        if is_changed { Ok(()) } else { Err(Error::Raced) }
    }

    /// Creates and opens a subdirectory. Fails with [`Error::Raced`] if the name exists.
    pub(crate) async fn make_directory(
        self: &Arc<Self>,
        top: &Self,
        name: &str,
        mode: u32,
        caller: Caller,
    ) -> Result<Arc<Self>> {
        self.change(top, name, EntryChange::MakeDirectory(mode, caller), |now| now.is_none())
            .await?;
        self.subdirectory(name).await?.ok_or(Error::Raced)
    }

    /// Removes the node's name, under the conditions of [`Self::change`].
    pub(crate) async fn remove_if(
        &self,
        top: &Self,
        accepts: impl Fn(&Attributes) -> bool + Send + Sync,
    ) -> Result<()> {
        let parent = self.parent.as_ref().ok_or_else(denied)?;
        parent.change(top, &self.name, EntryChange::Remove, |now| now.is_some_and(&accepts)).await
    }

    /// Removes the node, unless it has entries or has left its place. Returns whether it did.
    pub(crate) async fn try_remove(&self, top: &Self) -> Result<bool> {
        match self.remove_if(top, |now| now.ino == self.ino()).await {
            Err(Error::Raced | Error::Fs(fs::Error::NotEmpty)) => Ok(false),
            removed => removed.map(|()| true),
        }
    }
}

fn parent_of(node: &Arc<Node>) -> Option<Arc<Node>> {
    node.parent.clone()
}

//! An open file or directory, with the path by which it was reached.
//! Nothing here follows a symbolic link.

use std::{iter::successors, ops::Deref, sync::Arc};

use fs::{Attributes, Caller, EntryChange, FileId, Fs, Handle, InodeNo, permissions::User};

use crate::error::{Error, Result};

/// Whether two attributes belong to the same file, and no change lies between them.
pub(crate) fn is_same_version(a: &Attributes, b: &Attributes) -> bool {
    let version = |it: &Attributes| (FileId::from(it), it.size, it.nlink, it.mtime, it.ctime);
    version(a) == version(b)
}

/// Turns the result of a conditional change into an error.
pub(crate) const fn raced_unless(is_changed: bool) -> Result<()> {
    if is_changed { Ok(()) } else { Err(Error::Raced) }
}

pub(crate) struct Node {
    handle: Handle,
    pub(crate) parent: Option<Arc<Self>>,
    pub(crate) name: String,
}

impl Deref for Node {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

impl Node {
    /// A node that was reached by no path.
    pub(crate) fn new(handle: Handle) -> Arc<Self> {
        Arc::new(Self { handle, parent: None, name: String::new() })
    }

    pub(crate) async fn root(fs: &Fs) -> Result<Arc<Self>> {
        Ok(Self::new(Handle::root(fs).await?))
    }

    /// Opens a directory by its number. `None` if it is gone.
    pub(crate) async fn directory(fs: &Fs, ino: InodeNo) -> Result<Option<Arc<Self>>> {
        match Handle::open(fs, ino).await {
            Err(fs::Error::Stale) => Ok(None),
            opened => Ok(Some(Self::new(opened?)).filter(|node| node.is_directory())),
        }
    }

    /// Opens an entry of this directory. The caller checks the permissions.
    pub(crate) async fn child(self: &Arc<Self>, name: &str) -> Result<Option<Arc<Self>>> {
        let below = |handle| Self { handle, parent: Some(Arc::clone(self)), name: name.to_owned() };
        Ok(self.handle.child(name.as_bytes()).await?.map(below).map(Arc::new))
    }

    /// As [`Self::child`], and `None` unless the entry is a directory.
    pub(crate) async fn subdirectory(self: &Arc<Self>, name: &str) -> Result<Option<Arc<Self>>> {
        Ok(self.child(name).await?.filter(|child| child.is_directory()))
    }

    pub(crate) fn id(&self) -> FileId {
        FileId::from(&self.attributes)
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

    /// Whether this directory is the top of a quota.
    pub(crate) async fn has_quota(&self) -> Result<bool> {
        Ok(self.fs.quota_root(self.ino()).await? == Some(self.ino()))
    }

    /// Fails unless `user` may remove or replace the node's name.
    pub(crate) async fn require_removal(&self, user: &User) -> Result<(), fs::Error> {
        self.parent.as_ref().ok_or(fs::Error::Denied)?.handle.require_removal(user, self).await
    }

    /// The names in this directory for which `is_wanted` holds, in order.
    pub(crate) async fn names(&self, is_wanted: fn(&str) -> bool) -> Result<Vec<String>> {
        let entries = self.entries(false).await?;
        let names = entries.iter().filter_map(|entry| str::from_utf8(&entry.name).ok());
        let mut names: Vec<String> = names.filter(|it| is_wanted(it)).map(str::to_owned).collect();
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
        raced_unless(self.fs().change_entry_if(top.ino(), entry, change, accepts).await?)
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
        let parent = self.parent.as_ref().ok_or(fs::Error::Denied)?;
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

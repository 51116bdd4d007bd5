//! An open inode.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Attributes, Caller, DirEntry, Error, Fs, InodeNo, Kind, Lookup, XattrMode,
    permissions::{READ, SEARCH, User, WRITE},
};

/// The entries in one request to the file system.
const LIST_BATCH: usize = 1024;

/// An open inode, which is closed on drop. Only the methods that take a user check permissions.
pub struct Handle {
    /// The file system.
    pub fs: Arc<Fs>,
    /// As they were when the inode was opened.
    pub attributes: Attributes,
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.ino() != InodeNo::ROOT {
            self.fs.release(self.ino());
        }
    }
}

#[expect(
    clippy::missing_errors_doc,
    reason = "each method fails as the call of `Fs` that it makes"
)]
impl Handle {
    /// The root directory. It is never freed, so it need not be opened.
    pub async fn root(fs: &Fs) -> Result<Self, Error> {
        let attributes = fs.getattr(InodeNo::ROOT).await?.attributes;
        Ok(Self { fs: fs.weak_self.upgrade().ok_or(Error::Closed)?, attributes })
    }

    /// Opens an inode by its number.
    #[world::compile_once]
    pub async fn open(fs: &Fs, ino: InodeNo) -> Result<Self, Error> {
        let attributes = fs.getattr(ino).await?.attributes;
        let fs = fs.weak_self.upgrade().ok_or(Error::Closed)?;
        if ino != InodeNo::ROOT {
            fs.open(ino, false).await?;
        }
        let handle = Self { fs, attributes };
        let is_same = handle.current_attributes().await?.generation == attributes.generation;
        if is_same { Ok(handle) } else { Err(Error::Stale) }
    }

    /// Takes over an inode that a lookup or a creation has opened.
    pub(super) fn adopt(&self, attributes: Attributes) -> Self {
        self.fs.forget(attributes.ino, 1);
        if attributes.ino == InodeNo::ROOT {
            self.fs.release(InodeNo::ROOT);
        }
        Self { fs: Arc::clone(&self.fs), attributes }
    }

    /// Leaves the inode open. The caller closes it with [`Fs::release`].
    #[must_use]
    pub fn into_open_inode(mut self) -> InodeNo {
        std::mem::replace(&mut self.attributes.ino, InodeNo::ROOT)
    }

    /// The file system that has the inode.
    #[must_use]
    pub fn fs(&self) -> &Fs {
        &self.fs
    }

    /// The inode's number.
    #[must_use]
    pub const fn ino(&self) -> InodeNo {
        self.attributes.ino
    }

    /// Whether this is a regular file.
    #[must_use]
    pub fn is_file(&self) -> bool {
        self.attributes.kind == Kind::File
    }

    /// Whether this is a directory.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.attributes.kind == Kind::Directory
    }

    /// The attributes as they are now.
    pub async fn current_attributes(&self) -> Result<Attributes, Error> {
        Ok(self.fs.getattr(self.ino()).await?.attributes)
    }

    /// The attributes as they are now, and a stamp that changes with the data, the mtime and the
    /// attributes in `user.`. It equals the ctime until the names or the permissions change.
    pub async fn stamped_attributes(&self) -> Result<(Attributes, world::Wall), Error> {
        let found = self.fs.statx(self.ino()).await?;
        Ok((found.entry.attributes, found.data_stamp))
    }

    /// Opens an entry of this directory, without following a symbolic link.
    #[world::compile_once]
    pub async fn child(&self, name: &[u8]) -> Result<Option<Self>, Error> {
        Ok(match self.fs.lookup_open(self.ino(), name).await? {
            Lookup::Found(entry) => Some(self.adopt(entry.attributes)),
            Lookup::Absent { .. } => None,
        })
    }

    /// Creates a file without a name, which inherits the quota, the group and the default ACL of
    /// this directory.
    pub async fn create_unnamed(&self, mode: u32, caller: Caller) -> Result<Self, Error> {
        Ok(self.adopt(self.fs.create_unnamed(self.ino(), mode, caller).await?.attributes))
    }

    /// As [`Self::create_unnamed`], but the file counts against no quota until
    /// [`Fs::link_on_credit_if`] names it.
    pub async fn create_on_credit(&self, mode: u32, caller: Caller) -> Result<Self, Error> {
        Ok(self.adopt(self.fs.create_orphan(self.ino(), mode, caller, false).await?.attributes))
    }

    /// The entries from `cookie` on, without `.` and `..`. The result is empty only at the end.
    #[world::compile_once]
    pub async fn entries_from(
        &self,
        cookie: &mut u64,
        with_attributes: bool,
    ) -> Result<Vec<DirEntry>, Error> {
        loop {
            let mut batch =
                self.fs.readdir(self.ino(), *cookie, LIST_BATCH, with_attributes).await?;
            let Some(last) = batch.last() else { return Ok(batch) };
            *cookie = last.cookie;
            for entry in batch.iter().filter(|entry| entry.entry.is_some()) {
                self.fs.forget(entry.ino, 1);
            }
            batch.retain(|entry| entry.name != "." && entry.name != "..");
            if !batch.is_empty() {
                return Ok(batch);
            }
        }
    }

    /// All entries, without `.` and `..`. An entry gets attributes only if they are available at once.
    pub async fn entries(&self, with_attributes: bool) -> Result<Vec<DirEntry>, Error> {
        let (mut entries, mut cookie) = (Vec::new(), 0);
        loop {
            let batch = self.entries_from(&mut cookie, with_attributes).await?;
            if batch.is_empty() {
                return Ok(entries);
            }
            entries.extend(batch);
        }
    }

    /// Whether this directory has no entries.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        // The first two entries are `.` and `..`.
        Ok(self.fs.readdir(self.ino(), 0, 3, false).await?.len() < 3)
    }

    /// The value of an extended attribute, if the inode has it.
    pub async fn xattr(&self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.fs.getxattr(self.ino(), name).await {
            Err(Error::NoAttribute) => Ok(None),
            value => value.map(Some),
        }
    }

    /// Sets an extended attribute, or with `None` removes it if it exists.
    pub async fn put_xattr(&self, name: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        let changed = match value {
            Some(value) => {
                self.fs.setxattr_as(self.ino(), name, value, XattrMode::Set, false).await
            }
            None => self.fs.removexattr(self.ino(), name).await,
        };
        if changed == Err(Error::NoAttribute) { Ok(()) } else { changed }
    }

    /// Whether `user` has all permission bits in `wanted`. Reading in a snapshot also needs the present rights.
    pub async fn allows(&self, user: &User, wanted: u32) -> Result<bool, Error> {
        let is_allowed = user.uid == 0 || user.may_access(&self.fs, self.ino(), wanted).await?;
        if !is_allowed || wanted & READ == 0 || !self.ino().is_in_snapshots() {
            return Ok(is_allowed);
        }
        match self.fs.require_present_rights(user, self.ino(), wanted).await {
            Err(Error::Denied) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Fails unless `user` has all permission bits in `wanted`.
    #[world::compile_once]
    pub async fn require(&self, user: &User, wanted: u32) -> Result<(), Error> {
        if self.allows(user, wanted).await? { Ok(()) } else { Err(Error::Denied) }
    }

    /// Fails unless `user` may remove or replace the name of `entry` in this directory.
    #[world::compile_once]
    pub async fn require_removal(&self, user: &User, entry: &Self) -> Result<(), Error> {
        self.require(user, WRITE | SEARCH).await?;
        let passes = user.uid == 0
            || user.passes_sticky_bit(&self.current_attributes().await?, &entry.attributes);
        if passes { Ok(()) } else { Err(Error::NotOwner) }
    }
}

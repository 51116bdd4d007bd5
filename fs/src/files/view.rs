//! A volume as one user sees it.

use super::Handle;
use crate::{
    Caller, DirEntry, Error, Fs,
    permissions::{READ, SEARCH, User},
};

static ROOT: User = User { uid: 0, gid: 0, groups: Vec::new(), umask: 0 };

/// Checks modes, ACLs and sticky bits in each call, as the kernel does for a process.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(super) fs: &'a Fs,
    pub(super) user: &'a User,
    /// Who owns new inodes.
    pub(super) caller: Caller,
}

impl<'a> View<'a> {
    /// The view of `user`.
    #[must_use]
    pub const fn new(fs: &'a Fs, user: &'a User) -> Self {
        Self { fs, user, caller: user.caller() }
    }

    /// A view that passes all checks, and creates inodes as `caller`.
    #[must_use]
    pub fn unchecked(fs: &'a Fs, caller: Caller) -> Self {
        Self { fs, user: &ROOT, caller }
    }

    /// Opens an entry of `directory`, without following a symbolic link.
    ///
    /// # Errors
    /// Unless the user may search the directory.
    pub async fn child(self, directory: &Handle, name: &[u8]) -> Result<Option<Handle>, Error> {
        directory.require(self.user, SEARCH).await?;
        let found = directory.child(name).await?;
        let attributes = found.as_ref().map(|it| &it.attributes);
        self.fs.require_present_search(self.user, directory.ino(), attributes).await?;
        Ok(found)
    }

    /// The entries of `directory`, without `.` and `..`.
    ///
    /// # Errors
    /// Unless it is a directory that the user may read.
    pub async fn list(self, directory: &Handle) -> Result<Vec<DirEntry>, Error> {
        if !directory.is_directory() {
            return Err(Error::NotDirectory);
        }
        directory.require(self.user, READ).await?;
        directory.entries(false).await
    }
}

//! The extended attributes of a [`File`].

use std::{
    ffi::{OsStr, OsString},
    io,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
};

use super::{file::File, resolve::OrIo as _};

/// Each call checks the user's permissions, as the kernel does: `user.` attributes need read or write
/// permission, the ACL needs the owner, and the others need user 0.
impl File {
    /// The names of the extended attributes.
    pub async fn list_xattr(&self) -> io::Result<Vec<OsString>> {
        let names = self.open.client.view().xattr_names(&self.open.inode).await.or_io()?;
        Ok(names.into_iter().map(OsString::from_vec).collect())
    }

    /// The value of an extended attribute, or `None` if the file lacks it.
    pub async fn get_xattr(&self, name: impl AsRef<OsStr>) -> io::Result<Option<Vec<u8>>> {
        let value = self.open.client.view().xattr(&self.open.inode, name.as_ref().as_bytes());
        Ok(value.await.or_io()?.map(Vec::from))
    }

    /// Creates or replaces an extended attribute.
    pub async fn set_xattr(&self, name: impl AsRef<OsStr>, value: &[u8]) -> io::Result<()> {
        self.change_xattr(name.as_ref(), Some(value)).await
    }

    /// Removes an extended attribute. Fails if the file lacks it.
    pub async fn remove_xattr(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        self.change_xattr(name.as_ref(), None).await
    }

    async fn change_xattr(&self, name: &OsStr, value: Option<&[u8]>) -> io::Result<()> {
        let open = self.settled().await?;
        open.client.view().change_xattr(&open.inode, name.as_bytes(), value).await.or_io()
    }
}

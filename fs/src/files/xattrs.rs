//! The extended attributes of a regular file, under the rules of their namespaces.

use bytes::Bytes;

use super::{Handle, View};
use crate::{
    Error, XattrMode,
    ops::xattr::is_supported_xattr,
    permissions::{ACCESS_ACL, READ, WRITE},
};

const USER: &[u8] = b"user.";
const TRUSTED: &[u8] = b"trusted.";

#[expect(clippy::missing_errors_doc, reason = "each method fails as its system call")]
impl View<'_> {
    fn is_hidden(self, name: &[u8]) -> bool {
        self.user.uid != 0 && name.starts_with(TRUSTED)
    }

    /// The names of the attributes that the user may know of.
    pub async fn xattr_names(self, file: &Handle) -> Result<Vec<Vec<u8>>, Error> {
        let mut names = self.fs.listxattr(file.ino()).await?;
        names.retain(|name| !self.is_hidden(name));
        Ok(names)
    }

    /// The value of an attribute, if the file has it.
    pub async fn xattr(self, file: &Handle, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = file.xattr(name).await?;
        if name.starts_with(USER) || value.is_some() && !is_supported_xattr(name) {
            file.require(self.user, READ).await?;
        }
        Ok(value.filter(|_| !self.is_hidden(name)))
    }

    /// Sets an attribute, or with `None` removes it.
    #[world::compile_once]
    pub async fn change_xattr(
        &self,
        file: &Handle,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Error> {
        let (user, own) = (self.user, file.current_attributes().await?);
        let is_supported = is_supported_xattr(name);
        if !is_supported && (value.is_some() || file.xattr(name).await?.is_none()) {
            return Err(Error::NotSupported);
        }
        let is_for_owner = name == ACCESS_ACL || !is_supported;
        if name.starts_with(USER) {
            file.require(user, WRITE).await?;
        } else if user.uid != 0 && (!is_for_owner || user.uid != own.uid) {
            return Err(Error::NotOwner);
        }
        let clears_setgid = user.uid != 0 && !user.is_member(own.gid);
        let changed: Result<(), Error> = match value {
            Some(value) => {
                self.fs.setxattr_as(own.ino, name, value, XattrMode::Set, clears_setgid).await
            }
            None => self.fs.removexattr(own.ino, name).await,
        };
        changed
    }
}

//! Extended attributes, including the special handling of ACLs and file capabilities. `store`
//! decides where each attribute is stored.

mod store;

use bytes::Bytes;
use lockservice::Mode;

use super::SETGID;
use crate::{
    error::Error,
    fs::Fs,
    layout::{
        features::Features,
        geometry::InodeNo,
        inode::FileType,
        xattrs::{Xattrs, overflow::MAX_VALUE},
    },
    ops::acl::{ACCESS, Acl, DEFAULT},
    txn::{Access, PageKind, Stop, Tx},
    types::{Caller, XattrMode},
};

/// The longest name that Linux passes.
const MAX_NAME: usize = 255;
/// The attribute that holds file capabilities. It is removed whenever the setuid bit would be.
const CAPABILITY: &[u8] = b"security.capability";

/// Whether users may set the attribute `name`. Earlier releases have stored any name.
#[must_use]
pub fn is_supported_xattr(name: &[u8]) -> bool {
    let namespaces: [&[u8]; 3] = [b"user.", b"trusted.", b"security."];
    name == ACCESS || name == DEFAULT || namespaces.iter().any(|prefix| name.starts_with(prefix))
}

impl Fs {
    /// The value of extended attribute `name`.
    ///
    /// # Errors
    /// [`Error::NoAttribute`].
    pub async fn getxattr(&self, ino: InodeNo, name: &[u8]) -> Result<Bytes, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().getxattr(ino, name).await;
        }
        if self.is_follower() {
            return self
                .in_replica(ino, |fs, ino| async move { fs.getxattr_inode(ino, name).await })
                .await;
        }
        self.getxattr_inode(ino, name).await
    }

    async fn getxattr_inode(&self, ino: InodeNo, name: &[u8]) -> Result<Bytes, Error> {
        let mut prefetched = false;
        loop {
            let attempt = self.driver.run_reading(Access::Operation, |tx| {
                let missing = tx.uncached_pages(ino, name)?;
                if missing.len() > 1 && !prefetched && tx.loan(ino).is_none() {
                    return Ok(Err(missing));
                }
                Ok(Ok(tx.xattr(ino, name)?.ok_or(Error::NoAttribute)?))
            });
            let pages: Vec<_> = match attempt.await? {
                Ok(value) => return Ok(value.into()),
                Err(missing) => missing.into_iter().map(|at| (at, ino.lock())).collect(),
            };
            // One read for the whole value; the driver would fetch one page per attempt.
            let deadline = self.ctx.new_deadline();
            let load = self.loader.load_pages(&pages, PageKind::Text, Access::Operation);
            Box::pin(self.ctx.with_deadline(deadline, "the virtual disk", load)).await?;
            prefetched = true;
        }
    }

    /// The names of the extended attributes.
    ///
    /// # Errors
    /// Only the general errors.
    pub async fn listxattr(&self, ino: InodeNo) -> Result<Vec<Vec<u8>>, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().listxattr(ino).await;
        }
        if self.is_follower() {
            return self
                .in_replica(ino, |fs, ino| async move { fs.listxattr_inode(ino).await })
                .await;
        }
        self.listxattr_inode(ino).await
    }

    async fn listxattr_inode(&self, ino: InodeNo) -> Result<Vec<Vec<u8>>, Error> {
        self.driver.run_reading(Access::Operation, |tx| tx.xattr_names(ino)).await
    }

    /// As [`Fs::setxattr_as`], for a caller without supplementary groups: an access ACL clears the
    /// setgid bit unless `caller` is root or has the inode's group.
    ///
    /// # Errors
    /// As [`Fs::setxattr_as`].
    pub async fn setxattr(
        &self,
        ino: InodeNo,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        caller: Caller,
    ) -> Result<(), Error> {
        self.set_xattr(ino, name, value, mode, |gid| caller.uid != 0 && caller.gid != gid).await
    }

    /// Sets extended attribute `name`. An access ACL also sets the permission bits, and with
    /// `clear_setgid` clears the setgid bit. An ACL that is equivalent to the permission bits is
    /// not stored.
    ///
    /// # Errors
    /// [`Error::Exists`] and [`Error::NoAttribute`] according to `mode`; [`Error::TooBig`];
    /// [`Error::NoSpace`] if the disk or the inode's space for attributes is full;
    /// [`Error::Invalid`] for a malformed ACL; [`Error::NotSupported`] if
    /// [`Features::LARGE_XATTRS`] is needed and cannot be enabled.
    pub async fn setxattr_as(
        &self,
        ino: InodeNo,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        clear_setgid: bool,
    ) -> Result<(), Error> {
        self.set_xattr(ino, name, value, mode, |_| clear_setgid).await
    }

    /// As [`Fs::setxattr_as`]. If the inode has the setgid bit, `clears_setgid` gets its group, under
    /// the locks of the change.
    ///
    /// # Errors
    /// As [`Fs::setxattr_as`].
    pub async fn set_xattr(
        &self,
        ino: InodeNo,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        clears_setgid: impl Fn(u32) -> bool + Send + Sync,
    ) -> Result<(), Error> {
        if name.is_empty() || name.len() > MAX_NAME {
            return Err(Error::Invalid);
        }
        if value.len() > MAX_VALUE {
            return Err(Error::TooBig);
        }
        let acl = (name == ACCESS || name == DEFAULT).then(|| Acl::decode(value)).transpose()?;
        self.features
            .run_with_feature(Features::LARGE_XATTRS, |tx| {
                tx.prepare_change()?;
                tx.hold(ino.lock(), Mode::Exclusive)?;
                tx.check_unprotected(ino)?;
                tx.check_guard(ino, None)?;
                match mode {
                    XattrMode::Create if tx.has_xattr(ino, name)? => {
                        return Err(Error::Exists.into());
                    }
                    XattrMode::Replace if !tx.has_xattr(ino, name)? => {
                        return Err(Error::NoAttribute.into());
                    }
                    _ => {}
                }
                let mut is_stored = true;
                match &acl {
                    Some(acl) if name == ACCESS => {
                        is_stored = !acl.is_mode();
                        let inode = tx.inode_mut(ino)?;
                        inode.mode = inode.mode & !0o777 | acl.mode();
                        if inode.mode & SETGID != 0 && clears_setgid(inode.gid) {
                            inode.mode &= !SETGID;
                        }
                    }
                    Some(_) if tx.live(ino)?.file_type() != Some(FileType::Directory) => {
                        return Err(Error::NotPermitted.into());
                    }
                    _ => {}
                }
                tx.put_xattr(ino, name, is_stored.then_some(value))
            })
            .await
    }

    /// Removes extended attribute `name`.
    ///
    /// # Errors
    /// [`Error::NoAttribute`].
    pub async fn removexattr(&self, ino: InodeNo, name: &[u8]) -> Result<(), Error> {
        self.driver
            .run(|tx| {
                tx.prepare_change()?;
                tx.hold(ino.lock(), Mode::Exclusive)?;
                tx.check_unprotected(ino)?;
                tx.check_guard(ino, None)?;
                if !tx.has_xattr(ino, name)? {
                    return Err(Error::NoAttribute.into());
                }
                tx.put_xattr(ino, name, None)
            })
            .await
    }
}

/// The mode and the ACLs that a new inode gets from its directory's default ACL.
pub(super) struct Inherited {
    pub mode: u32,
    pub xattrs: Xattrs,
}

impl Tx<'_> {
    /// The permission bits and ACLs of an inode that is created in `parent` with `mode`.
    pub(super) fn inherit(
        &mut self,
        parent: InodeNo,
        kind: FileType,
        mode: u32,
        umask: u32,
    ) -> Result<Inherited, Stop> {
        let mut new = Inherited { mode, xattrs: Xattrs::new() };
        if kind == FileType::Symlink {
            return Ok(new);
        }
        let Some(default) = self.xattr(parent, DEFAULT)? else {
            new.mode &= !umask;
            return Ok(new);
        };
        let mut acl = Acl::decode(&default)?;
        new.mode = acl.inherit(mode);
        if !acl.is_mode() {
            new.xattrs.insert(ACCESS.to_vec(), acl.encode());
        }
        if kind == FileType::Directory {
            new.xattrs.insert(DEFAULT.to_vec(), default);
        }
        Ok(new)
    }

    /// Updates the access ACL of `ino`, if it has one, for a change of its mode to `mode`.
    pub(super) fn update_acl_mode(&mut self, ino: InodeNo, mode: u32) -> Result<(), Stop> {
        let Some(value) = self.xattr(ino, ACCESS)? else { return Ok(()) };
        let mut acl = Acl::decode(&value)?;
        acl.set_mode(mode);
        self.put_xattr(ino, ACCESS, Some(&acl.encode()))
    }

    /// Removes the file capabilities of `ino`, if it has any.
    pub(super) fn drop_capabilities(&mut self, ino: InodeNo) -> Result<(), Stop> {
        if self.has_capabilities(ino)? { self.put_xattr(ino, CAPABILITY, None) } else { Ok(()) }
    }

    pub(super) fn has_capabilities(&mut self, ino: InodeNo) -> Result<bool, Stop> {
        self.has_xattr(ino, CAPABILITY)
    }
}

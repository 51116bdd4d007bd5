//! Extended attributes, and what access control lists add to them. `store` decides where each
//! attribute is stored.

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
/// What a program may do besides; it goes with the set-user-id bit.
const CAPABILITY: &[u8] = b"security.capability";

impl Fs {
    /// The value of extended attribute `name`.
    ///
    /// # Errors
    /// [`Error::NoAttribute`].
    pub async fn getxattr(&self, ino: InodeNo, name: &[u8]) -> Result<Bytes, Error> {
        let mut prefetched = false;
        loop {
            let attempt = self.run(|tx| {
                let missing = tx.uncached_pages(ino, name)?;
                if missing.len() > 1 && !prefetched {
                    return Ok(Err(missing));
                }
                Ok(Ok(tx.xattr(ino, name)?.ok_or(Error::NoAttribute)?))
            });
            let pages: Vec<_> = match attempt.await? {
                Ok(value) => return Ok(value.into()),
                Err(missing) => missing.into_iter().map(|at| (at, ino.lock())).collect(),
            };
            // One read for the whole value; the driver would fetch one page per attempt.
            let deadline = self.world.clock.now() + self.config.patience;
            let load = self.load_pages(&pages, PageKind::Text, Access::Operation);
            Box::pin(self.in_time(deadline, "the virtual disk", load)).await?;
            prefetched = true;
        }
    }

    /// The names of the extended attributes.
    ///
    /// # Errors
    /// Only the general ones.
    pub async fn listxattr(&self, ino: InodeNo) -> Result<Vec<Vec<u8>>, Error> {
        self.run(|tx| tx.xattr_names(ino)).await
    }

    /// As [`Fs::setxattr_as`], for a caller without supplementary groups: an access list clears
    /// the set-group-id bit unless `caller` is root or has the inode's group.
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

    /// Sets extended attribute `name`. An access control list also sets the permission bits, and
    /// with `clear_setgid` clears the set-group-id bit; a list that says no more than the
    /// permission bits is not kept.
    ///
    /// # Errors
    /// [`Error::Exists`] and [`Error::NoAttribute`] as `mode` says; [`Error::TooBig`];
    /// [`Error::NoSpace`] if the disk or the inode's space for attributes is full;
    /// [`Error::Invalid`] for a list that is none; [`Error::NotSupported`] if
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

    /// `clears_setgid` gets the inode's group.
    async fn set_xattr(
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
        let list = (name == ACCESS || name == DEFAULT).then(|| Acl::decode(value)).transpose()?;
        self.run_with_feature(Features::LARGE_XATTRS, |tx| {
            tx.changing()?;
            tx.hold(ino.lock(), Mode::Exclusive)?;
            tx.check_unprotected(ino)?;
            match mode {
                XattrMode::Create if tx.has_xattr(ino, name)? => return Err(Error::Exists.into()),
                XattrMode::Replace if !tx.has_xattr(ino, name)? => {
                    return Err(Error::NoAttribute.into());
                }
                _ => {}
            }
            let mut keeps = true;
            match &list {
                Some(list) if name == ACCESS => {
                    keeps = !list.is_mode();
                    let inode = tx.inode_mut(ino)?;
                    inode.mode = inode.mode & !0o777 | list.mode();
                    if clears_setgid(inode.gid) {
                        inode.mode &= !SETGID;
                    }
                }
                Some(_) if tx.live(ino)?.file_type() != Some(FileType::Directory) => {
                    return Err(Error::NotPermitted.into());
                }
                _ => {}
            }
            tx.put_xattr(ino, name, keeps.then_some(value))
        })
        .await
    }

    /// Takes extended attribute `name` away.
    ///
    /// # Errors
    /// [`Error::NoAttribute`].
    pub async fn removexattr(&self, ino: InodeNo, name: &[u8]) -> Result<(), Error> {
        self.run(|tx| {
            tx.changing()?;
            tx.hold(ino.lock(), Mode::Exclusive)?;
            tx.check_unprotected(ino)?;
            if !tx.has_xattr(ino, name)? {
                return Err(Error::NoAttribute.into());
            }
            tx.put_xattr(ino, name, None)
        })
        .await
    }
}

/// What a new inode begins with, as its directory's default list says.
pub(super) struct Inherited {
    pub mode: u32,
    pub xattrs: Xattrs,
}

impl Tx<'_> {
    /// The permission bits and the lists of something that is made in `parent` with `mode`.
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
        let mut list = Acl::decode(&default)?;
        new.mode = list.inherit(mode);
        if !list.is_mode() {
            new.xattrs.insert(ACCESS.to_vec(), list.encode());
        }
        if kind == FileType::Directory {
            new.xattrs.insert(DEFAULT.to_vec(), default);
        }
        Ok(new)
    }

    /// The permission bits of `ino` change to `mode`: so does its access list.
    pub(super) fn relist(&mut self, ino: InodeNo, mode: u32) -> Result<(), Stop> {
        let Some(value) = self.xattr(ino, ACCESS)? else { return Ok(()) };
        let mut list = Acl::decode(&value)?;
        list.set_mode(mode);
        self.put_xattr(ino, ACCESS, Some(&list.encode()))
    }

    /// Who may not keep them takes the capabilities of a program away with its set-user-id bit.
    pub(super) fn drop_capabilities(&mut self, ino: InodeNo) -> Result<(), Stop> {
        if self.has_xattr(ino, CAPABILITY)? {
            self.put_xattr(ino, CAPABILITY, None)
        } else {
            Ok(())
        }
    }
}

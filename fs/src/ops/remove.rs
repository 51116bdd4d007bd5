//! `unlink` and `rmdir`.

use lockservice::Mode;

use crate::{
    dir::check_name,
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, inode::FileType},
    txn::{Stop, Tx},
};

impl Fs {
    /// Removes a name that is not a directory. The file is freed once it has no name and is not
    /// open.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::IsDirectory`].
    pub async fn unlink(&self, parent: InodeNo, name: &[u8]) -> Result<(), Error> {
        check_name(name)?;
        self.driver.run(|tx| tx.unlink(parent, name)).await
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    /// [`Error::NotEmpty`], [`Error::NotDirectory`], [`Error::NotFound`].
    pub async fn rmdir(&self, parent: InodeNo, name: &[u8]) -> Result<(), Error> {
        if name == b".." {
            return Err(Error::NotEmpty);
        }
        check_name(name)?;
        self.driver.run(|tx| tx.rmdir(parent, name)).await
    }
}

impl Tx<'_> {
    /// See [`Fs::unlink`].
    pub(super) fn unlink(&mut self, parent: InodeNo, name: &[u8]) -> Result<(), Stop> {
        self.prepare_change()?;
        self.hold(parent.lock(), Mode::Exclusive)?;
        let (ino, kind) = self.find(parent, name)?.ok_or(Error::NotFound)?;
        if kind == FileType::Directory {
            return Err(Error::IsDirectory.into());
        }
        self.check_unlink(parent, name, ino)?;
        self.remove(parent, name)?;
        self.update_directory_times(parent)?;
        self.drop_link(ino)
    }

    /// See [`Fs::rmdir`].
    pub(super) fn rmdir(&mut self, parent: InodeNo, name: &[u8]) -> Result<(), Stop> {
        self.prepare_change()?;
        self.hold(parent.lock(), Mode::Exclusive)?;
        let (ino, kind) = self.find(parent, name)?.ok_or(Error::NotFound)?;
        if kind != FileType::Directory {
            return Err(Error::NotDirectory.into());
        }
        self.check_unlink(parent, name, ino)?;
        if self.live(ino)?.size > 0 {
            return Err(Error::NotEmpty.into());
        }
        self.remove(parent, name)?;
        self.update_directory_times(parent)?;
        let parent_inode = self.inode_mut(parent)?;
        parent_inode.links = parent_inode.links.saturating_sub(1);
        self.drop_link(ino)
    }
}

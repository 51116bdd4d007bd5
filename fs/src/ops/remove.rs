//! `unlink` and `rmdir`.

use lockservice::Mode;

use crate::{
    dir::check_name,
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, inode::FileType},
};

impl Fs {
    /// Removes a name that is not a directory. The file is freed once it has no name and is not
    /// open.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::IsDirectory`].
    pub async fn unlink(&self, parent: InodeNo, name: &[u8]) -> Result<(), Error> {
        check_name(name)?;
        self.driver
            .run(|tx| {
                tx.prepare_change()?;
                tx.hold(parent.lock(), Mode::Exclusive)?;
                let (ino, kind) = tx.find(parent, name)?.ok_or(Error::NotFound)?;
                if kind == FileType::Directory {
                    return Err(Error::IsDirectory.into());
                }
                tx.check_unlink(parent, ino)?;
                tx.remove(parent, name)?;
                tx.update_directory_times(parent)?;
                tx.drop_link(ino)
            })
            .await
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
        self.driver
            .run(|tx| {
                tx.prepare_change()?;
                tx.hold(parent.lock(), Mode::Exclusive)?;
                let (ino, kind) = tx.find(parent, name)?.ok_or(Error::NotFound)?;
                if kind != FileType::Directory {
                    return Err(Error::NotDirectory.into());
                }
                tx.check_unlink(parent, ino)?;
                if tx.live(ino)?.size > 0 {
                    return Err(Error::NotEmpty.into());
                }
                tx.remove(parent, name)?;
                tx.update_directory_times(parent)?;
                let parent_inode = tx.inode_mut(parent)?;
                parent_inode.links = parent_inode.links.saturating_sub(1);
                tx.drop_link(ino)
            })
            .await
    }
}

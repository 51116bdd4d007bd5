//! Open directories. Paths are resolved one name at a time, and never through a symbolic link.

use fs::{Error, Fs, InodeNo, Kind, Lookup};

/// A directory that stays open, so that its inode number is not reused if another client removes it.
pub(super) struct Directory<'a> {
    pub(super) fs: &'a Fs,
    pub(super) ino: InodeNo,
}

impl<'a> Directory<'a> {
    pub(super) const fn root(fs: &'a Fs) -> Self {
        Self { fs, ino: InodeNo::ROOT }
    }

    /// The directory at the path `names`, or `None` if that is missing or no directory.
    pub(super) async fn find(fs: &'a Fs, names: &[String]) -> Result<Option<Self>, Error> {
        let mut directory = Self::root(fs);
        for name in names {
            match directory.child(name.as_bytes()).await {
                Ok(Some(child)) => directory = child,
                Ok(None) | Err(Error::NotDirectory) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(directory))
    }

    /// The subdirectory `name`. Fails with [`Error::NotDirectory`] for an entry of another kind.
    pub(super) async fn child(&self, name: &[u8]) -> Result<Option<Self>, Error> {
        let Lookup::Found(entry) = self.fs.lookup_open(self.ino, name).await? else {
            return Ok(None);
        };
        self.fs.forget(entry.attributes.ino, 1);
        let child = Self { fs: self.fs, ino: entry.attributes.ino };
        if entry.attributes.kind == Kind::Directory {
            Ok(Some(child))
        } else {
            Err(Error::NotDirectory)
        }
    }
}

impl Drop for Directory<'_> {
    fn drop(&mut self) {
        if self.ino != InodeNo::ROOT && !self.ino.is_in_snapshots() {
            self.fs.release(self.ino);
        }
    }
}

//! Prepares a mount that shows one directory of the volume instead of its root.

use fs::{Fs, InodeNo, Kind, Lookup};
use fuse::Ino;

use crate::{convert::ino_out, filesystem::MountedFs};

/// Opens the directory `path` of the volume, for [`ExtraOptions::root`](fuse::ExtraOptions::root).
/// It stays open until `fs` is closed, so its number is not reused if another mount removes it.
/// Symbolic links are not followed.
///
/// # Errors
/// [`fs::Error::NotFound`], [`fs::Error::NotDirectory`], or if the cluster fails.
pub async fn open_subdir(fs: &Fs, path: &str) -> Result<Ino, fs::Error> {
    let dir = fs::path::resolve(fs, path).await?;
    if dir == InodeNo::ROOT {
        return Ok(Ino::ROOT);
    }
    match fs.lookup_open(dir, b".").await? {
        Lookup::Found(entry) if entry.attributes.kind == Kind::Directory => Ok(ino_out(dir)),
        Lookup::Found(_) => {
            fs.release(dir);
            Err(fs::Error::NotDirectory)
        }
        Lookup::Absent { .. } => Err(fs::Error::NotFound),
    }
}

impl MountedFs {
    /// Counts the kernel's permanent reference to the root, for which it sends no lookup.
    pub(crate) async fn reference_root(&self) -> Result<(), fs::Error> {
        if self.root != InodeNo::ROOT {
            let entry = self.fs().getattr(self.root).await?;
            self.lookups.add(ino_out(self.root), entry.attributes.generation);
        }
        Ok(())
    }
}

//! Lists directories, and creates, renames and removes their entries.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use fs::{Kind, Links, Node, Removal};
use rustix::io::Errno;

use super::{
    metadata::DirEntry,
    resolve::{OrIo as _, parse},
    session::Client,
};

impl Client {
    /// The entries of a directory, without `.` and `..`, in no particular order.
    pub async fn read_dir(&self, path: impl AsRef<Path>) -> io::Result<Vec<DirEntry>> {
        let path = path.as_ref();
        let entries = self.view().list(&self.find(path, Links::Always).await?).await.or_io()?;
        let convert = |entry: &fs::DirEntry| DirEntry {
            path: path.join(OsStr::from_bytes(&entry.name)),
            kind: entry.kind,
        };
        Ok(entries.iter().map(convert).collect())
    }

    /// Creates a directory, with the mode 777 less the umask.
    pub async fn create_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.make(path.as_ref(), Node::directory(0o777)).await
    }

    /// Creates a directory and its missing ancestors. An existing directory is no error.
    pub async fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut ancestor = PathBuf::new();
        for component in path.as_ref() {
            ancestor.push(component);
            match self.create_dir(&ancestor).await {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    if !self.metadata(&ancestor).await?.is_dir() {
                        return Err(error);
                    }
                }
                created => created?,
            }
        }
        Ok(())
    }

    /// Creates the symbolic link `link`. A client resolves an absolute `target` within the volume.
    pub async fn symlink(
        &self,
        target: impl AsRef<Path>,
        link: impl AsRef<Path>,
    ) -> io::Result<()> {
        let target = Bytes::copy_from_slice(target.as_ref().as_os_str().as_bytes());
        if target.is_empty() || target.contains(&0) {
            return Err(Errno::INVAL.into());
        }
        self.make(link.as_ref(), Node::symlink(target)).await
    }

    /// The target of a symbolic link.
    pub async fn read_link(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let link = self.find(path.as_ref(), Links::ExceptLast).await?;
        Ok(OsStr::from_bytes(&self.fs().readlink(link.ino()).await.or_io()?).into())
    }

    /// Renames a file or a directory atomically, and replaces what `to` names.
    pub async fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        let from = self.place(from.as_ref(), Errno::BUSY).await?;
        let is_file = from.found.as_ref().is_some_and(|moved| !moved.is_directory());
        if is_file && parse(to.as_ref())?.names_directory {
            return Err(Errno::NOTDIR.into());
        }
        let to = self.place(to.as_ref(), Errno::BUSY).await?;
        self.view().rename(from, to).await.or_io()
    }

    /// Removes a name that is not a directory.
    pub async fn remove_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let place = self.place(path.as_ref(), Errno::ISDIR).await?;
        self.view().remove(place, false).await.or_io()
    }

    /// Removes an empty directory.
    pub async fn remove_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let place = self.place(path.as_ref(), Errno::INVAL).await?;
        self.view().remove(place, true).await.or_io()
    }

    /// Removes a directory with all its contents. Removes symbolic links without following them.
    pub async fn remove_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let place = self.place(path.as_ref(), Errno::INVAL).await?;
        let kind = place.found.as_ref().ok_or(Errno::NOENT)?.attributes.kind;
        if kind != Kind::Directory && kind != Kind::Symlink {
            return Err(Errno::NOTDIR.into());
        }
        let (parent, name) = place.into_name();
        self.view().remove_tree(&parent, &name, Removal::default()).await.map(drop).or_io()
    }

    async fn make(&self, path: &Path, node: Node) -> io::Result<()> {
        let place = self.place(path, Errno::EXIST).await?;
        if place.found.is_some() {
            return Err(Errno::EXIST.into());
        }
        self.view().make(&place.parent, &place.name, node).await.or_io()
    }
}

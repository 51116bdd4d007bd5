//! Connects the paths and errors of [`std::io`] with the file layer.

use std::{io, os::unix::ffi::OsStrExt as _, path::Path};

use fs::{FilePath, Handle, Links, Place, Target, View};
use rustix::io::Errno;

use super::session::Client;

/// Converts the errors of the file system.
pub(super) trait OrIo<T> {
    /// The error gets the kind of its errno, and keeps its message if that says more.
    fn or_io(self) -> io::Result<T>;
}

impl<T> OrIo<T> for Result<T, fs::Error> {
    fn or_io(self) -> io::Result<T> {
        self.map_err(|error| {
            let plain = io::Error::from_raw_os_error(error.errno());
            match error {
                fs::Error::Denied
                | fs::Error::NotOwner
                | fs::Error::Loop
                | fs::Error::NotFound
                | fs::Error::NotDirectory
                | fs::Error::IsDirectory
                | fs::Error::Invalid => plain,
                _ => io::Error::new(plain.kind(), error),
            }
        })
    }
}

pub(super) fn parse(path: &Path) -> io::Result<FilePath> {
    FilePath::parse(path.as_os_str().as_bytes()).or_io()
}

impl Client {
    pub(super) fn view(&self) -> View<'_> {
        View::new(self.fs(), &self.user)
    }

    pub(super) const fn is_root(&self) -> bool {
        self.user.uid == 0
    }

    pub(super) async fn resolve(&self, path: &Path, links: Links) -> io::Result<Target> {
        self.view().resolve(&parse(path)?, links).await.or_io()
    }

    /// Opens the inode at `path`.
    pub(super) async fn find(&self, path: &Path, links: Links) -> io::Result<Handle> {
        self.view().find(&parse(path)?, links).await.or_io()
    }

    /// The name that `path` ends in. Fails with `otherwise` if it ends in none.
    pub(super) async fn place(&self, path: &Path, otherwise: Errno) -> io::Result<Place> {
        Ok(self.resolve(path, Links::ExceptLast).await?.into_place().ok_or(otherwise)?)
    }
}

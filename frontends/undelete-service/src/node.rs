//! A file of any type, held by a descriptor. No call here follows a symbolic link: one in a snapshot
//! may lead into the current tree, and one in the current tree may be another user's.

use std::{
    ffi::{OsStr, OsString},
    fs::{File, Metadata},
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::MetadataExt as _,
    },
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, Mode, OFlags, open, openat};

/// Begins the names of [markers](crate::marker).
pub(crate) const RESERVED_PREFIX: &str = ".plumeria-undelete-";

/// Where an S3 gateway keeps the parts of unfinished uploads.
const UPLOADS: &str = ".plumeria-uploads";

/// Whether `name` is temporary, from a restore or an upload. A snapshot may have caught it.
pub(crate) fn is_reserved(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(RESERVED_PREFIX.as_bytes()) || name == UPLOADS
}

/// A file, and its attributes when it was found.
pub struct Node {
    handle: File,
    /// The attributes.
    pub metadata: Metadata,
}

impl Node {
    pub(crate) fn new(handle: OwnedFd) -> io::Result<Self> {
        let handle = File::from(handle);
        Ok(Self { metadata: handle.metadata()?, handle })
    }

    /// The file at `path`, whose last component is not followed.
    pub fn at(path: &Path) -> io::Result<Self> {
        Self::find(CWD, path.as_os_str())
    }

    fn find(directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Self::new(openat(directory, name, flags, Mode::empty())?)
    }

    /// The entry `name`. `None` if there is none, or if this is no directory.
    pub fn child(&self, name: &OsStr) -> io::Result<Option<Self>> {
        match Self::find(self.as_fd(), name) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                Ok(None)
            }
            found => found.map(Some).map_err(|it| self.explained(it)),
        }
    }

    /// Adds the cause to a refusal in a snapshot.
    pub(crate) fn explained(&self, error: impl Into<io::Error>) -> io::Error {
        let error = error.into();
        let cause = match error.kind() {
            _ if !fs::InodeNo(self.metadata.ino()).is_in_snapshots() => return error,
            io::ErrorKind::ResourceBusy => fs::Error::SilentHolder.to_string(),
            io::ErrorKind::PermissionDenied => {
                "Permission denied in the snapshot, by the old rights or the present ones"
                    .to_owned()
            }
            _ => return error,
        };
        io::Error::new(error.kind(), cause)
    }

    pub(crate) fn duplicate(&self) -> io::Result<Self> {
        Ok(Self { handle: self.handle.try_clone()?, metadata: self.metadata.clone() })
    }

    /// As [`Self::child`], for each name in `path`.
    pub(crate) fn descend(&self, path: &Path) -> io::Result<Option<Self>> {
        let mut node = self.duplicate()?;
        for name in path {
            let Some(child) = node.child(name)? else { return Ok(None) };
            node = child;
        }
        Ok(Some(node))
    }

    /// The names in this directory, in order.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        let entries = std::fs::read_dir(self.path()).map_err(|it| self.explained(it))?;
        let mut names = entries.map(|it| Ok(it?.file_name())).collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    /// The names that can be restored, in order, each with whether it is a directory.
    pub(crate) fn entries(&self) -> io::Result<Vec<(OsString, bool)>> {
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(self.path()).map_err(|it| self.explained(it))? {
            let entry = entry?;
            if !is_reserved(&entry.file_name()) {
                entries.push((entry.file_name(), entry.file_type()?.is_dir()));
            }
        }
        entries.sort();
        Ok(entries)
    }

    /// Opens a regular file or a directory for reading.
    pub(crate) fn open(&self) -> io::Result<File> {
        let opened = open(self.path(), OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
        Ok(opened.map_err(|it| self.explained(it))?.into())
    }

    /// A path that leads to this very file, also if it is a symbolic link or has no name.
    pub(crate) fn path(&self) -> PathBuf {
        world::procfs::descriptor_path(&self.handle)
    }

    /// The descriptor. It can be read or written only if [`Self::new`] got such a one.
    pub(crate) const fn file(&self) -> &File {
        &self.handle
    }
}

impl AsFd for Node {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

//! Resolves paths and checks permissions, as the kernel does for a process.
//!
//! Each inode stays open from its check to its use, so a rename cannot substitute another one, and
//! its number cannot be reused.

use std::{io, os::unix::ffi::OsStrExt as _, path::Path, sync::Arc};

use bytes::Bytes;
use fs::{Attributes, Caller, InodeNo, Kind, Lookup, permissions::SEARCH};
use rustix::io::Errno;

use super::session::{Client, Session};

/// The most symbolic links in one path, as in Linux.
const MAX_LINKS: u32 = 40;

/// An open inode, released on drop.
pub(super) struct Handle {
    session: Arc<Session>,
    pub(super) ino: InodeNo,
    pub(super) kind: Kind,
}

/// A name in a directory.
pub(super) struct Place {
    pub(super) parent: Handle,
    pub(super) name: Bytes,
    /// What the name refers to, if it exists.
    pub(super) found: Option<Handle>,
}

/// Where a path leads.
pub(super) enum Target {
    Place(Place),
    /// The path ends in the root, `.` or `..`.
    Directory(Handle),
}

/// Whether a symbolic link in the last component is followed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LastLink {
    Follow,
    Keep,
}

/// Converts the errors of the file system.
pub(super) trait OrIo<T> {
    /// The error keeps its message, and gets the kind of its errno.
    fn or_io(self) -> io::Result<T>;
}

impl<T> OrIo<T> for Result<T, fs::Error> {
    fn or_io(self) -> io::Result<T> {
        self.map_err(|error| {
            io::Error::new(io::Error::from_raw_os_error(error.errno()).kind(), error)
        })
    }
}

impl Handle {
    pub(super) async fn attributes(&self) -> io::Result<Attributes> {
        Ok(self.session.fs.getattr(self.ino).await.or_io()?.attributes)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.session.fs.release(self.ino);
    }
}

/// The components of `path`, last first.
fn reversed_components(path: &[u8]) -> impl Iterator<Item = Bytes> {
    path.rsplit(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(Bytes::copy_from_slice)
}

/// Whether `path` can only name a directory.
pub(super) fn has_trailing_slash(path: &Path) -> bool {
    path.as_os_str().as_bytes().ends_with(b"/")
}

impl Client {
    /// The identity with which this client creates inodes.
    pub(super) const fn caller(&self) -> Caller {
        self.user.caller()
    }

    pub(super) const fn is_root(&self) -> bool {
        self.user.uid == 0
    }

    /// Fails unless the user has all permission bits in `wanted`.
    pub(super) async fn check(&self, inode: &Handle, wanted: u32) -> io::Result<()> {
        let may = self.user.may_access(self.fs(), inode.ino, wanted);
        if self.is_root() || may.await.or_io()? { Ok(()) } else { Err(Errno::ACCESS.into()) }
    }

    /// Takes over an inode that a lookup or a creation has opened.
    pub(super) fn adopt(&self, opened: &Attributes) -> Handle {
        self.fs().forget(opened.ino, 1);
        Handle { session: Arc::clone(&self.session), ino: opened.ino, kind: opened.kind }
    }

    async fn open_root(&self) -> io::Result<Handle> {
        self.fs().open(InodeNo::ROOT, false).await.or_io()?;
        Ok(Handle { session: Arc::clone(&self.session), ino: InodeNo::ROOT, kind: Kind::Directory })
    }

    /// Opens `name` in `directory`, if the user may search that.
    pub(super) async fn open_child(
        &self,
        directory: &Handle,
        name: &[u8],
    ) -> io::Result<Option<Handle>> {
        self.check(directory, SEARCH).await?;
        Ok(match self.fs().lookup_open(directory.ino, name).await.or_io()? {
            Lookup::Found(entry) => Some(self.adopt(&entry.attributes)),
            Lookup::Absent { .. } => None,
        })
    }

    /// Resolves `path`, whose last component need not exist.
    pub(super) async fn resolve(&self, path: &Path, last_link: LastLink) -> io::Result<Target> {
        let bytes = path.as_os_str().as_bytes();
        if bytes.is_empty() {
            return Err(Errno::NOENT.into());
        }
        if bytes.contains(&0) {
            return Err(Errno::INVAL.into());
        }
        let mut pending: Vec<Bytes> = reversed_components(bytes).collect();
        let mut directory = self.open_root().await?;
        let mut ancestors: Vec<Handle> = Vec::new();
        let mut links = 0;
        while let Some(name) = pending.pop() {
            if name == "." || name == ".." {
                self.check(&directory, SEARCH).await?;
                if name == ".." {
                    directory = ancestors.pop().unwrap_or(directory);
                }
                continue;
            }
            let is_last = pending.is_empty();
            let follows = !is_last || last_link == LastLink::Follow;
            match self.open_child(&directory, &name).await? {
                Some(link) if link.kind == Kind::Symlink && follows => {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(Errno::LOOP.into());
                    }
                    let target = self.fs().readlink(link.ino).await.or_io()?;
                    if target.starts_with(b"/") {
                        ancestors.clear();
                        directory = self.open_root().await?;
                    }
                    pending.extend(reversed_components(&target));
                }
                Some(found)
                    if found.kind != Kind::Directory && (!is_last || has_trailing_slash(path)) =>
                {
                    return Err(Errno::NOTDIR.into());
                }
                found if is_last => {
                    return Ok(Target::Place(Place { parent: directory, name, found }));
                }
                Some(next) => ancestors.push(std::mem::replace(&mut directory, next)),
                None => return Err(Errno::NOENT.into()),
            }
        }
        Ok(Target::Directory(directory))
    }

    /// Opens the inode at `path`.
    pub(super) async fn find(&self, path: &Path, last_link: LastLink) -> io::Result<Handle> {
        match self.resolve(path, last_link).await? {
            Target::Place(place) => place.found.ok_or_else(|| Errno::NOENT.into()),
            Target::Directory(directory) => Ok(directory),
        }
    }

    /// The name that `path` ends in. Fails with `otherwise` if it ends in none.
    pub(super) async fn place(&self, path: &Path, otherwise: Errno) -> io::Result<Place> {
        match self.resolve(path, LastLink::Keep).await? {
            Target::Place(place) => Ok(place),
            Target::Directory(_) => Err(otherwise.into()),
        }
    }
}

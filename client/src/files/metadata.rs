//! The attributes of files, and the entries of directories.

use std::{
    ffi::OsStr,
    fs::Permissions,
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use fs::{Attributes, Kind, Links, SetAttributes};
use rustix::io::Errno;

use super::{resolve::OrIo as _, session::Client};

const MODE_BITS: u32 = 0o7777;
const SETGID: u32 = 0o2000;

/// The attributes of a file at one moment.
#[derive(Clone, Debug)]
pub struct Metadata(pub(super) Attributes);

impl Metadata {
    /// The size in bytes.
    pub const fn len(&self) -> u64 {
        self.0.size
    }

    /// Whether the size is zero.
    pub const fn is_empty(&self) -> bool {
        self.0.size == 0
    }

    /// Whether this is a regular file.
    pub fn is_file(&self) -> bool {
        self.0.kind == Kind::File
    }

    /// Whether this is a directory.
    pub fn is_dir(&self) -> bool {
        self.0.kind == Kind::Directory
    }

    /// Whether this is a symbolic link.
    pub fn is_symlink(&self) -> bool {
        self.0.kind == Kind::Symlink
    }

    /// The permission bits, with setuid, setgid and sticky.
    pub fn permissions(&self) -> Permissions {
        Permissions::from_mode(self.0.mode)
    }

    /// The owner.
    pub const fn uid(&self) -> u32 {
        self.0.uid
    }

    /// The group.
    pub const fn gid(&self) -> u32 {
        self.0.gid
    }

    /// The inode number.
    pub const fn ino(&self) -> u64 {
        self.0.ino.0
    }

    /// The time of the last change of the contents. Fails if [`SystemTime`] cannot represent it.
    pub fn modified(&self) -> io::Result<SystemTime> {
        let time = self.0.mtime;
        let seconds = Duration::from_secs(time.seconds.unsigned_abs());
        let whole = if time.seconds < 0 {
            SystemTime::UNIX_EPOCH.checked_sub(seconds)
        } else {
            SystemTime::UNIX_EPOCH.checked_add(seconds)
        };
        let exact =
            whole.and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanos.into())));
        exact.ok_or_else(|| Errno::OVERFLOW.into())
    }
}

/// An entry of [`Client::read_dir`].
#[derive(Clone, Debug)]
pub struct DirEntry {
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
}

impl DirEntry {
    /// The path of the directory, followed by the entry's name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The entry's name.
    pub fn file_name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    /// Whether this is a regular file.
    pub fn is_file(&self) -> bool {
        self.kind == Kind::File
    }

    /// Whether this is a directory, and not a link to one.
    pub fn is_dir(&self) -> bool {
        self.kind == Kind::Directory
    }

    /// Whether this is a symbolic link.
    pub fn is_symlink(&self) -> bool {
        self.kind == Kind::Symlink
    }
}

impl Client {
    /// The attributes of the file that `path` leads to.
    pub async fn metadata(&self, path: impl AsRef<Path>) -> io::Result<Metadata> {
        Ok(Metadata(self.find(path.as_ref(), Links::Always).await?.attributes))
    }

    /// As [`Self::metadata`], without following a symbolic link at the end of `path`.
    pub async fn symlink_metadata(&self, path: impl AsRef<Path>) -> io::Result<Metadata> {
        Ok(Metadata(self.find(path.as_ref(), Links::ExceptLast).await?.attributes))
    }

    /// Whether `path` leads to a file. Fails if that cannot be found out.
    pub async fn exists(&self, path: impl AsRef<Path>) -> io::Result<bool> {
        match self.find(path.as_ref(), Links::Always).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Changes the mode of a file. Only its owner and user 0 may.
    pub async fn set_permissions(
        &self,
        path: impl AsRef<Path>,
        permissions: Permissions,
    ) -> io::Result<()> {
        let inode = self.find(path.as_ref(), Links::Always).await?;
        let Attributes { uid, gid, .. } = inode.attributes;
        let mut mode = permissions.mode() & MODE_BITS;
        if !self.is_root() {
            if uid != self.user.uid {
                return Err(Errno::PERM.into());
            }
            if gid != self.user.gid && !self.user.groups.contains(&gid) {
                mode &= !SETGID;
            }
        }
        let change = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        inode.fs().setattr(inode.ino(), change).await.map(drop).or_io()
    }
}

//! Maps a path on this machine to a path in a volume, through symbolic links, bind mounts and the
//! mount option `subdir`.

use std::{
    io,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::{self, MountEntry},
};
use rustix::io::Errno;

use crate::control::{self, Error};

/// A place in a volume. The paths are escaped with [`fs::path::escape`].
pub struct VolumePath {
    /// The mount through which the local path leads there.
    pub mount: MountEntry,
    /// The directory of the volume that the mount shows; empty for the root.
    pub root: String,
    /// The path from the root of the volume.
    pub inside: String,
}

impl VolumePath {
    /// Locates `path`, whose existing part must be the result of [`canonicalize`]. Returns `None` if
    /// it is not in a Plumeria mount.
    pub fn locate(path: &Path, timeout: Duration) -> Outcome<Option<Self>> {
        let Some(mount) = mount_table::containing(path)? else { return Ok(None) };
        let root = root_of(&mount, timeout)?;
        let rest = path.strip_prefix(&mount.mountpoint).unwrap_or(path);
        if !root.is_empty() && !mount.is_partial && rest.starts_with(".snapshots") {
            return Err(Failure::usage(format!(
                "{} is in a snapshot of a mount with the option subdir: use a mount of the whole volume",
                path.display()
            )));
        }
        let inside = format!("{root}/{}", fs::path::escape(rest.as_os_str().as_bytes()));
        let inside = format!("/{}", inside.trim_matches('/'));
        Ok(Some(Self { mount, root, inside }))
    }

    /// The paths of the volume that other mounts hide in this mount.
    pub fn covered_paths(&self) -> Outcome<Vec<String>> {
        let rows =
            world::mount_table::rows().or_fail(Kind::Failed, || "cannot list the mounts".into())?;
        let mut covered = Vec::new();
        for row in rows {
            let path = &row.mounted.path;
            if let Ok(rest) = path.strip_prefix(&self.mount.mountpoint)
                && mount_table::containing(path)?.as_ref() != Some(&self.mount)
            {
                covered.push(format!(
                    "{}/{}",
                    self.root,
                    fs::path::escape(rest.as_os_str().as_bytes())
                ));
            }
        }
        Ok(covered)
    }
}

/// Only the daemon knows the path of a bound directory: after a rename on another mount, the kernel's
/// table has the old one.
fn root_of(mount: &MountEntry, timeout: Duration) -> Outcome<String> {
    let shown = mount.mountpoint.display();
    let cannot = || format!("cannot find {shown} in its volume");
    if !mount.is_partial {
        let subdir = control::subdir(&mount.mountpoint, timeout).or_fail(Kind::Failed, cannot)?;
        return Ok(subdir.unwrap_or_default());
    }
    let what = match control::read_attribute(&mount.mountpoint, fs::control::PATH, timeout) {
        Ok(path) => return Ok(String::from_utf8_lossy(&path).into_owned()),
        Err(Error::WriteBack(Errno::NOTDIR)) => "a single file",
        Err(Error::WriteBack(Errno::STALE)) => "a directory that was removed, or is in a snapshot",
        Err(Error::WriteBack(Errno::ROFS)) => {
            return Err(Error::Snapshot).or_fail(Kind::Failed, cannot);
        }
        Err(error) => return Err(error).or_fail(Kind::Failed, cannot),
    };
    Err(Failure::usage(format!(
        "{shown} is a bind mount of {what}: use a path in the original mount"
    )))
}

/// As [`Path::canonicalize`], but fails if the kernel's name for the working directory is out of date.
pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    let identity = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
    if path.is_relative() && identity(&std::env::current_dir()?) != identity(Path::new(".")) {
        return Err(io::Error::other("the working directory was moved or covered; enter it again"));
    }
    path.canonicalize()
}

/// As [`canonicalize`], for a path whose last components need not exist. Returns the longest part that
/// exists, and the rest, which has only names.
pub fn canonicalize_existing(path: &Path) -> io::Result<(PathBuf, PathBuf)> {
    for ancestor in path.ancestors() {
        let existing = if ancestor.as_os_str().is_empty() { Path::new(".") } else { ancestor };
        match canonicalize(existing) {
            // A dangling link is no missing name, and `..` has no meaning after a missing name.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && ancestor.file_name().is_some()
                    && !ancestor.is_symlink() => {}
            found => return Ok((found?, path.strip_prefix(ancestor).unwrap_or(path).to_owned())),
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Whether the mount point of `mount` leads to the root of its volume.
pub fn shows_whole_volume(mount: &MountEntry, timeout: Duration) -> Result<bool, Error> {
    let visible = mount_table::containing(&mount.mountpoint).ok().flatten();
    Ok(!mount.is_partial
        && visible.as_ref() == Some(mount)
        && control::subdir(&mount.mountpoint, timeout)?.is_none())
}

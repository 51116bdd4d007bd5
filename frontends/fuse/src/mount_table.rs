//! Finds mounts in the kernel's mount table, without a request to any file system.

use std::path::{Path, PathBuf};

use world::mount_table::Mounted;
pub(crate) use world::mount_table::{MINOR_BITS, MOUNTINFO, Row};

use crate::Error;

/// The kernel's limit on symbolic links in one path.
const MAX_SYMLINKS: usize = 40;

/// A placeholder is no Plumeria mount, so a new mount covers it.
pub(crate) const PLACEHOLDER_SUBTYPE: &str = "placeholder";
pub(crate) const PLACEHOLDER_SOURCE: &str = "plumeria";

/// Whether `mounted` was made by [`mount_placeholder`](crate::mount_placeholder).
#[must_use]
pub fn is_placeholder(mounted: &Mounted) -> bool {
    mounted.kind.strip_prefix("fuse.") == Some(PLACEHOLDER_SUBTYPE)
        && mounted.source == PLACEHOLDER_SOURCE
}

/// Everything that is mounted in this mount namespace, in the order of mounting.
///
/// # Errors
/// If the mount table cannot be read.
pub fn mounts() -> Result<Vec<Mounted>, Error> {
    Ok(rows()?.into_iter().map(|row| row.mounted).collect())
}

/// The topmost mount on `path`, if there is one. `path` may be relative or a symbolic link.
///
/// # Errors
/// If the mount table cannot be read.
pub fn mounted(path: &Path) -> Result<Option<Mounted>, Error> {
    Ok(topmost(&rows()?, &absolute(path)).map(|row| row.mounted.clone()))
}

pub(crate) fn topmost<'a>(rows: &'a [Row], path: &Path) -> Option<&'a Row> {
    rows.iter().rfind(|row| row.mounted.path == path)
}

pub(crate) fn rows() -> Result<Vec<Row>, Error> {
    world::mount_table::rows().map_err(|error| Error::io(format!("reading {MOUNTINFO}"), error))
}

/// The absolute path without symbolic links. Sends no request to a file system mounted on `path`.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for _ in 0..MAX_SYMLINKS {
        let parent = path.parent().and_then(|parent| parent.canonicalize().ok());
        let (Some(parent), Some(name)) = (parent, path.file_name()) else {
            return path.canonicalize().unwrap_or(path);
        };
        path = parent.join(name);
        match path.read_link() {
            Ok(target) => path = parent.join(target),
            Err(_) => break,
        }
    }
    path
}

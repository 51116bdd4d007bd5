//! Checks at start that the file system of a data directory supports what the engine needs.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use world::{Disk, File};

use crate::{disk::PAGE, store::StoreError};

/// The error for a directory or a file that fails at a start.
pub(super) fn unusable(path: &Path, error: &io::Error) -> StoreError {
    StoreError::Unusable(format!("cannot use {}: {error}", path.display()))
}

/// The error for a file system on which `feature` failed.
pub(super) fn lacks(dir: &Path, feature: &str, error: &io::Error) -> StoreError {
    StoreError::Unusable(format!(
        "the file system of {} cannot hold a block server: {feature} failed: {error}; use a \
         directory on ext4, XFS or another local file system that supports {feature}",
        dir.display()
    ))
}

/// Ignores a lack of space. A server must run on a full disk, or nothing could be deleted from it.
pub(super) fn unless_full(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Ok(())
        }
        other => other,
    }
}

/// Tries each operation on `file`, an empty file in `dir`. Returns whether hole punching works,
/// which is optional.
pub(super) fn probe(disk: &dyn Disk, dir: &Path, file: &dyn File) -> Result<bool, StoreError> {
    let require =
        |feature, result| unless_full(result).map_err(|error| lacks(dir, feature, &error));
    require("statvfs", disk.space(dir).map(drop))?;
    require("fallocate", file.allocate(0, PAGE))?;
    let punched = unless_full(file.punch(0, PAGE));
    require("ftruncate", file.set_size(0))?;
    require("fdatasync", file.sync())?;
    require("fsync of a directory", disk.sync_dir(dir))?;
    if let Err(error) = &punched {
        tracing::warn!(
            ?dir,
            %error,
            "the file system cannot punch holes: deleted space is reused, but does not return to \
             the host's disk"
        );
    }
    Ok(punched.is_ok())
}

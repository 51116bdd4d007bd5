//! Mounts without a daemon, on which every call fails with `ENOTCONN`. Such a mount has no cached
//! data, and keeps programs from using the directory underneath.

use std::{io, path::Path};

use world::World;

use crate::{
    Error, ExtraOptions, Mounted, Options,
    attach::MountRequest,
    mount_table::{PLACEHOLDER_SOURCE, PLACEHOLDER_SUBTYPE},
};

/// Mounts a placeholder on `path`, instead of any dead Plumeria mount there. Blocks.
///
/// # Errors
/// [`Error::Io`] if the mount fails, or the caller is not root.
pub fn mount_placeholder(world: &World, path: &Path) -> Result<(), Error> {
    let (source, subtype) = (PLACEHOLDER_SOURCE.into(), PLACEHOLDER_SUBTYPE.into());
    mount_without_daemon(world, path, Options { source, subtype, ..Options::default() })
}

/// Replaces the dead Plumeria mount `dead` by another dead one, which has no cached data. Blocks.
///
/// # Errors
/// As for [`mount_placeholder`].
pub fn renew_dead_mount(world: &World, dead: &Mounted) -> Result<(), Error> {
    let options = Options { source: dead.source.clone(), ..Options::default() };
    mount_without_daemon(world, &dead.path, options)
}

fn mount_without_daemon(world: &World, path: &Path, options: Options) -> Result<(), Error> {
    let failed = |error| Error::io(format!("mounting on {}", path.display()), error);
    let denied = || failed(io::Error::from(io::ErrorKind::PermissionDenied));
    if !rustix::process::geteuid().is_root() {
        return Err(denied());
    }
    let extra = ExtraOptions { replace_dead: true, ..ExtraOptions::default() };
    let device = MountRequest { options, extra }.mount_directly(world, path).map_err(failed)?;
    // Closing the device ends the connection.
    device.map(drop).ok_or_else(denied)
}

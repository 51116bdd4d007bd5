//! A FUSE file system that injects disk faults into real processes.
//!
//! It passes files through to a backing directory and tracks what a power cut would leave of them.
//! It guarantees only what POSIX does. A file's content and length are durable after `fsync` or
//! `fdatasync` of the file. A name is durable after `fsync` of its directory, which, as in a
//! journal, also commits all earlier namespace changes. After a failed `fsync`, the changed pages stay
//! readable, but only another write and sync make them durable.
//!
//! A *cut* reverts everything else in the backing directory. A *torn* cut keeps a random subset of
//! the unsynced sectors, regardless of write order. While the power is off, every request fails
//! with `EIO`. Files that were open at the cut keep failing after the power returns.
//!
//! Tests send each [`Command`] through the file [`CONTROL`] in the root of the mount.

mod adapter;
mod control;
mod disk;
mod names;
mod rng;
mod unsynced;

pub use control::{CONTROL, Command, Kind, Moment};
pub use disk::Disk;

use std::{io, path::Path};

/// Serves `backing` at `mountpoint` until it is unmounted.
///
/// # Errors
/// If the directory cannot be opened or the mount fails.
pub fn serve(backing: &Path, mountpoint: &Path) -> io::Result<()> {
    let disk = Disk::open(backing)?;
    let mut config = fuser::Config::default();
    config.mount_options = vec![
        fuser::MountOption::FSName("faulty".to_owned()),
        fuser::MountOption::DefaultPermissions,
    ];
    fuser::mount(adapter::Adapter::new(disk), mountpoint, &config)
}

/// The subdirectory of the backing directory whose content the mount shows.
pub const LIVE: &str = "live";

//! Items for Plumeria's own crates. They are no part of the API.

use blockstore::VirtualDisk;
use world::World;

use crate::{error::Error, fs::Fs, layout::geometry::InodeNo, space::dirty_segments};
pub use crate::{
    error::FileError,
    files::{FilePath, Handle, Links, Place, Removal, Target, View, is_outage},
    layout::restore_evidence::RestoreEvidence,
    ops::{
        Changes,
        lookup::{add_reference, cache_limit},
        sync::is_saved,
    },
    path::escaped_path,
    snapshots::listing::{ListedSnapshot, SnapshotListing},
    tree_scan::{TreeEntry, scan_tree},
};

/// An attribute like those of [`crate::control`], with an empty value. A directory has it only while
/// it [is saved](is_saved).
pub const SAVED: &str = "system.plumeria.saved";

/// As [`crate::control::SYNC`], but a loss stays unreported, because the caller may have stopped waiting.
pub const WRITE_BACK: &str = "system.plumeria.write_back";

/// Reading this attribute acknowledges the loss that [`WRITE_BACK`] has returned. It never waits.
pub const ACKNOWLEDGE_LOSS: &str = "system.plumeria.acknowledge_loss";

/// Makes the orphan sweeper discard the free extents of all dirty segments.
///
/// # Errors
/// If the disk fails.
pub async fn request_cleaning(world: &World, disk: &dyn VirtualDisk) -> Result<(), Error> {
    dirty_segments::request_cleaning(world, disk).await
}

/// The snapshots that `fs` shows.
///
/// # Errors
/// [`Error::NotSupported`] if it shows none, or if the cluster fails.
pub async fn snapshot_listing(fs: &Fs) -> Result<SnapshotListing, Error> {
    fs.snapshots.source().ok_or(Error::NotSupported)?.listing().await
}

/// The number that a file of a snapshot had in the volume. Other numbers stay as they are.
#[must_use]
pub fn without_snapshot(ino: InodeNo) -> InodeNo {
    ino.split_snapshot().map_or(ino, |(_, inner)| inner)
}

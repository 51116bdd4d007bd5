//! Items for Plumeria's own crates. They are no part of the API.

use blockstore::VirtualDisk;
use world::World;

use crate::{dirty_segments, error::Error};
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
};

/// An attribute like those of [`crate::control`], with an empty value. A directory has it only while
/// it [is saved](is_saved).
pub const SAVED: &str = "system.plumeria.saved";

/// Makes the orphan sweeper discard the free extents of all dirty segments.
///
/// # Errors
/// If the disk fails.
pub async fn request_cleaning(world: &World, disk: &dyn VirtualDisk) -> Result<(), Error> {
    dirty_segments::request_cleaning(world, disk).await
}

//! Items for Plumeria's own crates. They are no part of the API.

use blockstore::VirtualDisk;
use world::World;

pub use crate::layout::restore_evidence::RestoreEvidence;
use crate::{dirty_segments, error::Error};

/// Makes the orphan sweeper discard the free extents of all dirty segments.
///
/// # Errors
/// If the disk fails.
pub async fn request_cleaning(world: &World, disk: &dyn VirtualDisk) -> Result<(), Error> {
    dirty_segments::request_cleaning(world, disk).await
}

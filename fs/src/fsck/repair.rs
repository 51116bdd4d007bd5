//! Repairs a volume that no client uses.
//!
//! 1. [`Exclusion::acquire`] refuses mounts, evicts the workers and keeps new clients out. Meanwhile
//!    [`TolerantRecovery`] recovers dead sessions, also those with a damaged journal.
//! 2. [`Plan::new`] reads all metadata and computes the repaired state. Nothing is written yet, so
//!    the caller can take a snapshot.
//! 3. [`Plan::apply`] writes the changes in stages. A repair may stop anywhere and be repeated.
//! 4. [`verify`] checks the result with the code of [`crate::check`].
//!
//! Data whose owner is in doubt is discarded, never assigned to a file (invariant F5).

mod action;
mod apply;
mod bitmaps;
mod contents;
mod directory;
mod exclusion;
mod inodes;
mod lost_found;
mod planner;
mod quotas;
mod recovery;
mod stages;
mod tree;

use std::sync::Arc;

use blockstore::VirtualDisk;
use world::World;

pub use self::{action::Action, exclusion::Exclusion, recovery::TolerantRecovery};
use self::{apply::Stage, planner::Planner};
use crate::{
    bug::Bug,
    disk::cache_token,
    error::Error,
    fsck::{
        check::{Report, check, check_through},
        tolerant_disk::TolerantDisk,
    },
    layout::inode::Timestamp,
    mkfs::{Root, superblock},
};

/// The damage of a volume, and the writes that repair it.
pub struct Plan<'a> {
    world: World,
    exclusion: &'a Exclusion<'a>,
    disk: Arc<TolerantDisk>,
    found: Report,
    actions: Vec<Action>,
    stages: Vec<Stage>,
}

impl<'a> Plan<'a> {
    /// Plans the repair of `disk`, which must be opened with the fence of the session that holds
    /// `exclusion`. A lost root directory is created again as `root`.
    ///
    /// # Errors
    /// If the superblock is damaged or has unknown features, or the disk fails.
    #[world::compile_once]
    pub async fn new(
        world: &World,
        disk: &Arc<dyn VirtualDisk>,
        exclusion: &'a Exclusion<'a>,
        root: Root,
    ) -> Result<Self, Error> {
        let disk = TolerantDisk::new(Arc::clone(disk));
        let found = check_through(&disk, None).await?;
        let key = superblock(&(Arc::clone(&disk) as _)).await?.hash_key;
        let wall = world.clock.wall();
        let now = Timestamp { seconds: wall.seconds, nanos: wall.nanos };
        let mut planner = Planner::new(Arc::clone(&disk), key, now);
        planner.scan_inodes().await?;
        planner.scan_extent_bitmaps().await?;
        planner.drop_contested_extents().await?;
        planner.check_symlinks().await?;
        planner.check_allocation_maps().await?;
        planner.repair_tree(root).await?;
        planner.check_xattrs().await?;
        let stages = planner.stages(&found).await?;
        Ok(Self { world: world.clone(), exclusion, disk, found, actions: planner.actions, stages })
    }

    /// The result of the check before the repair.
    #[must_use]
    pub const fn found(&self) -> &Report {
        &self.found
    }

    /// What [`Self::apply`] changes. Empty if the volume needs no repair.
    #[must_use]
    pub fn actions(&self) -> &[Action] {
        &self.actions
    }

    /// Writes the changes durably.
    ///
    /// # Errors
    /// If the disk or the lock service fails. A write may then be in flight, so the session is
    /// abandoned: its locks pass on only after it is fenced.
    #[world::compile_once]
    pub async fn apply(&self) -> Result<(), Error> {
        self.write().await.inspect_err(|_| self.exclusion.abandon())
    }

    async fn write(&self) -> Result<(), Error> {
        // A repair discards file data before it writes the inodes, and may stop in between.
        if !self.actions.is_empty() && !Bug::RepairKeepsCacheToken.is_enabled() {
            cache_token::renew(&self.world, &*self.disk).await?;
        }
        apply::run(&self.disk, self.exclusion, &self.stages).await
    }
}

/// Checks a volume that no client uses.
///
/// # Errors
/// If the superblock is damaged or has unknown features, or the disk fails.
pub async fn verify(disk: &Arc<dyn VirtualDisk>) -> Result<Report, Error> {
    check(Arc::clone(disk), None).await
}

//! Refuses a restore that surely cannot fit. It would fill the cluster for all volumes, and leave its own
//! unusable.

use backup::{Backup, Candidate, Meter, Repository, TargetState, blocks_to_write, differences};
use blockstore::BLOCK;
use client::{
    Connector,
    failure::{Failure, Kind, Outcome},
    restore::Present,
};

use crate::failure;

/// What the volume of a restore holds.
#[derive(Clone, Copy)]
pub(super) enum Content<'a> {
    /// There is no such volume yet.
    Nothing,
    /// This backup, which its snapshot keeps.
    Backup(&'a Backup),
    /// Other data, which a snapshot keeps or will keep.
    Other,
    /// What an interrupted restore has left.
    Unfinished,
}

/// `connector` is that of the volume, if it exists.
pub(super) async fn require_space(
    connector: &Connector,
    (repository, backup): (&Repository, &Backup),
    content: Content<'_>,
    meter: &Meter,
) -> Outcome {
    let space_for = async |base: Option<&Backup>, differences| {
        let mut state = TargetState::default();
        (state.base, state.differences) = (base.cloned(), differences);
        Outcome::Ok(blocks_to_write(repository, backup, state).await.map_err(failure)? * BLOCK)
    };
    let present = Present::open(connector).await?;
    let base = if let Content::Backup(base) = content { Some(base) } else { None };
    let mut needed = space_for(base, Vec::new()).await?;
    // The comparison reads the whole volume, so it is made only if its result matters.
    if needed > present.free_bytes().await?
        && matches!(content, Content::Other | Content::Unfinished)
    {
        let (disk, stored) = (present.disk(), present.stored().await?);
        let candidate = Candidate { disk, stored, is_converted: |_| false };
        let differing = differences(repository, backup, candidate, meter).await.map_err(failure)?;
        let is_unfinished = matches!(content, Content::Unfinished);
        let freed = if is_unfinished { present.own_bytes(&differing).await } else { 0 };
        needed = space_for(Some(backup), differing).await?.saturating_sub(freed);
    }
    let free = present.wait_for_free_bytes(needed).await?;
    if needed <= free {
        return Ok(());
    }
    let message = format!(
        "nothing was changed: the restore needs at least {} MiB, and the cluster has {} MiB free. Free space \
         or add disks; to get single files, use `plumeria backup mount`",
        needed.div_ceil(1 << 20),
        free >> 20
    );
    Err(Failure::new(Kind::Failed, message))
}

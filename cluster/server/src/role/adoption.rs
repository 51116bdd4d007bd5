//! The checks that let a reinstalled machine take over the node that its disks belong to.
//!
//! If all machines were reinstalled, `init --adopt` creates a coordinator with an empty state, which
//! only issues their certificates. It admits no server until `recover from-blocks` has replaced that
//! state, because the block servers refuse its map and other coordinators would copy it.

use std::{io, path::Path, time::Duration};

use blockstore::{ids::ServerId, map::MapError};
use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use nodes::Adoption;
use wire::{NodeId, Role};
use world::World;

use crate::{
    admin,
    role::disk::{AWAITING_RECOVERY, COORDINATOR_STATE},
};

/// Lets the coordinator with the directory `dir` start without state, although the node's disks are
/// in use.
pub(crate) fn await_recovery(world: &World, dir: &Path) -> Outcome {
    let disk = world.with_private_files().disk;
    let create = || {
        disk.create_private_dir(dir, &[AWAITING_RECOVERY])?;
        disk.replace(&dir.join(AWAITING_RECOVERY), b"")?;
        disk.create_dir_all(&dir.join(COORDINATOR_STATE))?;
        disk.sync_dir(dir)
    };
    create().or_fail(Kind::Failed, || format!("cannot write to {}", dir.display()))
}

/// Whether the state in the coordinator's directory `dir` is the one from `init --adopt`.
pub(crate) fn awaits_recovery(dir: &Path) -> bool {
    dir.join(AWAITING_RECOVERY).exists()
}

/// Records that a recovery has replaced the state in `dir`. The caller syncs the directory.
pub(crate) fn record_recovered(world: &World, dir: &Path) -> io::Result<()> {
    let file = dir.join(AWAITING_RECOVERY);
    if world.disk.exists(&file) { world.disk.remove(&file) } else { Ok(()) }
}

/// Fails between `init --adopt` and the recovery.
pub(crate) fn check_recovered(dir: &Path) -> Outcome {
    if !awaits_recovery(dir) {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Failed,
        "the cluster awaits `plumeria recover from-blocks`; until then it only lets machines with \
         used disks join, and adds no server",
    ))
}

/// Checks that the disks of `claim` are the current ones of their servers, and that no server of
/// their node runs.
pub(crate) async fn check_claim(
    world: &World,
    client: &Client,
    claim: &Adoption,
    timeout: Duration,
) -> Outcome {
    let (node, deadline) = (claim.node, world.clock.now() + timeout);
    let remote = Remote::new(world, client, Role::Tool, 0)?;
    let map = remote.map(world);
    let is_own = |server: ServerId| nodes::disk_of(NodeId(server.0)).is_some_and(|it| it.0 == node);
    let servers = admin::servers(world, client, timeout).await?;
    let has_block_server = servers.iter().any(|row| is_own(row.0.server) && admin::is_up(&row.0));
    if has_block_server || remote.survey(deadline).await.has_replied(NodeId(node)) {
        let message = format!(
            "the disks belong to node {node}, which is running. If it has just stopped, try again \
             after a lease. To move a disk to another machine, run `plumeria disk remove`, and \
             empty it"
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    for disk in &claim.disks {
        match map.check_adoption(ServerId(disk.server), disk.directory, deadline).await {
            Err(MapError::Refused(reason) | MapError::NotYet(reason)) => {
                return Err(Failure::new(Kind::Failed, reason));
            }
            checked => checked.or_fail(Kind::Unreachable, || "cannot check the disks".into())?,
        }
    }
    Ok(())
}

//! Removes and replaces single disks.

use std::{path::Path, time::Duration};

use blockstore::map::{ServerInfo, ServerState};
use client::{config::Client, failure::Outcome};
use world::World;

use super::{Step, remove_unless_restarting};
use crate::{
    admin::remaining::{check_with_other_disk, check_without_disk},
    role::block::capacity_of_new_disk,
};

/// As [`super::remove_block_servers`] for one server, if the cluster can do without it.
pub async fn remove_disk(
    world: &World,
    client: &Client,
    id: u64,
    timeout: Duration,
    on_step: &impl Fn(Step<'_>),
) -> Outcome {
    let running = check_without_disk(world, client, id, timeout).await;
    let running = running.map_err(|it| it.context(format!("cannot remove block server {id}")))?;
    remove_unless_restarting(world, client, (&[id], running), timeout, on_step).await
}

/// Fails unless [`remove_disk`] would begin once the disk at `new` has been added.
pub async fn check_replacement(
    world: &World,
    client: &Client,
    id: u64,
    new: &Path,
    timeout: Duration,
) -> Outcome {
    let capacity = capacity_of_new_disk(world, new);
    let checked = check_with_other_disk(world, client, id, capacity, timeout).await;
    checked
        .map_err(|it| it.context(format!("nothing was changed: cannot replace block server {id}")))
}

/// The groups that a draining server still has to give up. `None` while it is down: it has then left
/// its chains, but its copies have not moved.
#[must_use]
pub fn groups_left(server: &ServerInfo) -> Option<u32> {
    (!matches!(server.state, ServerState::Down | ServerState::Expected))
        .then_some(server.groups + server.missing)
}

//! `plumeria node`: lists, maintains, changes, removes and revokes the machines of a secured cluster.

mod list;
mod maintenance;

use std::time::Duration;

use client::failure::Outcome;
use serde_json::json;
use server::node::removal::Target;
use world::World;

use super::{default_cluster, drain_progress::DrainProgress};
use crate::{
    args::node::{NodeCommand, NodeTarget},
    output::Output,
};

pub(crate) async fn run(
    world: &World,
    command: &NodeCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        NodeCommand::Ls { cluster, all } => {
            let (client, _) = default_cluster::connect(world, cluster)?;
            list::run(world, &client, *all, timeout, output).await
        }
        NodeCommand::Maintain { target, duration } => {
            maintenance::begin(world, target, *duration, timeout, output).await
        }
        NodeCommand::Resume { target, no_wait } => {
            maintenance::end(world, target, *no_wait, timeout, output).await
        }
        NodeCommand::Set(set) => super::setup::change(world, set, output).await,
        NodeCommand::Remove { target, force } => {
            remove(world, &find(world, target, timeout).await?, *force, output).await
        }
        NodeCommand::Revoke { target, force } => {
            revoke(&find(world, target, timeout).await?, *force, output).await
        }
    }
}

async fn find<'a>(world: &'a World, target: &NodeTarget, timeout: Duration) -> Outcome<Target<'a>> {
    default_cluster::require_unambiguous(&target.cluster, timeout)?;
    let (client, tls) = default_cluster::connect(world, &target.cluster)?;
    Target::find(world, client, &tls, &target.node, timeout).await
}

async fn remove(world: &World, target: &Target<'_>, force: bool, output: Output) -> Outcome {
    let progress = DrainProgress::new(world, output);
    target.remove(force, |step| progress.show(step)).await?;
    drop(progress);
    let Target { record, title, .. } = target;
    output.json(&json!({ "node": record.node, "name": record.machine.name, "state": "removed" }));
    let key = if record.coordinator().is_some() { ", which holds the CA's key," } else { "" };
    let disks = if record.block_servers().is_empty() { "" } else { " and its disks" };
    output.line(&format!("removed {title}; its node directory{key}{disks} can be deleted"));
    Ok(())
}

async fn revoke(target: &Target<'_>, force: bool, output: Output) -> Outcome {
    target.revoke(force).await?;
    let Target { record, title, .. } = target;
    let has_servers = record.coordinator().is_some() || !record.block_servers().is_empty();
    output.json(&json!({ "node": record.node, "name": record.machine.name, "state": "revoked" }));
    output.line(&format!("revoked {title}; it is cut off within one lease"));
    if has_servers && !record.removed {
        output.line(&format!("next: plumeria node remove {}", record.node));
    }
    if record.coordinator().is_some() {
        output.line("the machine still has the CA's key: replace the CA if it was stolen");
    }
    Ok(())
}

//! `plumeria node`: lists, removes and revokes the machines of a secured cluster.

mod drain;
mod list;

use std::time::Duration;

use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use nodes::{Catalog, NodeRecord};
use serde_json::json;
use server::admin::{self, cluster_state::ClusterState, raft_admin};
use world::World;

use super::default_cluster;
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
        NodeCommand::Remove { target, force } => {
            Target::find(world, target, timeout).await?.remove(*force, output).await
        }
        NodeCommand::Revoke { target, force } => {
            Target::find(world, target, timeout).await?.revoke(*force, output).await
        }
    }
}

/// The node that a command acts on.
struct Target<'a> {
    world: &'a World,
    client: Client,
    catalog: Catalog,
    record: NodeRecord,
    /// For example, `node 2 (host2)`.
    title: String,
    timeout: Duration,
}

impl<'a> Target<'a> {
    async fn find(world: &'a World, target: &NodeTarget, timeout: Duration) -> Outcome<Self> {
        let (client, tls) = default_cluster::connect(world, &target.cluster)?;
        let me = tls.certificate()?.1.principal;
        me.require(wire::rights::OPERATORS, "remove or revoke nodes")
            .map_err(|denied| Failure::new(Kind::Failed, denied.to_string()))?;
        let catalog = admin::catalog(world, &client, timeout)?;
        let record = select(catalog.nodes().await?, &target.node)?;
        let title = format!("node {} ({})", record.node, record.machine.name);
        if record.node == me.node {
            return Err(Failure::usage(format!(
                "{title} is this machine: run the command on another that has the admin role"
            )));
        }
        Ok(Self { world, client, catalog, record, title, timeout })
    }

    /// Empties and removes the block servers, removes the coordinator, and revokes the node.
    async fn remove(&self, force: bool, output: Output) -> Outcome {
        let Self { world, client, record, title, timeout, .. } = self;
        let state = ClusterState::read(world, client, *timeout).await?;
        let is_revoked = self.catalog.revoked().await?.contains(&record.node);
        let mounts = state.mounts_of(record.node);
        if !mounts.is_empty() && !force && !is_revoked {
            return Err(refusal(format!(
                "{title} has mounted {}: unmount first, or pass --force, which loses the changes \
                 that are not written back",
                mounts.join(", ")
            )));
        }
        let check = state.check_removal(record).and_then(|()| state.check_copies(record));
        check.map_err(|reason| refusal(format!("cannot remove {title}: {reason}")))?;
        drain::remove_block_servers(world, client, &record.block_servers(), *timeout, output)
            .await?;
        if let Some(id) = record.coordinator() {
            // A drain can take hours, in which other coordinators may have failed.
            let state = ClusterState::read(world, client, *timeout).await?;
            state.check_majority_without(id, true).map_err(refusal)?;
            if state.coordinators.contains_key(&id) {
                raft_admin::remove_coordinator(world, client, id, *timeout).await?;
                output.line(&format!("removed coordinator {id}"));
            }
        }
        self.catalog.remove(record).await?;
        output
            .json(&json!({ "node": record.node, "name": record.machine.name, "state": "removed" }));
        let key = if record.coordinator().is_some() { ", which holds the CA's key," } else { "" };
        let disks = if record.block_servers().is_empty() { "" } else { " and its disks" };
        output.line(&format!("removed {title}; its node directory{key}{disks} can be deleted"));
        Ok(())
    }

    async fn revoke(&self, force: bool, output: Output) -> Outcome {
        let Self { world, client, record, title, timeout, .. } = self;
        let has_servers = record.coordinator().is_some() || !record.block_servers().is_empty();
        if has_servers && !force {
            let state = ClusterState::read(world, client, *timeout).await?;
            let majority =
                record.coordinator().map_or(Ok(()), |id| state.check_majority_without(id, false));
            majority.and_then(|()| state.check_other_copy(record)).map_err(|reason| {
                refusal(format!(
                    "cannot revoke {title}: {reason}; use `plumeria node remove`, or pass --force"
                ))
            })?;
        }
        self.catalog.revoke(record.node).await?;
        output
            .json(&json!({ "node": record.node, "name": record.machine.name, "state": "revoked" }));
        output.line(&format!("revoked {title}; it is cut off within one lease"));
        if has_servers && !record.removed {
            output.line(&format!("next: plumeria node remove {}", record.node));
        }
        if record.coordinator().is_some() {
            output.line("the machine still has the CA's key: replace the CA if it was stolen");
        }
        Ok(())
    }
}

fn refusal(message: String) -> Failure {
    Failure::new(Kind::Failed, message)
}

/// Finds a node by number, or else by name. A removed node yields its name to a later one.
fn select(nodes: Vec<NodeRecord>, wanted: &str) -> Outcome<NodeRecord> {
    if let Some(record) = nodes.iter().find(|record| wanted.parse() == Ok(record.node)) {
        return Ok(record.clone());
    }
    let named = nodes.into_iter().filter(|record| record.machine.name == wanted);
    let (mut removed, mut present): (Vec<_>, Vec<_>) = named.partition(|record| record.removed);
    if present.len() > 1 {
        let numbers: Vec<String> = present.iter().map(|record| record.node.to_string()).collect();
        let numbers = numbers.join(", ");
        return Err(Failure::usage(format!(
            "nodes {numbers} are all named {wanted}: pass a number"
        )));
    }
    present.pop().or_else(|| removed.pop()).ok_or_else(|| {
        Failure::usage(format!("there is no node {wanted}; `plumeria node ls` lists the nodes"))
    })
}

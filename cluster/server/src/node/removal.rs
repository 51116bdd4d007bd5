//! Removes and revokes the machines of a secured cluster.

use std::{collections::BTreeSet, time::Duration};

use blockstore::{ids::ServerId, map::Setting};
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use lockservice::message::Kind as SessionKind;
use nodes::{Catalog, NodeRecord, TlsDir};
use world::World;

use crate::{
    admin::{
        self, cluster_state::ClusterState, leaving::Departure, raft_admin,
        remaining::check_without_node,
    },
    drain::{self, Step},
};

/// The node that a command acts on.
pub struct Target<'a> {
    world: &'a World,
    client: Client,
    catalog: Catalog,
    /// The node's entry in the catalog.
    pub record: NodeRecord,
    /// For example, `node 2 (host2)`.
    pub title: String,
    timeout: Duration,
}

impl<'a> Target<'a> {
    /// Looks up `node`, a number or a name. `tls` has this machine's credentials.
    pub async fn find(
        world: &'a World,
        client: Client,
        tls: &TlsDir,
        node: &str,
        timeout: Duration,
    ) -> Outcome<Self> {
        let me = tls.certificate()?.1.principal;
        me.require(wire::rights::OPERATORS, "remove or revoke nodes")
            .map_err(|denied| Failure::new(Kind::Failed, denied.to_string()))?;
        let catalog = admin::catalog(world, &client, timeout)?;
        let record = select(catalog.nodes().await?, node)?;
        let title = format!("node {} ({})", record.node, record.machine.name);
        if record.node == me.node {
            return Err(Failure::usage(format!(
                "{title} is this machine: run the command on another that has the admin role"
            )));
        }
        Ok(Self { world, client, catalog, record, title, timeout })
    }

    /// Empties and removes the block servers, removes the coordinator, and revokes the node.
    pub async fn remove(&self, force: bool, on_step: impl Fn(Step<'_>)) -> Outcome {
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
        let has_servers = record.coordinator().is_some() || !record.block_servers().is_empty();
        let tool = state.sessions_of(record.node).find(|row| row.kind == SessionKind::Tool);
        if let Some(tool) = tool.filter(|_| !has_servers && !force && !is_revoked) {
            return Err(refusal(format!(
                "{title} is running {}: stop that first, or pass --force",
                tool.location
            )));
        }
        let running = self.check_remaining(Departure::Removal).await?;
        drain::remove_unless_restarting(
            world,
            client,
            (&record.block_servers(), running),
            *timeout,
            &on_step,
        )
        .await?;
        if let Some(id) = record.coordinator() {
            // A drain can take hours, in which other coordinators may have failed.
            let state = ClusterState::read(world, client, *timeout).await?;
            if state.coordinators.contains_key(&id) {
                self.check_remaining(Departure::Removal).await?;
                raft_admin::remove_coordinator(world, client, id, *timeout).await?;
                on_step(Step::RemovedCoordinator(id));
            }
        }
        let maintenances = admin::map_status(world, client, *timeout).await?.maintenance;
        if maintenances.iter().any(|it| it.machine == record.node) {
            admin::configure(world, client, Setting::EndMaintenance(record.node), *timeout).await?;
        }
        self.catalog.remove(record).await?;
        Ok(())
    }

    /// Revokes the node's certificate. Without `force`, keeps a majority and a copy of all data.
    pub async fn revoke(&self, force: bool) -> Outcome {
        let record = &self.record;
        let has_servers = record.coordinator().is_some() || !record.block_servers().is_empty();
        if has_servers && !force {
            self.check_remaining(Departure::Revocation).await.map_err(|failure| {
                match failure.kind {
                    Kind::Failed => {
                        refusal(format!("{failure:#}; use `plumeria node remove`, or pass --force"))
                    }
                    _ => failure,
                }
            })?;
        }
        self.catalog.revoke(record.node).await?;
        Ok(())
    }

    async fn check_remaining(&self, departure: Departure) -> Outcome<BTreeSet<ServerId>> {
        let Self { world, client, record, title, timeout, .. } = self;
        let verb = if departure == Departure::Revocation { "revoke" } else { "remove" };
        let check = check_without_node(world, client, (record, departure), *timeout).await;
        check.map_err(|failure| failure.context(format!("cannot {verb} {title}")))
    }
}

fn refusal(message: String) -> Failure {
    Failure::new(Kind::Failed, message)
}

/// Finds a node by number, or else by name. A removed node yields its name to a later one.
pub(super) fn select(nodes: Vec<NodeRecord>, wanted: &str) -> Outcome<NodeRecord> {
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

//! Asks the coordinators for their members and the catalog of nodes.

use std::time::Duration;

use nodes::Catalog;
use wire::{NodeId, Role};
use world::World;

use crate::{
    config::{Client, Peer},
    failure::{Kind, OrFail as _, Outcome},
    remote::Remote,
};

const UNREACHABLE: &str = "the cluster is unreachable";

/// The nodes and tokens of the cluster.
pub fn catalog(world: &World, client: &Client, timeout: Duration) -> Outcome<Catalog> {
    let locks = Remote::new(world, client, Role::Tool, 0)?.access(world).services.locks;
    Ok(Catalog::new(world, locks, timeout))
}

/// A copy of `client` with the cluster's current coordinators, lease and number of lock shards.
pub async fn current_client(world: &World, client: &Client, timeout: Duration) -> Outcome<Client> {
    let remote = Remote::new(world, client, Role::Tool, 0)?;
    let deadline = world.clock.now() + timeout;
    // Waits for a leader, without which the membership may be out of date.
    remote.map(world).servers(deadline).await.or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    let survey = remote.survey(deadline).await;
    let peer = |node: NodeId| Some(Peer::new(node.0, survey.address(node)?.clone()));
    let mut current = client.without_members_file();
    current.coordinators = survey.members().into_iter().filter_map(peer).collect();
    current.lease = survey.lease().unwrap_or(client.lease);
    current.lock_shards = survey.lock_shards().unwrap_or(client.lock_shards);
    Ok(current)
}

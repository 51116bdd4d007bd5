//! How a change of the block servers reaches a cluster.

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use blockstore::map::MapClient;
use client::{config::Client, failure::Outcome, remote::Remote};
use wire::{NodeId, Role};
use world::World;

/// A running cluster. Commands pass its configuration, and the simulator its own connections.
#[async_trait]
pub trait Connect: Sync {
    /// A client of the volume map.
    fn map(&self, world: &World) -> Outcome<MapClient>;

    /// The members of the coordinators' Raft groups.
    async fn coordinator_ids(&self, world: &World, timeout: Duration) -> Outcome<BTreeSet<NodeId>>;
}

#[async_trait]
impl Connect for Client {
    fn map(&self, world: &World) -> Outcome<MapClient> {
        Ok(Remote::new(world, self, Role::Tool, 0)?.map(world))
    }

    async fn coordinator_ids(&self, world: &World, timeout: Duration) -> Outcome<BTreeSet<NodeId>> {
        let remote = Remote::new(world, self, Role::Tool, 0)?;
        Ok(remote.survey(world.clock.now() + timeout).await.members())
    }
}

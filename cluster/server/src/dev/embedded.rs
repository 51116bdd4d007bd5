//! Runs all servers of a `dev` cluster in this process. They call each other directly, and listen
//! on Unix sockets for other processes.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use blockstore::{
    map::{MapClient, MapService, RemoteMap},
    protocol::link::MapLink,
};
use client::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Access,
};
use job::worker::Worker;
use lockservice::{Router, Service};
use mount_service::mounted::Mounted;
use runtime::parent;
use wire::{Identity, NodeId, Role};
use world::World;

use super::datadir::DataDir;
use crate::role::{block::BlockServer, coordinator::Coordinator, disk, rollback};

/// How long a command waits for the servers of a stopped cluster, in addition to one lease.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The coordinators and block servers of this process.
pub struct Embedded {
    coordinators: Vec<Coordinator>,
    blocks: Vec<BlockServer>,
    access: Access,
}

impl Embedded {
    /// Starts the servers. May return before a leader is elected.
    #[world::compile_once]
    pub(crate) async fn start(world: &World, dir: &DataDir) -> Outcome<Self> {
        let client = dir.client();
        let me = client.identity(NodeId(1), Role::Mount);
        let mut coordinators = Vec::new();
        for config in dir.coordinators() {
            coordinators.push(Coordinator::start_serving(world, &config, false).await?);
        }
        let (map, locks) = connect(world, me, &coordinators)?;
        let access = Access::new(world, &client, me, locks, map.clone());
        let link: Arc<dyn MapLink> = Arc::new(map.clone());
        let configs = dir.blocks();
        let starts = configs.iter().map(async |config| {
            let endpoint = BlockServer::endpoint(world, config, false).await?;
            let check = disk::block_check(config, None);
            let checked = check.wait(world, &*link, parent::report_waiting).await;
            checked
                .or_fail(Kind::Failed, || format!("block server {} cannot start", config.node))?;
            let start =
                BlockServer::start(world, config, link.clone(), &access.block_pool, endpoint);
            rollback::report_wait(world, &map, config.node, parent::report_waiting, Box::pin(start))
                .await
        });
        let blocks = futures_util::future::try_join_all(starts).await;
        let blocks = match blocks {
            Ok(blocks) => blocks,
            Err(failure) => {
                for coordinator in coordinators {
                    coordinator.stop().await;
                }
                return Err(failure);
            }
        };
        Ok(Self { coordinators, blocks, access })
    }

    /// Runs a command that needs the volume unmounted. A `dev` cluster ends with its mount, so if
    /// `cluster` is a stopped one, its servers run in this process meanwhile, and the argument of
    /// `work` is true.
    pub async fn run_unmounted<T>(
        world: &World,
        cluster: &Path,
        work: impl AsyncFnOnce(bool) -> Outcome<T>,
    ) -> Outcome<T> {
        let Some(dir) = DataDir::open_stopped(world, cluster)? else { return work(false).await };
        config::write(&dir.client_file(), &dir.client())?;
        let deadline = world.clock.now() + dir.layout.lease + START_TIMEOUT;
        let started = world.until(deadline, Box::pin(Self::start(world, &dir))).await;
        let late = |_| Failure::new(Kind::Failed, "the servers did not start: see the warnings");
        let servers = started.map_err(late)??;
        let result = work(true).await;
        let stopped = servers.stop().await;
        result.and_then(|value| stopped.map(|()| value))
    }

    /// The handles for clients in this process.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Starts the workers, which share the file system of this process's mount.
    pub(crate) async fn workers(
        &self,
        world: &World,
        dir: &DataDir,
        mounted: &Mounted,
    ) -> Outcome<Vec<Worker>> {
        let peers = mapreduce::Peers::new(world, Some(self.access.me));
        let volume = &self.access.volume;
        let mut workers = Vec::new();
        for config in dir.workers() {
            let start = Worker::start_on(
                world,
                &config,
                volume,
                mounted.fs(),
                mounted.registry(),
                peers.clone(),
            );
            let mut worker = start.await?;
            worker.follow_sessions(mounted.session_reader());
            workers.push(worker);
        }
        Ok(workers)
    }

    /// Starts the workers with sessions of their own, so that the mount can leave this process.
    pub(crate) async fn separate_workers(
        &self,
        world: &World,
        dir: &DataDir,
        timeout: Duration,
    ) -> Outcome<Vec<Worker>> {
        let mut workers = Vec::new();
        for config in dir.workers() {
            let programs = mapreduce::JobRegistry::builtin();
            workers
                .push(Worker::start(world, &config, &self.access, programs, false, timeout).await?);
        }
        Ok(workers)
    }

    /// Shuts the servers down cleanly. Block servers stop first, because they notify the volume
    /// map.
    #[world::compile_once]
    pub(crate) async fn stop(self) -> Outcome {
        let mut outcome = Ok(());
        for block in self.blocks {
            let stopped = block.stop().await;
            outcome = outcome.and(stopped);
        }
        for coordinator in self.coordinators {
            coordinator.stop().await;
        }
        outcome
    }
}

/// Clients that call the coordinators of this process directly, and later members over RPC.
fn connect(
    world: &World,
    me: Identity,
    coordinators: &[Coordinator],
) -> Outcome<(MapClient, Arc<Router>)> {
    let first = coordinators.first().ok_or_else(|| Failure::usage("there is no coordinator"))?;
    let maps: BTreeMap<_, _> = coordinators.iter().map(|own| (own.node, own.map())).collect();
    let locks: BTreeMap<_, _> = coordinators.iter().map(|own| (own.node, own.locks())).collect();
    let map = first.follower.map(world, move |world, peer| {
        let remote =
            || -> Arc<dyn MapService> { Arc::new(RemoteMap::new(world, me, &peer.address)) };
        maps.get(&peer.node).cloned().unwrap_or_else(remote)
    });
    let locks = first.follower.router(world, None, move |world, peer| {
        let remote = || -> Arc<dyn Service> { lockservice::Remote::new(world, me, &peer.address) };
        locks.get(&peer.node).cloned().unwrap_or_else(remote)
    });
    Ok((map, locks))
}

//! Runs one role from a configuration file in this process, until a shutdown signal arrives.

use std::{path::Path, time::Duration};

use client::{
    coordinators::members_file::stored_in,
    failure::{Failure, Outcome},
    remote::Remote,
    tls,
};
use runtime::{parent, reporting::Endpoints, signals::Shutdown};
use world::World;

use super::{block::BlockServer, coordinator::Coordinator};
use crate::role::{
    disk::{self, NodeServer},
    exit_watcher::ExitWatcher,
    rollback,
};

/// How long a block server that cannot start tries to learn whether it is a clone.
const CLONE_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a coordinator. With `exposed`, it may listen on any address without TLS.
#[world::compile_once]
pub async fn coordinator(world: &World, file: &Path, exposed: bool) -> Outcome {
    let (config, node) = disk::load_coordinator(world, file, exposed).await?;
    let endpoints = Endpoints::start(world, config.http.as_ref(), exposed).await?;
    let coordinator = Coordinator::start_serving(world, &config, exposed).await?;
    node.iter().for_each(NodeServer::record_formatted);
    endpoints.attach(&coordinator.reporter);
    let mut shutdown = Shutdown::listen()?;
    parent::report_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        failure = coordinator.failed() => return Err(failure),
    }
    coordinator.stop().await;
    Ok(())
}

/// Runs a block server. With `exposed`, it may listen on any address without TLS.
#[world::compile_once]
pub async fn block(world: &World, file: &Path, exposed: bool) -> Outcome {
    let (config, node) = disk::load_block(world, file)?;
    let endpoints = Endpoints::start(world, config.http.as_ref(), exposed).await?;
    let client = stored_in(&config.client, &config.dir);
    tls::enable_as(world, &client, wire::Role::Block, config.node)?;
    let endpoint = BlockServer::endpoint(world, &config, exposed).await?;
    disk::wait_for_block_disk(world, &config, node.as_ref(), &endpoint).await?;
    let remote = Remote::new(world, &client, wire::Role::Block, config.node)?;
    let block_pool = blockstore::protocol::bulk::ConnectionPool::new(world, remote.me);
    let start = BlockServer::start(world, &config, remote.link(world), &block_pool, endpoint);
    let (map, report) = (remote.map(world), parent::report_started_but_waiting);
    let started = rollback::report_wait(world, &map, config.node, report, Box::pin(start)).await;
    let server = match started {
        // The supervisor does not restart a server after a usage error.
        Err(failure) if node.is_some() && is_clone(world, &remote, config.node).await => {
            return Err(Failure::usage(format!("{failure:#}")));
        }
        started => started?,
    };
    node.iter().for_each(NodeServer::record_formatted);
    endpoints.attach(&server.reporter);
    let mut shutdown = Shutdown::listen()?;
    let mut watcher = ExitWatcher::start(file);
    parent::report_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        failure = server.failed() => return Err(failure),
        failure = disk::wait_until_unmounted(world, &config), if node.is_some() => return Err(failure),
        () = watcher.follow(world, || server.incarnation()) => {}
    }
    watcher.dismiss();
    server.hand_over().await;
    server.stop().await
}

/// Whether the map has refused a clone of block server `node`, whose original is running.
async fn is_clone(world: &World, remote: &Remote, node: u64) -> bool {
    let (map, deadline) = (remote.map(world), world.clock.now() + CLONE_QUERY_TIMEOUT);
    let Ok((status, servers)) = tokio::try_join!(map.status(deadline), map.servers(deadline))
    else {
        return false;
    };
    status.clones.iter().any(|clone| clone.server.0 == node)
        && servers.iter().any(|info| info.server.0 == node && crate::admin::is_up(info))
}

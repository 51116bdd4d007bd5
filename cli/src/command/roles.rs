//! `plumeria coordinator`, `block` and `worker`: each runs one role from a configuration file in
//! the foreground, until a shutdown signal arrives.

use std::time::Duration;

use client::{
    config, coordinators::members_file::stored_in, diagnose, failure::Outcome, remote::Remote, tls,
};
use world::World;

use crate::{
    args::Role,
    launch,
    role::{
        BlockServer, Coordinator, Endpoints, Worker,
        disk::{self, NodeServer},
        exit_watcher::ExitWatcher,
    },
    signals::Shutdown,
};

pub(crate) async fn coordinator(world: &World, role: &Role, exposed: bool) -> Outcome {
    let (config, node) = disk::load_coordinator(world, &role.config, exposed).await?;
    let endpoints = Endpoints::start(world, config.http.as_ref(), exposed).await?;
    let coordinator = Coordinator::start_serving(world, &config, exposed).await?;
    node.iter().for_each(NodeServer::record_formatted);
    endpoints.attach(&coordinator.reporter);
    let mut shutdown = Shutdown::listen()?;
    launch::report_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        failure = coordinator.failed() => return Err(failure),
    }
    coordinator.stop().await;
    Ok(())
}

pub(crate) async fn block(world: &World, role: &Role, exposed: bool) -> Outcome {
    let (config, node) = disk::load_block(world, &role.config)?;
    let endpoints = Endpoints::start(world, config.http.as_ref(), exposed).await?;
    let client = stored_in(&config.client, &config.dir);
    tls::enable_as(world, &client, wire::Role::Block, config.node)?;
    let endpoint = BlockServer::endpoint(world, &config, exposed).await?;
    disk::wait_for_block_disk(world, &config, node.as_ref(), &endpoint).await?;
    let remote = Remote::new(world, &client, wire::Role::Block, config.node)?;
    let block_pool = blockstore::protocol::bulk::ConnectionPool::new(world, remote.me);
    let server =
        BlockServer::start(world, &config, remote.link(world), &block_pool, endpoint).await?;
    node.iter().for_each(NodeServer::record_formatted);
    endpoints.attach(&server.reporter);
    let mut shutdown = Shutdown::listen()?;
    let mut watcher = ExitWatcher::start(&role.config);
    launch::report_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        failure = server.failed() => return Err(failure),
        () = watcher.follow(world, || server.incarnation()) => {}
    }
    watcher.dismiss();
    server.hand_over().await;
    server.stop().await
}

pub(crate) async fn worker(
    world: &World,
    role: &Role,
    programs: mapreduce::JobRegistry,
    (exposed, timeout): (bool, Duration),
) -> Outcome {
    let config: config::Worker = config::load(&role.config)?;
    let endpoints = Endpoints::start(world, config.http.as_ref(), exposed).await?;
    let client = stored_in(&config.client, &config.scratch);
    let remote = Remote::new(world, &client, wire::Role::Worker, config.node)?;
    let access = remote.access(world);
    let start = Worker::start(world, &config, &access, programs, (exposed, timeout));
    let worker = diagnose::explain_failure(world, &config.client, start).await?;
    endpoints.attach(&worker.reporter);
    let mut shutdown = Shutdown::listen()?;
    launch::report_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        failure = worker.failed() => return Err(failure),
        failure = worker.too_many_hung_tasks() => {
            worker.stop(timeout).await?;
            return Err(failure);
        }
    }
    worker.stop(timeout).await
}

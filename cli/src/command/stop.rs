//! `plumeria stop`: stops the cluster that `plumeria dev` runs on a data directory.

use std::{path::Path, time::Duration};

use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use runtime::launch;
use rustix::process::Signal;
use server::{admin, dev::datadir};
use world::World;

use crate::{args::Stop, dev_cluster::DevCluster, output::Output};

pub(crate) async fn run(world: &World, stop: &Stop, timeout: Duration, output: Output) -> Outcome {
    let Some(DevCluster(dir)) = &DevCluster::named(&stop.cluster) else {
        return Err(Failure::usage(format!(
            "{} is not a Plumeria data directory, or a mount of one: this command stops only what \
             `plumeria dev` has started",
            stop.cluster.display()
        )));
    };
    let shown = dir.display();
    if !datadir::in_use(world, dir) {
        output.line(&format!("{shown} is not running"));
        output.json(&serde_json::json!({"stopped": false}));
        return Ok(());
    }
    let Some(pid) = launch::read_pid(&dir.join("run/dev.pid")) else {
        return Err(Failure::new(
            Kind::Failed,
            format!(
                "{shown}/run/dev.pid is missing: stop the process that holds {shown}/lock \
                 manually"
            ),
        ));
    };
    if !stop.force {
        refuse_other_mounts(world, dir, timeout).await?;
    }
    launch::signal(pid, Signal::TERM);
    // Wait for the process to exit too, so that an immediate restart finds the servers' own lock
    // files free.
    if !launch::wait(timeout, || !datadir::in_use(world, dir) && !launch::is_alive(pid)) {
        return Err(Failure::new(
            Kind::Failed,
            format!("process {pid} is still writing back; see {shown}/run/dev.log"),
        ));
    }
    output.line(&format!("stopped; the data is in {shown}"));
    output.json(&serde_json::json!({"stopped": true, "dir": dir.to_string_lossy()}));
    Ok(())
}

/// Fails if the cluster has other live mounts, which would lose their disk.
async fn refuse_other_mounts(world: &World, dir: &Path, timeout: Duration) -> Outcome {
    let client = Client::find(dir)?;
    let deadline = world.clock.now() + timeout.min(client.lease);
    let mounts = loop {
        let Ok(mut sessions) = admin::sessions(world, &client, timeout).await else {
            // No mount can write to an unreachable cluster anyway.
            return Ok(());
        };
        sessions.retain(|session| session.is_live_mount() && !session.is_managed_by_dev());
        // The cluster's own mount is known by its report, which comes with a renewal of its lease.
        if sessions.iter().all(|it| !it.stats.is_null()) || world.clock.now() >= deadline {
            break sessions;
        }
        world.clock.sleep(Duration::from_millis(100)).await;
    };
    let others: Vec<String> = mounts.into_iter().map(|session| session.location).collect();
    if others.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Failed,
        format!(
            "the cluster has other mounts: {}; unmount them first (`plumeria umount`) and stop its \
             S3 gateways, or use --force and lose their unwritten changes",
            others.join(", ")
        ),
    ))
}

//! Adds the cause and the remedy to the failure of a command that cannot reach its cluster.

use std::path::Path;

use client::{
    config::Client,
    diagnose::explain_failure,
    failure::{Failure, Kind, Outcome},
};
use tracing::subscriber::NoSubscriber;
use world::World;

use crate::dev_cluster::DevCluster;

/// Runs a command on the cluster that `name` refers to, as [`explain_failure`] does.
pub(crate) async fn explain_failure_of(
    world: &World,
    name: &Path,
    command: impl Future<Output = Outcome>,
) -> Outcome {
    let Some((client, dev)) = find(name) else { return command.await };
    explain_failure(world, &client, command).await.map_err(|failure| {
        let dev = dev.filter(|_| failure.kind == Kind::Unreachable);
        dev.and_then(|dev| dev.check_stopped(world)).unwrap_or(failure)
    })
}

/// The error for a command that needs the cluster `name`, if that is a stopped `dev` cluster.
pub(crate) async fn stopped_dev(world: &World, name: &Path) -> Option<Failure> {
    let (client, dev) = find(name)?;
    dev?.confirm_stopped(world, &client).await
}

/// Logs nothing: the command itself reports the errors and warnings of its configuration.
fn find(name: &Path) -> Option<(Client, Option<DevCluster>)> {
    tracing::subscriber::with_default(NoSubscriber::default(), || {
        let (file, _) = Client::locate(name).ok()?;
        Some((Client::find(&file).ok()?, DevCluster::of_config(&file)))
    })
}

//! Adds the cause and the remedy to the failure of a command that cannot reach its cluster.

use std::path::Path;

use client::{
    config::Client,
    diagnose::explain_failure,
    failure::{Failure, Kind, Outcome},
};
use server::dev::datadir;
use tracing::subscriber::NoSubscriber;
use world::World;

/// Runs a command on the cluster that `name` refers to, as [`explain_failure`] does.
pub(crate) async fn explain_failure_of(
    world: &World,
    name: &Path,
    command: impl Future<Output = Outcome>,
) -> Outcome {
    // The command itself reports the errors and warnings of its configuration.
    let found = tracing::subscriber::with_default(NoSubscriber::default(), || Client::find(name));
    let Ok(client) = found else { return command.await };
    explain_failure(world, &client, command).await.map_err(|failure| {
        let is_dev = failure.kind == Kind::Unreachable && name.join("plumeria.toml").is_file();
        if !is_dev || datadir::in_use(world, name) {
            return failure;
        }
        let start = format!("`plumeria dev {} MOUNTPOINT` starts this cluster", name.display());
        Failure::new(failure.kind, format!("{failure:#}; {start}"))
    })
}

//! `plumeria volume snapshot`: takes or deletes a snapshot of a raw volume.

use std::time::Duration;

use blockstore::snapshot::{Catalog, Command, Snapshot};
use world::World;

use super::writer_lock::WriterLock;
use crate::{
    args::volume::TakeSnapshot,
    command::snapshot::connector,
    config::Client,
    failure::{Failure, Kind, Outcome},
    output::Output,
    role::{self, RawVolume},
};

pub(super) async fn run(
    world: &World,
    request: &TakeSnapshot,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let TakeSnapshot { cluster, name, snapshot, delete } = request;
    let client = Client::find(cluster)?;
    let services = role::tool_services(world, &client)?;
    let volume = RawVolume::find(world, &services, name, timeout).await?;
    let connector = connector(world, &client, timeout)?;
    if *delete {
        let id = find(&*connector.catalog().await?, &volume, snapshot)?.id;
        connector.change_snapshots(volume.volume, Command::Delete { id }).await?;
    } else {
        // The chains begin the snapshot at different moments, so a writer would tear it.
        let lock = WriterLock::acquire(world, (&client, &services), &volume, timeout).await?;
        let taken = connector.snapshot_idle_volume(volume.volume, &*lock.clerk, snapshot).await;
        lock.release(world, timeout).await;
        taken?;
    }
    output.json(&serde_json::json!({"name": name, "snapshot": snapshot, "deleted": delete}));
    let verb = if *delete { "deleted" } else { "took" };
    output.line(&format!("{verb} snapshot {snapshot} of volume {name}"));
    Ok(())
}

pub(super) fn find<'a>(
    catalog: &'a Catalog,
    volume: &RawVolume,
    name: &str,
) -> Outcome<&'a Snapshot> {
    catalog.find(volume.volume, name).ok_or_else(|| {
        let message =
            format!("volume {} has no snapshot {name}: see `plumeria volume ls`", volume.name);
        Failure::new(Kind::Failed, message)
    })
}

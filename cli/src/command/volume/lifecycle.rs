//! `plumeria volume create`, `clone` and `delete`.

use std::time::Duration;

use client::{Connector, VolumeRef, config::Client, failure::Outcome};
use runtime::{session, snapshots::Target};
use serde_json::json;
use wire::rights::MAIN_VOLUME;
use world::World;

use crate::{
    args::volume::{CloneVolume, Create, Delete},
    output::{self, Output},
};

/// A connector that does not need the client's own volume to exist.
pub(super) async fn connector(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Connector> {
    session::tool_connector(world, &client.clone().on_volume(Some(MAIN_VOLUME)), "volume", timeout)
        .await
}

pub(super) fn kind(volume: &VolumeRef) -> String {
    volume.size.map_or("file system".into(), |size| format!("raw disk of {}", output::bytes(size)))
}

pub(super) async fn create(
    world: &World,
    request: &Create,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let Create { cluster, name, size, keep_rights } = request;
    let connector = connector(world, &Client::find(cluster)?, timeout).await?;
    if !keep_rights {
        connector.require_no_rights_to(name).await?;
    }
    report_new(&connector.create_volume(name, *size).await?, None, output);
    Ok(())
}

pub(super) async fn clone(
    world: &World,
    request: &CloneVolume,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let CloneVolume { cluster, source, name, snapshot, keep_rights } = request;
    let target =
        Target::open(world, Client::find(cluster)?.on_volume(Some(source)), timeout).await?;
    if !keep_rights {
        target.connector.require_no_rights_to(name).await?;
    }
    let clone = async |snapshot: &_| Ok(target.connector.clone_volume(snapshot, name).await?);
    let volume = target.with_snapshot(snapshot.as_deref(), "clone", clone).await?;
    report_new(&volume, Some(source), output);
    Ok(())
}

fn report_new(volume: &VolumeRef, source: Option<&str>, output: Output) {
    let (name, kind) = (&volume.name, kind(volume));
    output.json(&json!({"name": name, "size_bytes": volume.size, "clone_of": source}));
    let origin = source.map(|source| format!(", as a clone of {source}")).unwrap_or_default();
    output.line(&format!("created volume {name}, a {kind}{origin}"));
    output.line(&match volume.size {
        Some(_) => format!("next: plumeria volume export CLUSTER {name}"),
        None => format!("next: plumeria mount CLUSTER MOUNTPOINT --volume {name}"),
    });
}

pub(super) async fn delete(
    world: &World,
    request: &Delete,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let Delete { cluster, name, with_snapshots } = request;
    let client = Client::find(cluster)?;
    // First, so that repeating the command ends the session of an interrupted one.
    connector(world, &client, timeout).await?.end_sessions_of_deleted_volumes().await?;
    let target = Target::open(world, client.on_volume(Some(name)), timeout).await?;
    target.in_session(async |session| session.delete_volume(*with_snapshots).await).await?;
    output.json(&json!({ "deleted": name }));
    output.line(&format!("deleted volume {name}; its space is freed in the background"));
    Ok(())
}

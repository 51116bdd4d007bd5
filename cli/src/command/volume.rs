//! `plumeria volume`: lists the cluster's virtual disks, and changes their number of replicas.

mod export;
mod lifecycle;
mod replacement;

use std::{path::Path, time::Duration};

use blockstore::{
    map::{Change, MapView},
    volume_usage::VolumeBytes,
};
use client::{VolumeRef, config::Client, failure::Outcome, remote::Remote};
use server::{
    admin::{self, redundancy, usage::VolumeSizes},
    dev::datadir,
};
use world::World;

use super::server::{backlog_bytes, wait_for_backfill};
use crate::{
    args::{VolumeCommand, VolumeReplicas},
    output::{self, Output},
};

/// Older sizes are shown with their age.
const MAX_UNMARKED_AGE: Duration = Duration::from_secs(10);

pub(crate) async fn run(
    world: &World,
    command: &VolumeCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        VolumeCommand::Ls(cluster) => {
            ls(world, &Client::find(&cluster.cluster)?, timeout, output).await
        }
        VolumeCommand::Replicas(request) => replicas(world, request, timeout, output).await,
        VolumeCommand::Create(request) => lifecycle::create(world, request, timeout, output).await,
        VolumeCommand::Clone(request) => lifecycle::clone(world, request, timeout, output).await,
        VolumeCommand::Delete(request) => lifecycle::delete(world, request, timeout, output).await,
        VolumeCommand::Export(request) => export::run(world, request, timeout, output).await,
    }
}

async fn ls(world: &World, client: &Client, timeout: Duration, output: Output) -> Outcome {
    let view = admin::map_view(world, client, timeout).await?;
    let servers = admin::servers(world, client, timeout).await?;
    let copies = u64::from(view.replication.max(1));
    let free = blockstore::map::volume_space(servers.iter().map(|row| &row.0), &view).free;
    let is_up = |id| servers.iter().any(|row| row.0.server == id && admin::is_up(&row.0));
    let (groups, incomplete) =
        (view.bits.groups(), redundancy::count_incomplete(&view, |id| is_up(id).then_some(id)));
    let catalog = lifecycle::connector(world, client, timeout).await?.catalog().await?;
    let snapshots = |volume: &VolumeRef| -> Vec<&str> {
        let complete = catalog.snapshots(volume.handle).iter().filter(|it| it.is_complete);
        complete.map(|it| it.name.as_str()).collect()
    };
    let origin = |volume: &VolumeRef| catalog.find_volume(&volume.name)?.origin.clone();
    let volumes = VolumeRef::all(&catalog);
    let me = Remote::new(world, client, wire::Role::Tool, 0)?.me;
    let sizes = VolumeSizes::measure(world, me, &view, &catalog).await;
    let json = volumes.iter().map(|volume| {
        serde_json::json!({
            "name": volume.name,
            "size_bytes": volume.size,
            "clone_of": origin(volume),
            "snapshots": snapshots(volume),
            "used_bytes": sizes.of(volume).map(|bytes| bytes.used),
            "snapshot_bytes": sizes.of(volume).map(|bytes| bytes.in_snapshots),
            "shared_bytes": sizes.of(volume).map(|bytes| bytes.shared),
            "copies": copies,
            "groups": groups,
            "groups_that_lack_copies": incomplete,
            "free_bytes": free,
        })
    });
    output.json(&serde_json::json!({"volumes": json.collect::<Vec<_>>()}));
    let rows = volumes.iter().map(|volume| {
        let size = |of: fn(VolumeBytes) -> u64| {
            sizes.of(volume).map_or_else(|| "-".to_owned(), |bytes| output::bytes(of(bytes)))
        };
        vec![
            volume.name.clone(),
            copies.to_string(),
            groups.to_string(),
            incomplete.to_string(),
            output::bytes(free),
            lifecycle::kind(volume),
            origin(volume).unwrap_or_else(|| "-".to_owned()),
            snapshots(volume).len().to_string(),
            size(|bytes| bytes.used),
            size(|bytes| bytes.in_snapshots),
            size(|bytes| bytes.shared),
        ]
    });
    let header = [
        "volume",
        "replicas",
        "groups",
        "incomplete groups",
        "free",
        "kind",
        "clone of",
        "snapshots",
        "used",
        "in snapshots",
        "shared",
    ];
    output.table(&header, rows.collect());
    if volumes.iter().any(|volume| sizes.of(volume).is_none()) {
        output.line(
            "not all block servers have measured the space yet: try again, or see `plumeria health`",
        );
    } else if sizes.age() > MAX_UNMARKED_AGE {
        let age = monitor::format::time_span(sizes.age().as_secs());
        output.line(&format!("the space was measured up to {age} ago"));
    }
    Ok(())
}

/// The number of groups that are out of sync or have too few or too many replicas.
fn count_unsettled(view: &MapView) -> u32 {
    let copies = usize::from(view.replication);
    let complete = view.chains.iter().filter(|chain| chain.equal && chain.members.len() == copies);
    view.bits.groups().saturating_sub(complete.count() as u32)
}

async fn replicas(
    world: &World,
    request: &VolumeReplicas,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(&request.cluster)?;
    admin::change(world, &client, Change::Replicate(request.copies), timeout).await?;
    datadir::record_replicas(Path::new(&request.cluster), request.copies)?;
    let poll = async || {
        let view = admin::map_view(world, &client, timeout).await?;
        Ok((count_unsettled(&view), backlog_bytes(&admin::servers(world, &client, timeout).await?)))
    };
    let replicas = output::count(request.copies, "replica");
    let stall_message = |left: u32| {
        format!(
            "no progress for {timeout:?}: the change to {replicas} continues in the background, \
             with {} left; `plumeria server ls` shows which servers are down or full",
            output::count(left, "placement group")
        )
    };
    let stall_timeout = (!request.no_wait).then_some(timeout);
    let left = wait_for_backfill(world, stall_timeout, output, poll, stall_message).await?;
    output.json(&serde_json::json!({"copies": request.copies, "groups_that_lack_copies": left}));
    output.line(&match left {
        0 => format!("every placement group has {replicas}"),
        left => format!(
            "the change to {replicas} continues in the background, with {} left",
            output::count(left, "placement group")
        ),
    });
    Ok(())
}

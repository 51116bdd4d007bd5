//! `plumeria snapshot`: takes, lists and deletes snapshots, reverts to one, and sets their schedule.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use blockstore::{
    VirtualDisk,
    map::MAIN,
    snapshot::{Catalog, Command, Period, Schedule, Snapshot},
    usage::Usage,
};
use client::{Connector, SnapshotSession};
use futures_util::future::join_all;
use serde_json::json;
use world::World;

use crate::{
    args::snapshot::{self as args, List, Named, SnapshotCommand},
    config::Client,
    failure::{Failure, Kind, Outcome},
    output::{self, Output},
    role::{self, ClientIdentity, Embedded, Remote},
    signals,
};

/// The last second that has a year of four digits.
const MAX_TIME: i64 = 253_402_300_799;

pub(crate) async fn run(
    world: &World,
    command: &SnapshotCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let connect = |cluster: &Path| connector(world, &Client::find(cluster)?, timeout);
    match command {
        SnapshotCommand::Create(Named { cluster, name }) => {
            let snapshot = create(&connect(cluster)?, name).await?;
            output.json(&describe(&snapshot));
            output.line(&format!("took snapshot {name}; mounts show it in .snapshots/{name}"));
            Ok(())
        }
        SnapshotCommand::Ls(list) => ls(world, list, timeout, output).await,
        SnapshotCommand::Delete(Named { cluster, name }) => {
            delete(&connect(cluster)?, name, output).await
        }
        SnapshotCommand::Revert(Named { cluster, name }) => {
            let undo = revert(world, cluster, name, timeout).await?.name;
            output.json(&json!({ "reverted_to": name, "previous_content": undo }));
            output.line(&format!("reverted to snapshot {name}"));
            output.line(&format!("to undo this, revert to snapshot {undo}"));
            Ok(())
        }
        SnapshotCommand::Schedule(request) => {
            schedule(&connect(&request.cluster)?, request, output).await
        }
    }
}

/// A connector for the snapshots of the cluster that `client` describes.
pub(crate) fn connector(world: &World, client: &Client, timeout: Duration) -> Outcome<Connector> {
    let access = Remote::new(world, client, wire::Role::Tool, 0)?.access(world);
    Ok(ClientIdentity::tool("command").connector(world, &access, false, timeout))
}

/// Takes a snapshot of the file system.
pub(crate) async fn create(connector: &Connector, name: &str) -> Outcome<Snapshot> {
    in_session(connector, async |session| session.create(name).await).await
}

/// Runs `work` on the disk of the snapshot `name`. Without a name, takes a snapshot whose name starts
/// with `prefix`, and deletes it afterwards.
pub(crate) async fn read<T>(
    world: &World,
    connector: &Connector,
    (name, prefix): (Option<&str>, &str),
    work: impl AsyncFnOnce(Arc<dyn VirtualDisk>) -> Outcome<T>,
) -> Outcome<T> {
    let catalog = connector.catalog().await?;
    if let Some(name) = name {
        let snapshot = client::find_snapshot(&catalog, MAIN, name)?;
        return work(connector.open_snapshot_disk(snapshot).await?).await;
    }
    let name = client::unused_name(&catalog, MAIN, prefix, world.clock.wall().seconds);
    let snapshot = create(connector, &name).await?;
    let result = tokio::select! {
        biased;
        _ = signals::interrupted() => Err(Failure::new(Kind::Interrupted, "interrupted")),
        result = async { work(connector.open_snapshot_disk(&snapshot).await?).await } => result,
    };
    if let Err(error) = connector.change_snapshots(MAIN, Command::Delete { id: snapshot.id }).await
    {
        tracing::warn!(%error, "cannot delete the temporary snapshot {name}; delete it later");
    }
    result
}

/// Runs `work`, and closes its session even after a signal, because writers wait for that.
async fn in_session(
    connector: &Connector,
    work: impl AsyncFnOnce(&mut SnapshotSession) -> Result<Snapshot, client::Error>,
) -> Outcome<Snapshot> {
    let mut session = connector.snapshot_session().await?;
    let result = tokio::select! {
        biased;
        _ = signals::interrupted() => {
            Err(Failure::new(Kind::Interrupted, "interrupted: see `plumeria snapshot ls`"))
        }
        result = work(&mut session) => result.map_err(Failure::from),
    };
    session.close().await;
    result
}

/// Returns the snapshot of the content before.
async fn revert(world: &World, cluster: &Path, name: &str, timeout: Duration) -> Outcome<Snapshot> {
    Embedded::run_unmounted(world, cluster, async |_| {
        let connector = connector(world, &Client::find(cluster)?, timeout)?;
        in_session(&connector, async |session| session.revert(name).await).await
    })
    .await
}

async fn delete(connector: &Connector, name: &str, output: Output) -> Outcome {
    let catalog = connector.catalog().await?;
    let id = match catalog.snapshots(MAIN).iter().find(|it| it.name == name) {
        Some(snapshot) => snapshot.id,
        None => client::find_snapshot(&catalog, MAIN, name)?.id,
    };
    connector.change_snapshots(MAIN, Command::Delete { id }).await?;
    output.json(&json!({ "deleted": name }));
    output.line(&format!("deleted snapshot {name}; its space is freed in the background"));
    Ok(())
}

fn created(snapshot: &Snapshot) -> String {
    let seconds = snapshot.created.clamp(0, MAX_TIME).unsigned_abs();
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}

fn describe(snapshot: &Snapshot) -> serde_json::Value {
    json!({
        "name": snapshot.name,
        "created": created(snapshot),
        "period": snapshot.period.map(Period::name),
        "complete": snapshot.is_complete,
    })
}

async fn ls(world: &World, list: &List, timeout: Duration, output: Output) -> Outcome {
    let client = Client::find(&list.cluster)?;
    let catalog = connector(world, &client, timeout)?.catalog().await?;
    let snapshots = catalog.snapshots(MAIN);
    let usage = match list.no_space || snapshots.is_empty() {
        true => None,
        false => Some(measure(world, &client, &catalog, timeout).await?),
    };
    let frees = |it: &Snapshot| {
        usage.as_ref().and_then(|(usage, groups)| usage.exclusive_bytes(it.id, *groups))
    };
    let entry = |snapshot: &Snapshot| {
        let mut entry = describe(snapshot);
        entry["frees_bytes"] = frees(snapshot).into();
        entry
    };
    output.json(&json!({ "snapshots": snapshots.iter().map(entry).collect::<Vec<_>>() }));
    let row = |it: &Snapshot| {
        let kind =
            if it.is_complete { it.period.map_or("manual", Period::name) } else { "incomplete" };
        let frees = frees(it).map_or("-".to_owned(), output::bytes);
        vec![it.name.clone(), created(it), kind.to_owned(), frees]
    };
    output.table(
        &["snapshot", "taken", "kind", "deleting frees"],
        snapshots.iter().map(row).collect(),
    );
    if usage.is_some() && snapshots.iter().any(|it| frees(it).is_none()) {
        output.line("not all block servers have measured the space: see `plumeria status`, or raise --timeout");
    }
    Ok(())
}

/// Asks all block servers. Also returns the number of groups, which their replies must cover.
async fn measure(
    world: &World,
    client: &Client,
    catalog: &Catalog,
    timeout: Duration,
) -> Outcome<(Usage, u32)> {
    let me = Remote::new(world, client, wire::Role::Tool, 0)?.me;
    let view = role::map_view(world, client, timeout).await?;
    let heads = view.chains.iter().filter_map(|chain| chain.members.first());
    let heads: std::collections::BTreeSet<_> = heads.map(|head| &head.address).collect();
    let deadline = world.clock.now() + timeout;
    let ask = async |address: &world::Address| {
        let server = wire::bulk::Client::new(world, me, address.clone());
        Usage::of_server(world, &server, (catalog, MAIN), deadline).await
    };
    let replies = join_all(heads.into_iter().map(ask)).await;
    Ok((replies.into_iter().fold(Usage::default(), Usage::plus), view.bits.groups()))
}

async fn schedule(connector: &Connector, request: &args::Schedule, output: Output) -> Outcome {
    let current = connector.catalog().await?.schedule(MAIN);
    let schedule = Schedule {
        hourly: request.hourly.unwrap_or(current.hourly),
        daily: request.daily.unwrap_or(current.daily),
        weekly: request.weekly.unwrap_or(current.weekly),
    };
    if schedule != current {
        connector.change_snapshots(MAIN, Command::Schedule(schedule)).await?;
    }
    let Schedule { hourly, daily, weekly } = schedule;
    output.json(&json!({ "hourly": hourly, "daily": daily, "weekly": weekly }));
    output.line(&match schedule == Schedule::default() {
        true => "no snapshots are scheduled".to_owned(),
        false => format!("keeping {hourly} hourly, {daily} daily and {weekly} weekly snapshots"),
    });
    Ok(())
}

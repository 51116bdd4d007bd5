//! `plumeria snapshot`: takes, lists, compares and deletes snapshots, reverts to one, and sets their schedule.

mod diff;

use std::{path::Path, time::Duration};

use blockstore::{
    DEFAULT_UNDO_LIMIT,
    ids::Volume,
    snapshot::{Catalog, Command, Schedule, Series, Snapshot},
    usage::Usage,
};
use client::{
    Connector,
    config::Client,
    failure::{Failure, Kind, Outcome},
    format_time,
    remote::Remote,
};
use futures_util::future::join_all;
use runtime::snapshots::Target;
use serde_json::json;
use server::{admin, dev::embedded::Embedded};
use world::World;
use world::shell::quoted;

use crate::{
    args::{
        snapshot::{self as args, List, Named, SnapshotCommand},
        volume::ClusterVolume,
    },
    output::{self, Output},
};

pub(crate) async fn run(
    world: &World,
    command: &SnapshotCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let open = async |target| Target::open(world, find_client(target)?, timeout).await;
    match command {
        SnapshotCommand::Create(Named { target, name }) => {
            let target = open(target).await?;
            output.json(&describe(&target.create(name).await?));
            let volume = target.connector.volume();
            let took = format!("took snapshot {name} of volume {}", volume.name);
            output.line(&match volume.size {
                Some(_) => took,
                None => format!("{took}; mounts show it in .snapshots/{name}"),
            });
            Ok(())
        }
        SnapshotCommand::Ls(list) => ls(&open(&list.target).await?, list, output).await,
        SnapshotCommand::Diff(request) => {
            diff::run(&open(&request.target).await?.connector, request, output).await
        }
        SnapshotCommand::Delete(Named { target, name }) => {
            delete(&open(target).await?.connector, name, output).await
        }
        SnapshotCommand::Revert(Named { target, name }) => {
            let revert = async |_| {
                open(target).await?.in_session(async |session| session.revert(name).await).await
            };
            let undo = Embedded::run_unmounted(world, &target.cluster, revert).await?.name;
            output.json(&json!({ "reverted_to": name, "previous_content": undo }));
            output.line(&format!("reverted to snapshot {name}"));
            output.line(&format!("to undo this, revert to snapshot {undo}"));
            Ok(())
        }
        SnapshotCommand::Schedule(request) => {
            schedule(&open(&request.target).await?.connector, request, output).await
        }
    }
}

async fn delete(connector: &Connector, name: &str, output: Output) -> Outcome {
    let (catalog, volume) = (connector.catalog().await?, connector.volume().handle);
    let id = match catalog.snapshots(volume).iter().find(|it| it.name == name) {
        Some(snapshot) => snapshot.id,
        None => client::find_snapshot(&catalog, volume, name)?.id,
    };
    connector.change_catalog(Command::Delete { id }).await?;
    output.json(&json!({ "deleted": name }));
    output.line(&format!("deleted snapshot {name}; its space is freed in the background"));
    Ok(())
}

fn describe(snapshot: &Snapshot) -> serde_json::Value {
    json!({
        "name": snapshot.name,
        "created": format_time(snapshot.created),
        "period": snapshot.series().map(Series::name),
        "before_undelete": snapshot.is_undo,
        "complete": snapshot.is_complete,
    })
}

async fn ls(target: &Target<'_>, list: &List, output: Output) -> Outcome {
    let Target { world, client, connector, timeout, .. } = target;
    let (catalog, volume) = (connector.catalog().await?, connector.volume().handle);
    let snapshots = catalog.snapshots(volume);
    let usage = match list.no_space || snapshots.is_empty() {
        true => None,
        false => Some(measure(world, client, (&catalog, volume), *timeout).await?),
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
        let kind = match it.series() {
            _ if !it.is_complete => "incomplete",
            Some(series) => series.name(),
            None if it.is_undo => "before undelete",
            None => "manual",
        };
        let frees = frees(it).map_or("-".to_owned(), output::bytes);
        vec![it.name.clone(), format_time(it.created), kind.to_owned(), frees]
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
    (catalog, volume): (&Catalog, Volume),
    timeout: Duration,
) -> Outcome<(Usage, u32)> {
    let me = Remote::new(world, client, wire::Role::Tool, 0)?.me;
    let view = admin::map_view(world, client, timeout).await?;
    let heads = view.chains.iter().filter_map(|chain| chain.members.first());
    let heads: std::collections::BTreeSet<_> = heads.map(|head| &head.address).collect();
    let deadline = world.clock.now() + timeout;
    let ask = async |address: &world::Address| {
        let server = wire::bulk::Client::new(world, me, address.clone());
        Usage::of_server(world, &server, (catalog, volume), deadline).await
    };
    let replies = join_all(heads.into_iter().map(ask)).await;
    Ok((replies.into_iter().fold(Usage::default(), Usage::plus), view.bits.groups()))
}

async fn schedule(connector: &Connector, request: &args::Schedule, output: Output) -> Outcome {
    // Only mounts and workers follow a schedule.
    connector.volume().require_file_system()?;
    let (catalog, volume) = (connector.catalog().await?, connector.volume().handle);
    let (current, kept) = (catalog.schedule(volume), catalog.kept(volume, Series::QuarterHourly));
    let quarter_hourly = request.quarter_hourly.unwrap_or(kept);
    let schedule = Schedule {
        hourly: request.hourly.unwrap_or(current.hourly),
        daily: request.daily.unwrap_or(current.daily),
        weekly: request.weekly.unwrap_or(current.weekly),
    };
    if quarter_hourly != kept {
        let command = Command::ScheduleWithQuarterHourly(schedule, quarter_hourly);
        connector.change_catalog(command).await?;
    } else if schedule != current {
        connector.change_catalog(Command::Schedule(schedule)).await?;
    }
    let old_limit = catalog.undo_limit(volume);
    let limit = request.before_undelete.unwrap_or(old_limit);
    if limit != old_limit {
        connector.change_catalog(Command::LimitUndo(limit)).await?;
    }
    let mut taken = Vec::new();
    if request.now {
        let catalog = connector.catalog().await?;
        let due = client::take_due_snapshots(connector, &catalog).await?;
        for snapshot in due.taken {
            output.line(&format!("took snapshot {}", snapshot.name));
            taken.push(snapshot.name);
        }
        if due.is_put_off {
            return Err(Failure::new(
                Kind::Failed,
                "the schedule is set, but its snapshots wait for a silent mount, which may have unsaved \
                 changes: `plumeria health` names it, and `plumeria snapshot create` ends its session",
            ));
        }
    }
    let Schedule { hourly, daily, weekly } = schedule;
    let mut json = json!({
        "quarter_hourly": quarter_hourly, "hourly": hourly, "daily": daily, "weekly": weekly,
        "before_undelete": limit,
    });
    if request.now {
        json["taken"] = taken.into();
    }
    output.json(&json);
    output.line(&match (schedule, quarter_hourly) == (Schedule::default(), 0) {
        true => "no snapshots are scheduled".to_owned(),
        false => format!(
            "keeping {quarter_hourly} quarter-hourly, {hourly} hourly, {daily} daily and {weekly} \
             weekly snapshots"
        ),
    });
    if request.before_undelete.is_some() || limit != DEFAULT_UNDO_LIMIT {
        output.line(&format!("allowing {} before an undelete", output::count(limit, "snapshot")));
    }
    Ok(())
}

/// The command that gives `cluster` a schedule which suits most volumes.
pub(super) fn suggested_schedule(cluster: &Path) -> String {
    format!(
        "plumeria snapshot schedule {} --quarter-hourly 8 --hourly 24 --daily 14",
        quoted(cluster)
    )
}

/// The configuration that a command's cluster and `--volume` select.
pub(crate) fn find_client(target: &ClusterVolume) -> Outcome<Client> {
    Ok(Client::find(&target.cluster)?.on_volume(target.volume.as_deref()))
}

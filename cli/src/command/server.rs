//! `plumeria server`: lists, adds, configures, drains and removes block servers.

mod settings;

use std::{path::Path, time::Duration};

use blockstore::{
    ids::ServerId,
    map::{Change, Setting},
};
use client::{
    ActiveJournal,
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use server::{
    admin::{self, rows::ServerRow},
    dev::datadir,
    drain,
};
use world::World;

use crate::{
    args::{ServerAdd, ServerCommand, ServerName, ServerSet, ServerTarget, settings::Weight},
    cells,
    output::{self, Output},
};

/// How often the progress of a drain or backfill is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(
    world: &World,
    command: &ServerCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        ServerCommand::Ls(cluster) => {
            let client = Client::find(&cluster.cluster)?;
            let servers = admin::servers(world, &client, timeout).await?;
            output.json(&serde_json::json!({
                "block_servers": servers.iter().map(ServerRow::json).collect::<Vec<_>>(),
            }));
            table(output, &servers);
            if !output.json {
                settings::suggest_reweighting(world, &client, timeout, output).await;
            }
            Ok(())
        }
        ServerCommand::Add(add) => self::add(world, add, timeout, output).await,
        ServerCommand::Set(set) => self::set(world, set, timeout, output).await,
        ServerCommand::Reweight(request) => {
            settings::reweight(world, request, timeout, output).await
        }
        ServerCommand::Rates(request) => settings::rates(world, request, timeout, output).await,
        ServerCommand::Repair(cluster) => settings::repair(world, cluster, timeout, output).await,
        ServerCommand::Drain(target) => drain(world, target, timeout, output).await,
        ServerCommand::Undrain(target) => undrain(world, target, timeout, output).await,
        ServerCommand::Remove(target) => remove(world, target, timeout, output).await,
        ServerCommand::Scrub(scrub) => super::scrub::run(world, scrub, timeout, output).await,
    }
}

fn table(output: Output, servers: &[ServerRow]) {
    output.table(
        &[
            "node",
            "state",
            "groups",
            "backfilling",
            "backlog",
            "eta",
            "weight",
            "domain",
            "free",
            "total",
            "address",
        ],
        servers.iter().map(cells::placement).collect(),
    );
}

async fn add(world: &World, add: &ServerAdd, timeout: Duration, output: Output) -> Outcome {
    let client = Client::find(&add.cluster)?;
    admin::add_block_server(world, &client, add.server, add.weight, &add.domain, timeout).await?;
    let dev = datadir::record_server(Path::new(&add.cluster), add.server, true)?;
    output.json(&serde_json::json!({"server": add.server, "starts": dev}));
    if dev {
        output.line(&format!(
            "added block server {}: `plumeria dev --processes` starts it now, and `plumeria \
             dev` at its next start",
            add.server
        ));
    } else {
        output.line(&format!(
            "added block server {}: start it with `plumeria block --config FILE`",
            add.server
        ));
    }
    Ok(())
}

/// Changes a server's weight or domain, without waiting for the rebalance.
async fn set(world: &World, set: &ServerSet, timeout: Duration, output: Output) -> Outcome {
    let client = Client::find(&set.cluster)?;
    let (server, domain) = (ServerId(set.server), set.domain.clone());
    let weight = match set.weight {
        Some(Weight::Fixed(weight)) => Some(weight),
        Some(Weight::BySize) => {
            admin::configure(world, &client, Setting::AutomaticWeight(server), timeout).await?;
            None
        }
        None => None,
    };
    if weight.is_some() || domain.is_some() {
        admin::change(world, &client, Change::Set { server, weight, domain }, timeout).await?;
    }
    let servers = admin::servers(world, &client, timeout).await?;
    let Some(row) = servers.iter().map(|row| &row.0).find(|row| row.server == server) else {
        return Err(Failure::new(Kind::Failed, format!("block server {server} was removed")));
    };
    output.json(&serde_json::json!({
        "server": server.0, "weight": row.weight, "domain": row.domain,
    }));
    let domain = match row.domain.as_str() {
        "" => "its own failure domain".to_owned(),
        domain => format!("failure domain {domain}"),
    };
    output.line(&format!(
        "block server {server} has weight {} and {domain}; replicas are rebalanced in the \
         background (see `plumeria server ls`)",
        row.weight
    ));
    Ok(())
}

/// Moves all replicas off a server and shows the progress.
async fn drain(world: &World, target: &ServerTarget, timeout: Duration, output: Output) -> Outcome {
    let client = Client::find(&target.cluster)?;
    let on_wait =
        |new: ServerId| output.line(&format!("waiting for block server {new} to register"));
    drain::start(world, &client, target.server, timeout, on_wait).await?;
    let last_left = std::cell::Cell::new(0);
    let poll = async || {
        let servers = admin::servers(world, &client, timeout).await?;
        let Some(row) = servers.iter().find(|row| row.0.server.0 == target.server) else {
            return Err(Failure::new(
                Kind::Failed,
                format!("there is no block server {}", target.server),
            ));
        };
        // A server that goes down meanwhile is not empty.
        let left = server::groups_left(&row.0);
        last_left.set(left.unwrap_or_else(|| last_left.get().max(row.0.groups)));
        Ok((last_left.get(), backlog_bytes(&servers)))
    };
    let stall_message = |left: u32| {
        format!(
            "draining block server {} made no progress for {timeout:?} and continues in the \
             background with {} left; `plumeria health` says if a server is down or lacks \
             room, and `plumeria server undrain` cancels the drain",
            target.server,
            output::count(left, "placement group")
        )
    };
    let stall_timeout = (!target.no_wait).then_some(timeout);
    let left = wait_for_backfill(world, stall_timeout, output, poll, stall_message).await?;
    let server = target.server;
    let journals = match left {
        0 => {
            let on_wait = |journal: &ActiveJournal| output.line(&format!("waiting: {journal}"));
            let on_main = client.clone().on_volume(Some(wire::rights::MAIN_VOLUME));
            let connector =
                runtime::session::tool_connector(world, &on_main, "drain", timeout).await?;
            Some(
                drain::wait_for_journals(
                    world,
                    &connector,
                    server,
                    target.no_wait,
                    timeout,
                    on_wait,
                )
                .await?,
            )
        }
        _ => None,
    };
    output.json(&serde_json::json!({"server": server, "groups": left, "journals": journals}));
    let draining = |left: String| format!("block server {server} is draining: {left} left");
    output.line(&match journals {
        Some(0) => format!(
            "block server {server} is empty: remove it with `plumeria server remove CLUSTER {server}`"
        ),
        Some(journals) => draining(output::count(journals, "journal replica")),
        None => draining(output::count(left, "placement group")),
    });
    Ok(())
}

/// Cancels a drain, without waiting for the rebalance.
async fn undrain(world: &World, target: &ServerName, timeout: Duration, output: Output) -> Outcome {
    let client = Client::find(&target.cluster)?;
    admin::change(world, &client, Change::Undrain(ServerId(target.server)), timeout).await?;
    output.json(&serde_json::json!({"server": target.server}));
    output.line(&format!(
        "block server {} is not draining; it gets its share of the replicas in the background \
         (see `plumeria server ls`)",
        target.server
    ));
    Ok(())
}

/// The number of bytes that remain to be copied.
pub(super) fn backlog_bytes(servers: &[ServerRow]) -> u64 {
    servers.iter().map(|row| row.0.owed).sum()
}

/// Polls `poll`, which returns the groups and bytes that remain, and prints the progress until no
/// group remains. Returns the number of remaining groups.
///
/// Fails with `stall_message` if nothing changes for `stall_timeout`. If that is `None`, polls
/// only once.
pub(super) async fn wait_for_backfill(
    world: &World,
    stall_timeout: Option<Duration>,
    output: Output,
    poll: impl AsyncFn() -> Outcome<(u32, u64)>,
    stall_message: impl Fn(u32) -> String,
) -> Outcome<u32> {
    let (mut last_state, mut last_progress) = (None, world.clock.now());
    loop {
        let (groups, backlog) = poll().await?;
        let Some(stall_timeout) = stall_timeout.filter(|_| groups > 0) else { return Ok(groups) };
        if last_state != Some((groups, backlog)) {
            output.line(&drain::describe_backlog(groups, backlog));
            (last_state, last_progress) = (Some((groups, backlog)), world.clock.now());
        }
        if world.clock.now().since(last_progress) > stall_timeout {
            return Err(Failure::new(Kind::Failed, stall_message(groups)));
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
}

async fn remove(
    world: &World,
    target: &ServerTarget,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(&target.cluster)?;
    let on_wait = |reason: &str| output.line(&format!("waiting: {}", output::printable(reason)));
    admin::remove_block_server(world, &client, ServerId(target.server), timeout, on_wait).await?;
    datadir::record_server(Path::new(&target.cluster), target.server, false)?;
    output.json(&serde_json::json!({"server": target.server}));
    output.line(&format!(
        "removed block server {}; its data directory can be deleted",
        target.server
    ));
    Ok(())
}

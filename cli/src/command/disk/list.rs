//! `plumeria disk ls`.

use blockstore::{
    ids::ServerId,
    map::{ServerInfo, ServerState},
    protocol::identity::MapStatus,
};
use client::failure::Outcome;
use nodes::NodeDir;
use serde_json::json;
use server::node::setup::disks::Disks;
use wire::NodeId;
use world::World;

use crate::output::{self, Output};

/// Lists the disks even if the cluster is unreachable, because their paths help to repair it.
pub(super) async fn run(
    world: &World,
    disks: &Disks<'_>,
    dir: &NodeDir,
    output: Output,
) -> Outcome {
    let local = disks.list()?;
    let cluster = disks.query().await.inspect_err(|error| {
        tracing::warn!("the state of the disks is unknown: {error:#}");
    });
    let cluster = cluster.ok();
    let (mut rows, mut values, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    for disk in &local {
        let mut servers = cluster.iter().flat_map(|(servers, _)| servers);
        let info = servers.find(|info| info.server == disk.server);
        let state =
            cluster.as_ref().map_or("unknown", |(_, status)| state(disk.server, info, status));
        let half = disks.fast_half(disk);
        let fast_space = half.path.as_ref().and_then(|it| world.disk.space(it).ok());
        problems
            .extend(half.problem.iter().map(|it| format!("block server {}: {it}", disk.server)));
        values.push(json!({
            "fast": half.path,
            "fast_free_bytes": fast_space.map(|it| it.free),
            "fast_problem": half.problem,
            "server": disk.server.0,
            "path": disk.path,
            "state": state,
            "total_bytes": info.map(|info| info.space.total),
            "free_bytes": info.map(|info| info.space.free),
            "weight": info.map(|info| info.weight),
            "groups": info.map(|info| info.groups),
            "missing_groups": info.map(|info| info.missing),
        }));
        let cell = |of: fn(&ServerInfo) -> String| info.map_or_else(|| "-".to_owned(), of);
        rows.push(vec![
            disk.server.to_string(),
            state.to_owned(),
            cell(|info| output::bytes(info.space.total)),
            cell(|info| output::bytes(info.space.free)),
            cell(|info| info.weight.to_string()),
            cell(|info| info.groups.to_string()),
            cell(|info| info.missing.to_string()),
            disk.path.display().to_string(),
            half.path.map_or_else(|| "-".to_owned(), |it| it.display().to_string()),
            fast_space.map_or_else(|| "-".to_owned(), |it| output::bytes(it.free)),
        ]);
    }
    let node = dir.settings()?.map(|settings| settings.node);
    // A server that is up runs from a hand-written file.
    let servers =
        cluster.iter().flat_map(|(servers, _)| servers).filter(|it| !server::admin::is_up(it));
    let not_configured: Vec<u64> = servers
        .map(|info| info.server.0)
        .filter(|id| nodes::disk_of(NodeId(*id)).is_some_and(|(owner, _)| Some(owner) == node))
        .filter(|id| local.iter().all(|disk| disk.server.0 != *id))
        .collect();
    output.json(&json!({ "disks": values, "not_configured": not_configured }));
    let mut columns = vec![
        "server",
        "state",
        "total",
        "free",
        "weight",
        "groups",
        "backfilling",
        "path",
        "fast half",
        "fast free",
    ];
    if values.iter().all(|it| it["fast"].is_null()) {
        columns.truncate(columns.len() - 2);
        rows.iter_mut().for_each(|row| row.truncate(columns.len()));
    }
    output.table(&columns, rows);
    problems.iter().for_each(|problem| output.line(&output::printable(problem)));
    for server in not_configured {
        output.line(&format!(
            "block server {server} belongs to this machine, but the node directory lacks it: mount \
             its disk and run `plumeria disk add PATH`, which keeps its data"
        ));
    }
    Ok(())
}

fn state(server: ServerId, info: Option<&ServerInfo>, status: &MapStatus) -> &'static str {
    let Some(info) = info else { return "not admitted" };
    match info.state {
        _ if status.waiting.iter().any(|it| it.server == server) => "missing",
        _ if status.failures.iter().any(|it| it.server == Some(server)) => "failing",
        _ if status.maintenance.iter().any(|it| it.servers.contains(&server)) => "maintenance",
        ServerState::Up | ServerState::Equalizing => "up",
        ServerState::Draining => "draining",
        ServerState::Expected | ServerState::Suspect | ServerState::Down => "down",
    }
}

//! `plumeria node ls`.

use std::time::Duration;

use client::{config::Client, failure::Outcome};
use lockservice::message::Kind;
use nodes::NodeRecord;
use serde_json::json;
use server::admin::{self, cluster_state::ClusterState, is_up};
use wire::auth::Grant;
use world::World;

use crate::{
    command::cert::{time_left, timestamp},
    output::Output,
};

pub(super) async fn run(
    world: &World,
    client: &Client,
    all: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let catalog = admin::catalog(world, client, timeout)?;
    let (records, revoked, backup_nodes, s3_nodes) = tokio::try_join!(
        catalog.nodes(),
        catalog.revoked(),
        catalog.backup_nodes(),
        catalog.s3_nodes()
    )?;
    let cluster = ClusterState::read(world, client, timeout).await?;
    let maintenance = admin::map_status(world, client, timeout).await?.maintenance;
    let (mut rows, mut values) = (Vec::new(), Vec::new());
    for record in records.iter().filter(|record| all || !record.removed) {
        let state = match (record.removed, revoked.contains(&record.node)) {
            (true, _) => "removed",
            (false, true) => "revoked",
            (false, false) if maintenance.iter().any(|it| it.machine == record.node) => {
                "maintenance"
            }
            (false, false) => state(record, &cluster),
        };
        let (machine, mounts) = (&record.machine, cluster.mounts_of(record.node));
        let mut grants: Vec<String> = record.grants.iter().map(ToString::to_string).collect();
        grants.extend(backup_nodes.contains(&record.node).then(|| "backup".to_owned()));
        grants.extend(s3_nodes.contains(&record.node).then(|| "s3".to_owned()));
        let known = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        let cell = |text: &str| known(text).unwrap_or_else(|| "-".to_owned());
        values.push(json!({
            "node": record.node,
            "name": machine.name,
            "state": state,
            "grants": grants,
            "host": known(&machine.host),
            "domain": known(&machine.domain),
            "mounts": mounts,
            "certificate_expires_at": timestamp(record.expires_at),
        }));
        rows.push(vec![
            record.node.to_string(),
            machine.name.clone(),
            state.to_owned(),
            cell(&machine.domain),
            mounts.len().to_string(),
            time_left(world, record.expires_at),
            grants.join(","),
        ]);
    }
    output.json(&json!({ "nodes": values }));
    output.table(
        &["node", "name", "state", "domain", "mounts", "certificate expires", "grants"],
        rows,
    );
    Ok(())
}

/// `up`, `degraded` or `down` if all, some or none of a node's servers run. A node without servers
/// is `up` while it has a session, and otherwise `idle`.
fn state(record: &NodeRecord, cluster: &ClusterState) -> &'static str {
    let mut sessions = cluster.sessions_of(record.node).peekable();
    let has_session = sessions.peek().is_some();
    let has_worker = sessions.any(|row| row.kind == Kind::Worker);
    let is_running = |grant: &Grant| match grant {
        Grant::Coordinator(id) => Some(cluster.coordinators.get(&id.0) == Some(&true)),
        // A block server that is not in the map was removed, or has never run.
        Grant::Block(id) => cluster.servers.iter().find(|row| row.server.0 == id.0).map(is_up),
        Grant::Worker(_) => Some(has_worker),
        _ => None,
    };
    let running: Vec<bool> = record.grants.iter().filter_map(is_running).collect();
    match (running.contains(&true), running.contains(&false)) {
        (true, false) => "up",
        (true, true) => "degraded",
        (false, true) => "down",
        (false, false) if !record.block_servers().is_empty() => "down",
        (false, false) if has_session => "up",
        (false, false) => "idle",
    }
}

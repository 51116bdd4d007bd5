//! `plumeria status`: shows the state of every coordinator, block server, mount and worker.

use std::time::Duration;

use blockstore::protocol::identity::{MapRefusal, MapStatus};
use world::World;

use crate::{
    args::Status,
    config::Client,
    failure::{Kind, OrFail as _, Outcome},
    output::Output,
    role::{self, CoordinatorRow, Registration, Remote, ServerRow, SessionRow},
};

pub(crate) async fn run(
    world: &World,
    status: &Status,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(&status.cluster)?;
    let coordinators = role::coordinators(world, &client, timeout).await?;
    let servers = role::servers(world, &client, timeout).await?;
    let map = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world).services.map;
    let map = map.status(world.clock.now() + timeout).await;
    let map = map.or_fail(Kind::Unreachable, || "cannot read the volume map".into())?;
    let sessions = role::sessions(world, &client, timeout).await?;
    // The rest of the status is useful even without the registry.
    let registered = role::registered(world, &client, timeout).await.unwrap_or_else(|failure| {
        tracing::warn!(error = %failure.error, "cannot read the registry; omitting the registered clients");
        Vec::new()
    });
    let (mounts, others): (Vec<_>, Vec<_>) =
        sessions.into_iter().partition(|session| session.kind == "mount");
    output.json(&serde_json::json!({
        "cluster": format!("{:032x}", client.cluster),
        "coordinators": coordinators.iter().map(CoordinatorRow::json).collect::<Vec<_>>(),
        "block_servers": servers.iter().map(ServerRow::json).collect::<Vec<_>>(),
        "volume_map": map_json(&map),
        "mounts": mounts.iter().map(SessionRow::json).collect::<Vec<_>>(),
        "workers": others.iter().filter(|row| row.kind == "worker").map(SessionRow::json).collect::<Vec<_>>(),
        "registered": registered.iter().map(Registration::json).collect::<Vec<_>>(),
        "configured_workers": client.workers.iter().map(|peer| peer.address.to_string()).collect::<Vec<_>>(),
    }));
    output.heading("coordinators");
    output.table(
        &["node", "group", "state", "term", "applied", "address"],
        coordinators.iter().map(CoordinatorRow::cells).collect(),
    );
    output.heading("block servers");
    output.table(
        &["node", "state", "free", "total", "lease left", "incarnation", "address"],
        servers.iter().map(ServerRow::cells).collect(),
    );
    output.heading("mounts");
    output.table(
        &["session", "state", "lease left", "dirty", "locks", "location"],
        mounts.iter().map(SessionRow::cells).collect(),
    );
    output.heading("workers");
    let workers =
        client.workers.iter().map(|peer| vec![peer.node.to_string(), peer.address.to_string()]);
    output.table(&["node", "address"], workers.collect());
    output.heading("registered clients");
    output.table(
        &["node", "host", "process", "location"],
        registered.iter().map(Registration::cells).collect(),
    );
    if map.suspension().is_some() {
        output.heading("the volume map is suspended: all reads and writes are blocked");
    } else if !map.refusals.is_empty() {
        output.heading("refused block servers");
    }
    map.refusals.iter().for_each(|refusal| output.line(&format!("  {}", refusal.reason)));
    Ok(())
}

fn map_json(map: &MapStatus) -> serde_json::Value {
    let refusal = |x: &MapRefusal| serde_json::json!({ "node": x.server.0, "reason": x.reason });
    serde_json::json!({
        "id": map.stamp.map(|stamp| format!("{:032x}", stamp.map)),
        "version": map.stamp.map(|stamp| stamp.version),
        "formatted": map.stamp.map(|_| map.formatted),
        "suspended": map.suspension().is_some(),
        "refusals": map.refusals.iter().map(refusal).collect::<Vec<_>>(),
    })
}

//! Administrative requests to a running cluster: listing its nodes and sessions, and changing the
//! volume map.

use std::time::Duration;

use blockstore::map::{Change, MapError, MapView};
use wire::Role;
use world::World;

use crate::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    role::{
        Remote,
        rows::{CoordinatorRow, ServerRow, SessionRow},
    },
};

const UNREACHABLE: &str = "the cluster is unreachable";

/// Lists the sessions of the lock service with their latest stats.
pub(crate) async fn sessions(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<SessionRow>> {
    let access = Remote::new(world, client, Role::Tool, 0)?.access(world);
    let rows = access
        .services
        .locks
        .sessions(world.clock.now() + timeout)
        .await
        .or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    Ok(rows.into_iter().map(SessionRow::from).collect())
}

/// Lists the block servers.
pub(crate) async fn servers(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<ServerRow>> {
    let map = Remote::new(world, client, Role::Tool, 0)?.map(world);
    let rows = map
        .servers(world.clock.now() + timeout)
        .await
        .or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    Ok(rows.into_iter().map(ServerRow).collect())
}

/// Reads the clients' view of the volume map.
pub(crate) async fn map_view(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<MapView> {
    let map = Remote::new(world, client, Role::Tool, 0)?.map(world);
    let view = match map.view(0, world.clock.now() + timeout).await {
        Err(MapError::Refused(reason)) => return Err(Failure::new(Kind::Failed, reason)),
        view => view.or_fail(Kind::Unreachable, || UNREACHABLE.into())?,
    };
    view.ok_or_else(|| Failure::new(Kind::Unreachable, UNREACHABLE))
}

/// Changes the set of block servers or the number of replicas.
pub(crate) async fn change(
    world: &World,
    client: &Client,
    change: Change,
    timeout: Duration,
) -> Outcome {
    let map = Remote::new(world, client, Role::Tool, 0)?.map(world);
    map.change(change, world.clock.now() + timeout).await.map_err(|error| match error {
        MapError::Refused(reason) => Failure::new(Kind::Failed, reason),
        _ => Failure::new(Kind::Unreachable, UNREACHABLE),
    })
}

/// Lists each coordinator's replica of each Raft group. Unreachable ones are listed as down.
pub(crate) async fn coordinators(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<CoordinatorRow>> {
    let me = Remote::new(world, client, Role::Tool, 0)?.me;
    // A dead coordinator must not use up the whole timeout.
    let per_node_timeout = timeout.min(Duration::from_secs(2));
    let mut rows = Vec::new();
    for peer in &client.coordinators {
        let found =
            replica::fetch_status(world, me, &peer.address, world.clock.now() + per_node_timeout)
                .await
                .unwrap_or_default();
        for (group, name) in super::coordinator::groups(client.lock_shards) {
            rows.push(CoordinatorRow {
                node: peer.node,
                address: peer.address.to_string(),
                group: name,
                status: found
                    .iter()
                    .map(|reply| &reply.status)
                    .find(|status| status.group == group)
                    .cloned(),
            });
        }
    }
    Ok(rows)
}

//! Administrative requests to a running cluster: listing its nodes and sessions, and changing the
//! volume map.

pub(crate) mod acknowledge;
pub mod cluster_state;
mod connect;
pub(crate) mod filling_quotas;
pub(crate) mod leaving;
pub(crate) mod notified;
pub mod observer;
pub mod raft_admin;
pub mod raft_groups;
pub mod redundancy;
pub(crate) mod remaining;
pub mod replace_ca;
pub mod rows;
pub mod usage;

use std::time::Duration;

use blockstore::{
    ids::ServerId,
    map::{Change, MapError, MapView, ServerInfo, ServerState, Setting},
    protocol::identity::MapStatus,
};
use client::{
    config::Client,
    coordinators::survey::Survey,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use wire::{NodeId, Role};
use world::World;

pub use client::{catalog, current_client};

pub use self::connect::Connect;
use self::rows::{CoordinatorRow, ServerRow, SessionRow};

const UNREACHABLE: &str = "the cluster is unreachable";
/// How long a removal waits before it says why.
const SILENT_WAIT: Duration = Duration::from_secs(3);

/// Lists the sessions of the lock service with their latest stats.
pub async fn sessions(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<SessionRow>> {
    let access = Remote::new(world, client, Role::Tool, 0)?.access(world);
    let rows = access
        .services
        .locks
        .list_sessions(lockservice::Reports::Fresh, world.clock.now() + timeout)
        .await
        .or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    Ok(rows.into_iter().map(SessionRow::from).collect())
}

/// Lists the block servers.
pub async fn servers(
    world: &World,
    cluster: &dyn Connect,
    timeout: Duration,
) -> Outcome<Vec<ServerRow>> {
    let map = cluster.map(world)?;
    let rows = map
        .servers(world.clock.now() + timeout)
        .await
        .or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    Ok(rows.into_iter().map(ServerRow).collect())
}

/// Reads the clients' view of the volume map.
pub async fn map_view(world: &World, client: &Client, timeout: Duration) -> Outcome<MapView> {
    let map = Remote::new(world, client, Role::Tool, 0)?.map(world);
    let view = match map.view(0, world.clock.now() + timeout).await {
        Err(MapError::Refused(reason)) => return Err(Failure::new(Kind::Failed, reason)),
        view => view.or_fail(Kind::Unreachable, || UNREACHABLE.into())?,
    };
    view.ok_or_else(|| Failure::new(Kind::Unreachable, UNREACHABLE))
}

/// Reads the settings of the volume map, and what its leader has refused or waits for.
pub async fn map_status(
    world: &World,
    cluster: &dyn Connect,
    timeout: Duration,
) -> Outcome<MapStatus> {
    let status = cluster.map(world)?.status(world.clock.now() + timeout).await;
    status.or_fail(Kind::Unreachable, || UNREACHABLE.into())
}

/// Changes a setting of the whole cluster.
pub async fn configure(
    world: &World,
    cluster: &dyn Connect,
    setting: Setting,
    timeout: Duration,
) -> Outcome {
    let map = cluster.map(world)?;
    map.configure(setting, world.clock.now() + timeout).await.map_err(|error| match error {
        MapError::Refused(reason) | MapError::NotYet(reason) => Failure::new(Kind::Failed, reason),
        _ => Failure::new(Kind::Unreachable, UNREACHABLE),
    })
}

/// Changes the set of block servers or the number of replicas.
pub async fn change(
    world: &World,
    cluster: &dyn Connect,
    change: Change,
    timeout: Duration,
) -> Outcome {
    let map = cluster.map(world)?;
    map.change(change, world.clock.now() + timeout).await.map_err(|error| match error {
        MapError::Refused(reason) => Failure::new(Kind::Failed, reason),
        _ => Failure::new(Kind::Unreachable, UNREACHABLE),
    })
}

/// Removes a block server. Waits up to `timeout` while a journal has a replica there, and calls
/// `on_wait` with the reason.
pub async fn remove_block_server(
    world: &World,
    cluster: &dyn Connect,
    server: ServerId,
    timeout: Duration,
    on_wait: impl FnOnce(&str),
) -> Outcome {
    let map = cluster.map(world)?;
    let remove = |deadline| map.change(Change::Remove(server), deadline);
    let (started, mut waits_for) = (world.clock.now(), None);
    let mut result = remove(started + SILENT_WAIT.min(timeout)).await;
    if let Err(MapError::NotYet(reason)) = &result {
        on_wait(waits_for.insert(reason.clone()).as_str());
    }
    if !matches!(result, Ok(()) | Err(MapError::Refused(_))) {
        result = remove(started + timeout).await;
    }
    result.map_err(|error| match (error, waits_for) {
        (MapError::Refused(reason), _) => Failure::new(Kind::Failed, reason),
        (MapError::NotYet(reason), _) | (_, Some(reason)) => {
            Failure::new(Kind::Failed, format!("{reason}; see `plumeria health`, and try again"))
        }
        (_, None) => Failure::new(Kind::Unreachable, UNREACHABLE),
    })
}

/// Allows a block server to join, or sets the weight and domain of one that has. Refuses a
/// coordinator's number, and that of a removed server. Without a `weight`, a new server's follows
/// its size, and a known server keeps its own.
pub async fn add_block_server(
    world: &World,
    cluster: &dyn Connect,
    node: u64,
    weight: Option<u32>,
    domain: &str,
    timeout: Duration,
) -> Outcome {
    let server = ServerId(node);
    let is_known = servers(world, cluster, timeout).await?.iter().any(|row| row.0.server == server);
    if !is_known && cluster.coordinator_ids(world, timeout).await?.contains(&NodeId(node)) {
        let message =
            format!("{node} is the number of a coordinator; give the block server another");
        return Err(Failure::new(Kind::Failed, message));
    }
    let domain = domain.to_owned();
    let request = match weight {
        Some(weight) => Change::Add { server, weight, domain },
        None if is_known => Change::Set { server, weight, domain: Some(domain) },
        None => {
            return configure(world, cluster, Setting::AddServer { server, domain }, timeout).await;
        }
    };
    change(world, cluster, request, timeout).await
}

/// Lists each member's replica of each Raft group. Unreachable members are listed as down.
pub(crate) fn coordinators(client: &Client, survey: &Survey) -> Vec<CoordinatorRow> {
    let groups = raft_groups::groups(survey.lock_shards().unwrap_or(client.lock_shards));
    let mut rows = Vec::new();
    for node in survey.members() {
        rows.extend(groups.iter().map(|(group, name)| CoordinatorRow {
            node: node.0,
            address: survey.address_text(node),
            group: name.clone(),
            status: survey.status(node, *group).cloned(),
        }));
    }
    rows
}

/// Whether a block server holds a lease.
pub fn is_up(server: &ServerInfo) -> bool {
    matches!(server.state, ServerState::Up | ServerState::Equalizing | ServerState::Draining)
}

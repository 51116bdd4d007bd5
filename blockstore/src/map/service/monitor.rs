//! The leader's background task. It expires servers whose leases have ended, lets chains continue
//! without servers that stay down, and replaces those servers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use world::notes::{Topic, note};
use world::{Time, World, background};

use super::{
    MapServer,
    leases::{Lease, Leases},
    local_map::View,
};
use crate::{
    bug::Bug,
    ids::{Incarnation, ServerId},
    map::{MapError, Setting, machine::Command},
};

/// How many leases a chain waits for a member that is down while all others have restarted. That
/// member may have the only copy of unflushed writes.
const ABANDON_AFTER_LEASES: u32 = 4;
/// How many leases a server has to contact a new leader.
const FIRST_CONTACT_LEASES: u32 = 2;

/// Checks the servers four times per lease, until the service is dropped.
pub(super) async fn run(map: Weak<MapServer>, world: World) {
    while let Some(map) = map.upgrade() {
        match map.run_monitor().await {
            Err(MapError::NotLeader { .. }) => background::succeeded(),
            outcome => background::record(&outcome),
        }
        let interval = map.lease() / 4;
        drop(map);
        world.clock.sleep(interval).await;
    }
}

/// Spawns the leader's background tasks.
pub(super) fn spawn(world: &World, service: &Arc<MapServer>) {
    background::spawn(world, "map monitor", run(Arc::downgrade(service), world.clone()));
    background::spawn(
        world,
        "map polls",
        super::polls::run(Arc::downgrade(service), service.map.log.moves()),
    );
    let reports = service.disks_advanced.subscribe();
    background::spawn(
        world,
        "disk versions",
        super::rollbacks::run(Arc::downgrade(service), world.clone(), reports),
    );
}

/// The servers that this leader has seen down.
#[derive(Default)]
pub(super) struct DownServers(BTreeMap<(ServerId, Incarnation), Absence>);

impl DownServers {
    /// Counts the absence of `servers` from the next round on.
    pub(super) fn reset(&mut self, servers: &[ServerId]) {
        self.0.retain(|(server, _), _| !servers.contains(server));
    }
}

#[derive(Clone, Copy)]
struct Absence {
    /// When this leader first saw the server down.
    since: Time,
    /// The same, or the end of the server's maintenance if that is later.
    unplanned_since: Time,
    /// Since when a chain with a running, up-to-date member has been waiting for the server.
    blocking_since: Option<Time>,
}

/// The commands that are due for unresponsive servers. Those that they expire get no further lease.
pub(super) fn due(
    leases: &mut Leases,
    down: &mut DownServers,
    view: View<'_>,
    replace: Duration,
) -> Vec<Command> {
    let View { map, now, since, lease, .. } = view;
    let mut due = Vec::new();
    let with_end = |id| {
        let Lease { until, contacted, .. } = *leases.of(view, id);
        let until = if contacted { until } else { until.max(since + lease * FIRST_CONTACT_LEASES) };
        (id, if Bug::CutTooEarly.is_enabled() { until - lease / 2 } else { until })
    };
    let ends: Vec<_> = map.active_servers().into_iter().map(with_end).collect();
    let expired = leases.expire(view, &ends);
    if !expired.is_empty() {
        due.push(Command::Expire(expired));
    }
    let mut still_down = BTreeMap::new();
    let mut are_all_overdue = true;
    for (id, row) in map.servers.iter().filter(|(_, row)| !row.up) {
        let (server, incarnation) = (*id, row.incarnation);
        let known = down.0.get(&(server, incarnation)).copied();
        let Absence { since: from, unplanned_since, blocking_since } =
            known.unwrap_or(Absence { since: now, unplanned_since: now, blocking_since: None });
        let is_planned =
            map.settings.is_in_maintenance(server) && !Bug::ReplaceInMaintenance.is_enabled();
        let unplanned_since = if is_planned { now } else { unplanned_since };
        let is_blocking = map.rows.iter().any(|row| row.can_skip(server, &map.servers));
        let blocking_since = is_blocking.then(|| blocking_since.unwrap_or(now));
        still_down.insert(
            (server, incarnation),
            Absence { since: from, unplanned_since, blocking_since },
        );
        let can_leave = || map.rows.iter().any(|row| row.can_lose(server, &map.servers));
        if incarnation.0 == 0 {
            if now >= since + lease * (FIRST_CONTACT_LEASES + 1) && can_leave() {
                leases.revoke(&[(server, incarnation)]);
                due.push(Command::Expire(vec![(server, incarnation)]));
            }
        } else if now >= from + lease * ABANDON_AFTER_LEASES && can_leave() {
            due.push(Command::Abandon { server, incarnation });
        } else if blocking_since.is_some_and(|blocking_since| now >= blocking_since + lease / 2) {
            due.push(Command::Skip { server, incarnation });
        }
        let is_overdue = !is_planned && now >= unplanned_since + replace;
        are_all_overdue &= is_overdue;
        if is_overdue && map.has_replaceable(server) {
            due.push(Command::Replace { server, incarnation });
        }
    }
    // A second copy on the same machine is better than none.
    if due.is_empty() && are_all_overdue && map.can_copy_last_replica() {
        due.push(Command::Configure { setting: Setting::ReplaceAbsent, now: 0 });
    }
    down.0 = still_down;
    due
}

/// Logs a command of the monitor.
pub(super) fn log_command(command: &Command) {
    match command {
        Command::Expire(incarnations) => {
            for (server, _) in incarnations {
                tracing::warn!(%server, "block server lease expired; removing the server from its chains");
                note(Topic::Server, format!("block server {server} has lost its lease"));
            }
        }
        Command::Skip { server, .. } => {
            tracing::warn!(%server, "block server did not return with the others that expired; chains continue without it");
        }
        Command::Abandon { server, .. } => {
            tracing::warn!(%server, "block server is still down; chains continue without it and may lose unflushed writes");
            note(
                Topic::Exclusion,
                format!("block server {server} stays down, and its chains continue without it"),
            );
        }
        Command::Replace { server, .. } => {
            tracing::warn!(%server, "block server has been down too long; moving its replicas to other servers");
            note(
                Topic::Repair,
                format!("block server {server} stays down, so its data is copied to others"),
            );
        }
        Command::Configure { setting: Setting::ReplaceAbsent, .. } => {
            tracing::warn!("some data has one copy left; making more on the machines that run");
            note(Topic::Repair, "some data has one copy left, so it is copied again".to_owned());
        }
        Command::Bypass { server, .. } => {
            tracing::warn!(%server, "block server lacks the space to catch up; others take its groups where they can");
        }
        Command::Configure { setting: Setting::EndMaintenance(node), .. } => {
            tracing::warn!(node, "the time for a machine's maintenance is up; ending it");
            note(Topic::Node, format!("the time for the maintenance of node {node} is up"));
        }
        _ => {}
    }
}

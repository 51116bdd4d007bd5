//! The leader's background task. It expires servers whose leases have ended, lets chains continue
//! without servers that stay down, and replaces those servers. Also tracks the backfill backlog for
//! operators.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use world::{Time, World};

use super::MapServer;
use crate::{
    bug::{self, Bug, InternalBug},
    ids::{Incarnation, ServerId},
    map::{
        Setting,
        machine::{Command, Map},
    },
};

/// How many leases a chain waits for a member that is down while all others have restarted. That
/// member may have the only copy of unflushed writes.
const ABANDON_AFTER_LEASES: u32 = 4;
/// How many leases a server has to contact a new leader.
const FIRST_CONTACT_LEASES: u32 = 2;
/// The shortest interval over which a backfill rate is measured.
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two log lines about the progress of a repair.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Checks the servers four times per lease, until the service is dropped.
pub(super) async fn run(map: Weak<MapServer>, world: World) {
    while let Some(map) = map.upgrade() {
        if let Err(error) = map.run_monitor().await {
            tracing::debug!(%error, "server check skipped; not the leader, or the map is unavailable");
        }
        let interval = map.lease() / 4;
        drop(map);
        world.clock.sleep(interval).await;
    }
}

/// Spawns the leader's background tasks.
pub(super) fn spawn(world: &World, map: &Arc<MapServer>) {
    world.spawn("map-monitor", run(Arc::downgrade(map), world.clone()));
    world.spawn("map-polls", super::polls::run(Arc::downgrade(map), map.log.moves()));
    let reports = map.disks_advanced.subscribe();
    world.spawn("map-disks", super::rollbacks::run(Arc::downgrade(map), world.clone(), reports));
}

/// The lease of an incarnation that the map has not expired.
pub(super) struct ActiveLease {
    pub(super) id: (ServerId, Incarnation),
    pub(super) until: Time,
    /// The server has contacted this leader.
    pub(super) contacted: bool,
}

/// The incarnations to expire now.
///
/// Servers that fail together must expire together. Otherwise the last one would count as the only
/// up-to-date member, and losing its disk would lose the data despite the other copies. While
/// another lease is about to end, expiry is therefore delayed by half a lease.
pub(super) fn to_expire(
    leases: &[((ServerId, Incarnation), Time)],
    now: Time,
    lease: Duration,
) -> Vec<(ServerId, Incarnation)> {
    let about_to_end = |until: Time| now < until && until.since(now) < lease / 2;
    let delay =
        if leases.iter().any(|row| about_to_end(row.1)) { lease / 2 } else { Duration::ZERO };
    leases.iter().filter(|row| now >= row.1 + delay).map(|row| row.0).collect()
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

/// The commands that are due for unresponsive servers. `since` is the start of this leadership.
pub(super) fn due(
    map: &Map,
    active: &[ActiveLease],
    down: &mut DownServers,
    now: Time,
    since: Time,
    lease: Duration,
    replace: Duration,
) -> Vec<Command> {
    let mut due = Vec::new();
    let until = |entry: &ActiveLease| {
        let until = if entry.contacted {
            entry.until
        } else {
            entry.until.max(since + lease * FIRST_CONTACT_LEASES)
        };
        if bug::is_enabled(Bug::CutTooEarly) { until - lease / 2 } else { until }
    };
    let leases: Vec<_> = active.iter().map(|entry| (entry.id, until(entry))).collect();
    let expired = to_expire(&leases, now, lease);
    if !expired.is_empty() {
        due.push(Command::Expire(expired));
    }
    let mut still_down = BTreeMap::new();
    for (id, row) in map.servers.iter().filter(|(_, row)| !row.up) {
        let (server, incarnation) = (*id, row.incarnation);
        let known = down.0.get(&(server, incarnation)).copied();
        let Absence { since: from, unplanned_since, blocking_since } =
            known.unwrap_or(Absence { since: now, unplanned_since: now, blocking_since: None });
        let is_planned = map.settings.is_in_maintenance(server)
            && !InternalBug::ReplaceInMaintenance.is_enabled();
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
                due.push(Command::Expire(vec![(server, incarnation)]));
            }
        } else if now >= from + lease * ABANDON_AFTER_LEASES && can_leave() {
            due.push(Command::Abandon { server, incarnation });
        } else if blocking_since.is_some_and(|blocking_since| now >= blocking_since + lease / 2) {
            due.push(Command::Skip { server, incarnation });
        }
        if !is_planned && now >= unplanned_since + replace && map.has_replaceable(server) {
            due.push(Command::Replace { server, incarnation });
        }
    }
    down.0 = still_down;
    due
}

/// The backfill backlog of each joiner, as the heads report it.
#[derive(Default)]
pub(super) struct Backlog {
    by_head: BTreeMap<ServerId, Vec<(ServerId, u64)>>,
    /// For each joiner: the time and backlog of the last sample, and the smoothed rate.
    rates: BTreeMap<ServerId, (Time, u64, u64)>,
}

impl Backlog {
    /// Records a head's report.
    pub(super) fn record(&mut self, head: ServerId, backlog: Vec<(ServerId, u64)>, now: Time) {
        let known: Vec<ServerId> = backlog.iter().map(|(joiner, _)| *joiner).collect();
        self.by_head.insert(head, backlog);
        for joiner in known {
            let bytes = self.bytes(joiner);
            let (at, before, rate) = *self.rates.entry(joiner).or_insert((now, bytes, 0));
            let passed = now.since(at);
            if passed >= RATE_SAMPLE_INTERVAL {
                let done = u128::from(before.saturating_sub(bytes)) * 1_000_000_000;
                let sample = u64::try_from(done / passed.as_nanos().max(1)).unwrap_or(u64::MAX);
                let rate = if rate == 0 { sample } else { rate / 2 + sample / 2 };
                self.rates.insert(joiner, (now, bytes, rate));
            }
        }
    }

    /// Drops the report of an expired head.
    pub(super) fn remove_head(&mut self, head: ServerId) {
        self.by_head.remove(&head);
    }

    /// The joiner's backlog in bytes.
    pub(super) fn bytes(&self, joiner: ServerId) -> u64 {
        let of = |rows: &Vec<(ServerId, u64)>| -> u64 {
            rows.iter().filter(|(id, _)| *id == joiner).map(|(_, bytes)| bytes).sum()
        };
        self.by_head.values().map(of).sum()
    }

    /// The joiner's backfill rate in bytes per second.
    pub(super) fn rate(&self, joiner: ServerId) -> u64 {
        self.rates.get(&joiner).map_or(0, |(_, _, rate)| *rate)
    }
}

/// The number of groups that are resyncing, or have a replica that is down or being backfilled.
pub(super) fn unsettled_groups(map: &Map) -> usize {
    map.rows.iter().filter(|row| !row.in_sync || !row.spare.is_empty()).count()
}

/// Logs the beginning, the progress and the end of a repair.
#[derive(Default)]
pub(super) struct RepairLog(Option<Repair>);

struct Repair {
    began: Time,
    logged_at: Time,
    logged_groups: usize,
}

impl RepairLog {
    /// Takes the current result of [`unsettled_groups`].
    pub(super) fn update(&mut self, groups: usize, now: Time) {
        match &mut self.0 {
            None if groups > 0 => {
                tracing::info!(groups, "placement groups need repair or rebalancing");
                self.0 = Some(Repair { began: now, logged_at: now, logged_groups: groups });
            }
            Some(repair) if groups == 0 => {
                let seconds = now.since(repair.began).as_secs();
                tracing::info!(seconds, "repair finished: all replicas are in sync");
                self.0 = None;
            }
            Some(repair)
                if groups != repair.logged_groups
                    && now.since(repair.logged_at) >= PROGRESS_LOG_INTERVAL =>
            {
                tracing::info!(groups, "repair continues");
                (repair.logged_at, repair.logged_groups) = (now, groups);
            }
            Some(_) | None => {}
        }
    }
}

/// Logs a command of the monitor.
pub(super) fn log_command(command: &Command) {
    match command {
        Command::Expire(incarnations) => {
            for (server, _) in incarnations {
                tracing::warn!(%server, "block server lease expired; removing the server from its chains");
            }
        }
        Command::Skip { server, .. } => {
            tracing::warn!(%server, "block server did not return with the others that expired; chains continue without it");
        }
        Command::Abandon { server, .. } => {
            tracing::warn!(%server, "block server is still down; chains continue without it and may lose unflushed writes");
        }
        Command::Replace { server, .. } => {
            tracing::warn!(%server, "block server has been down too long; moving its replicas to other servers");
        }
        Command::Configure { setting: Setting::EndMaintenance(node), .. } => {
            tracing::warn!(node, "the time for a machine's maintenance is up; ending it");
        }
        _ => {}
    }
}

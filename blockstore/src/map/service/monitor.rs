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
    bug::{self, Bug},
    ids::{Incarnation, ServerId},
    map::machine::{Command, Map},
};

/// How many leases a chain waits for a member that is down while all others have restarted. That
/// member may have the only copy of unflushed writes.
const FORSAKE: u32 = 4;
/// How many leases a server has to contact a new leader.
const UNHEARD: u32 = 2;
/// The shortest interval over which a backfill rate is measured.
const PACE: Duration = Duration::from_secs(1);

/// Checks the servers four times per lease, until the service is dropped.
pub(super) async fn care(map: Weak<MapServer>, world: World) {
    while let Some(map) = map.upgrade() {
        if let Err(error) = map.look_after().await {
            tracing::debug!(%error, "server check skipped; not the leader, or the map is unavailable");
        }
        let pause = map.lease() / 4;
        drop(map);
        world.clock.sleep(pause).await;
    }
}

/// Spawns the monitor task.
pub(super) fn spawn(world: &World, map: &Arc<MapServer>) {
    world.spawn("map-care", care(Arc::downgrade(map), world.clone()));
}

/// The lease of an incarnation that the map has not expired.
pub(super) struct Acting {
    pub(super) start: (ServerId, Incarnation),
    pub(super) until: Time,
    /// The server has contacted this leader.
    pub(super) heard: bool,
}

/// The incarnations to expire now.
///
/// Servers that fail together must expire together. Otherwise the last one would count as the only
/// up-to-date member, and losing its disk would lose the data despite the other copies. While
/// another lease is about to end, expiry is therefore delayed by half a lease.
pub(super) fn over(
    leases: &[((ServerId, Incarnation), Time)],
    now: Time,
    lease: Duration,
) -> Vec<(ServerId, Incarnation)> {
    let quiet = |until: Time| now < until && until.since(now) < lease / 2;
    let more = if leases.iter().any(|row| quiet(row.1)) { lease / 2 } else { Duration::ZERO };
    leases.iter().filter(|row| now >= row.1 + more).map(|row| row.0).collect()
}

/// The servers that this leader has seen down.
#[derive(Default)]
pub(super) struct Down(BTreeMap<(ServerId, Incarnation), Absence>);

#[derive(Clone, Copy)]
struct Absence {
    /// When this leader first saw the server down.
    since: Time,
    /// Since when a chain with a running, up-to-date member has been waiting for the server.
    held: Option<Time>,
}

/// The commands that are due for unresponsive servers. `since` is the start of this leadership.
pub(super) fn due(
    map: &Map,
    acting: &[Acting],
    down: &mut Down,
    (now, since): (Time, Time),
    (lease, replace): (Duration, Duration),
) -> Vec<Command> {
    let mut due = Vec::new();
    let until = |one: &Acting| {
        let until = if one.heard { one.until } else { one.until.max(since + lease * UNHEARD) };
        if bug::is_enabled(Bug::CutTooEarly) { until - lease / 2 } else { until }
    };
    let leases: Vec<_> = acting.iter().map(|one| (one.start, until(one))).collect();
    let silent = over(&leases, now, lease);
    if !silent.is_empty() {
        due.push(Command::Expire(silent));
    }
    let mut still = BTreeMap::new();
    for (id, row) in map.servers.iter().filter(|(_, row)| !row.up) {
        let (server, incarnation) = (*id, row.incarnation);
        let known = down.0.get(&(server, incarnation)).copied();
        let Absence { since: from, held } = known.unwrap_or(Absence { since: now, held: None });
        let holds = map.rows.iter().any(|row| row.outlives(server, &map.servers));
        let held = holds.then(|| held.unwrap_or(now));
        still.insert((server, incarnation), Absence { since: from, held });
        let spared = || map.rows.iter().any(|row| row.spares(server, &map.servers));
        if incarnation.0 == 0 {
            if now >= since + lease * (UNHEARD + 1) && spared() {
                due.push(Command::Expire(vec![(server, incarnation)]));
            }
        } else if now >= from + lease * FORSAKE && spared() {
            due.push(Command::Forsake { server, incarnation });
        } else if held.is_some_and(|held| now >= held + lease / 2) {
            due.push(Command::Skip { server, incarnation });
        }
        if now >= from + replace && map.drops(server) {
            due.push(Command::Replace { server, incarnation });
        }
    }
    down.0 = still;
    due
}

/// The backfill backlog of each joiner, as the heads report it.
#[derive(Default)]
pub(super) struct Owed {
    by_head: BTreeMap<ServerId, Vec<(ServerId, u64)>>,
    /// For each joiner: the time and backlog of the last sample, and the smoothed rate.
    paces: BTreeMap<ServerId, (Time, u64, u64)>,
}

impl Owed {
    /// Records a head's report.
    pub(super) fn note(&mut self, head: ServerId, owed: Vec<(ServerId, u64)>, now: Time) {
        let known: Vec<ServerId> = owed.iter().map(|(joiner, _)| *joiner).collect();
        self.by_head.insert(head, owed);
        for joiner in known {
            let bytes = self.bytes(joiner);
            let (at, before, pace) = *self.paces.entry(joiner).or_insert((now, bytes, 0));
            let passed = now.since(at);
            if passed >= PACE {
                let done = u128::from(before.saturating_sub(bytes)) * 1_000_000_000;
                let fresh = u64::try_from(done / passed.as_nanos().max(1)).unwrap_or(u64::MAX);
                let pace = if pace == 0 { fresh } else { pace / 2 + fresh / 2 };
                self.paces.insert(joiner, (now, bytes, pace));
            }
        }
    }

    /// Drops the report of an expired head.
    pub(super) fn forget(&mut self, head: ServerId) {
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
    pub(super) fn pace(&self, joiner: ServerId) -> u64 {
        self.paces.get(&joiner).map_or(0, |(_, _, pace)| *pace)
    }
}

/// Logs a command of the monitor.
pub(super) fn tell(command: &Command) {
    match command {
        Command::Expire(starts) => {
            for (server, _) in starts {
                tracing::warn!(%server, "block server lease expired; removing the server from its chains");
            }
        }
        Command::Skip { server, .. } => {
            tracing::warn!(%server, "block server did not return with the others that expired; chains continue without it");
        }
        Command::Forsake { server, .. } => {
            tracing::warn!(%server, "block server is still down; chains continue without it and may lose unflushed writes");
        }
        Command::Replace { server, .. } => {
            tracing::warn!(%server, "block server has been down too long; moving its replicas to other servers");
        }
        _ => {}
    }
}

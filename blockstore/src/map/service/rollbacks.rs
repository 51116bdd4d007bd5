//! Keeps a block server that runs on an old image of its disk or memory from serving that data.
//!
//! Such a server is treated like one that has lost its disk. It stays down until no chain and no
//! journal depends on it, and is then backfilled. It receives no stamp meanwhile, so its disk stays
//! recognizable, and the current disk can still take its place.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use world::{Time, World, watch};

use super::{MapServer, leases::Leases, local_map::View};
use crate::{
    bug::Bug,
    ids::ServerId,
    map::{
        Map, MapError, RolledBackServer, Setting,
        machine::{Command, DiskVersion},
    },
    protocol::{
        identity::Claim,
        link::{Call, Registration},
    },
};

/// Limit on the commands that record disk versions.
const MAX_COMMANDS_PER_LEASE: u32 = 20;
/// How long a server counts as waiting after its last attempt to register.
const ATTEMPT_LIFETIME: Duration = Duration::from_secs(5);

/// Records new disk versions as they are reported, until the service is dropped.
pub(super) async fn run(map: Weak<MapServer>, world: World, mut reports: watch::Receiver<u64>) {
    while reports.changed().await.is_ok()
        && let Some(map) = map.upgrade()
    {
        let lease = map.lease();
        let deadline = world.clock.now() + lease;
        // The monitor repeats a command that fails.
        if map.check_leader(deadline).await.is_ok() {
            let _ = map.record_disk_versions(deadline).await;
        }
        drop(map);
        world.clock.sleep(lease / MAX_COMMANDS_PER_LEASE).await;
    }
}

/// The servers that wait on old images, with the expiry of their last attempts.
#[derive(Default)]
pub(super) struct RolledBack(BTreeMap<ServerId, Time>);

impl RolledBack {
    /// The servers that wait on old images.
    pub(super) fn list(&mut self, View { map, now, .. }: View<'_>) -> Vec<RolledBackServer> {
        let is_held = |id: &ServerId| map.servers.get(id).is_some_and(|it| !it.up);
        self.0.retain(|id, expiry| now < *expiry && is_held(id));
        let waiting = &self.0;
        let describe = |&server: &ServerId| {
            let members = map.rows_that_depend_on(server).flat_map(|row| &row.chain);
            let mut awaited: Vec<ServerId> = members.map(|replica| replica.server).collect();
            awaited.retain(|id| !waiting.contains_key(id));
            awaited.sort_unstable();
            awaited.dedup();
            RolledBackServer { server, unavailable_groups: map.sole_copies(server) as u64, awaited }
        };
        waiting.keys().map(describe).collect()
    }
}

/// The reports of heartbeats that the map has not recorded.
fn new_disk_versions(leases: &Leases, map: &Map) -> Vec<DiskVersion> {
    let running = map.servers.iter().filter(|(_, server)| server.up);
    let new = running.filter_map(|(id, server)| {
        let version = leases.current_lease(*id, server)?.disk_version;
        let report = DiskVersion { server: *id, incarnation: server.incarnation, version };
        (version > server.disk_version).then_some(report)
    });
    new.collect()
}

impl MapServer {
    /// Records the disk versions of all servers with one command, because each command wakes the clients.
    pub(super) async fn record_disk_versions(&self, deadline: Time) -> Result<(), MapError> {
        let reports = self.decide(|it, view| new_disk_versions(&it.leases, view.map));
        if reports.is_empty() {
            return Ok(());
        }
        self.propose(&Command::RecordDiskVersions(reports), deadline).await.map(drop)
    }

    /// Fails if `call` comes from an old image that must not serve yet.
    pub(super) async fn check_not_rolled_back(
        &self,
        claim: &Claim,
        call: &Call,
        deadline: Time,
    ) -> Result<(), MapError> {
        let server = call.server();
        let is_rolled_back = || self.map.read(|map| map.is_rolled_back(server, claim));
        if !is_rolled_back() || Bug::AdmitOldImage.is_enabled() {
            return Ok(());
        }
        // A deposed leader may not know that the rollback was accepted.
        self.map.log.barrier(deadline).await?;
        let incarnation = match call {
            _ if !is_rolled_back() => return Ok(()),
            Call::Register(new) => return self.admit_old_image(new, deadline).await,
            Call::Heartbeat(heartbeat) => heartbeat.incarnation,
            Call::News(_, incarnation, _) => *incarnation,
        };
        self.map.check(server, incarnation)?;
        // The call may only be late, so this changes nothing. A process that was resumed from an image
        // of its memory stops serving, and registers again.
        Err(MapError::Expired(server))
    }

    /// Succeeds once the cluster needs nothing from the server's disk.
    async fn admit_old_image(&self, new: &Registration, deadline: Time) -> Result<(), MapError> {
        let server = new.server;
        let wait = |reason: &str| {
            Err(MapError::NotYet(format!(
                "block server {server} runs on an old image of its disk, and waits because {reason}"
            )))
        };
        self.decide(|it, view| it.processes.check_not_running(&mut it.leases, view, new))?;
        let row = self.map.read(|map| map.servers.get(&server).map(|it| (it.up, it.incarnation)));
        let Some((false, incarnation)) = row else {
            return wait("its previous lease has not expired");
        };
        let now = self.world.clock.now();
        let last = self.leader.lock().rolled_back.0.insert(server, now + ATTEMPT_LIFETIME);
        if last.is_none_or(|expiry| expiry <= now) {
            tracing::warn!(%server, "block server runs on an old image of its disk; its data is not used");
        }
        if self.map.read(|map| map.rows.iter().any(|row| row.can_lose(server, &map.servers))) {
            self.propose(&Command::Abandon { server, incarnation }, deadline).await?;
        }
        let chains = self
            .map
            .read(|map| map.rows.iter().filter(|row| row.replica(server).is_some()).count());
        if chains > 0 {
            return wait(&format!(
                "no running server has a current copy of {chains} of its groups; see `plumeria health`"
            ));
        }
        match self.map.read(|map| self.journals.risk(map, server)) {
            Some(risk) => wait(&risk),
            None => self.accept_rollback(vec![server], deadline).await,
        }
    }

    /// Handles an operator's [`Setting::AcceptRollback`]. Skips the servers that need no consent.
    pub(super) async fn consent_to_rollback(
        &self,
        servers: &[ServerId],
        deadline: Time,
    ) -> Result<(), MapError> {
        let waiting = self.decide(|it, view| it.rolled_back.list(view));
        let mut needed = Vec::new();
        for &id in servers {
            let is_held = |map: &Map| {
                map.servers.get(&id).is_some_and(|server| !server.up && server.disk_version > 0)
            };
            match waiting.iter().find(|it| it.server == id) {
                Some(found) if found.unavailable_groups > 0 => needed.push(id),
                None if self.map.read(is_held) => {
                    return Err(MapError::NotYet(format!(
                        "block server {id} is not running on an old image"
                    )));
                }
                _ => {}
            }
        }
        if needed.is_empty() {
            return Ok(());
        }
        tracing::warn!(servers = ?needed, "an operator has accepted the data of old images");
        self.accept_rollback(needed, deadline).await
    }

    async fn accept_rollback(
        &self,
        servers: Vec<ServerId>,
        deadline: Time,
    ) -> Result<(), MapError> {
        // A chain must not continue with the first of these servers before the others have registered.
        self.leader.lock().down.reset(&servers);
        let (setting, now) = (Setting::AcceptRollback(servers), self.world.clock.wall().seconds);
        self.propose(&Command::Configure { setting, now }, deadline).await.map(drop)
    }
}

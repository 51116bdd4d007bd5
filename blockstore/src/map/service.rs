//! The leader's side of the volume map: leases, space reports, fence confirmations and long polls.
//!
//! Leases exist only in the leader's memory. A new leader gives every server a full lease before it
//! expires any.

mod admission;
mod balancer;
mod changes;
mod config;
mod disks;
mod duplicates;
mod exclusions;
mod followers;
mod handover;
mod initial;
mod journals;
mod leases;
mod losses;
mod machines;
mod maintenance;
mod monitor;
mod peer_reports;
mod pending_fence;
mod polls;
mod prune;
mod publications;
mod reports;
mod requests;
mod rollbacks;
mod row_index;
mod snapshots;
mod space;
mod space_account;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{
    StreamExt,
    future::{Either, select},
};
use parking_lot::Mutex;
use replica::Host;
use world::{Time, World, watch};

use self::{leases::Lease, monitor::ActiveLease, polls::Polls, row_index::RowIndex};
use super::{
    api::MapError,
    codec,
    log::{Log, Replicated},
    machine::{Command, Map},
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{GroupBits, Incarnation, ServerId},
};

pub use config::MapConfig;

/// The volatile state of the leader of `term`.
#[derive(Default)]
struct LeaderState {
    term: u64,
    /// The random number of this leadership.
    leadership: u128,
    refusals: admission::Refusals,
    newcomers: duplicates::Newcomers,
    clones: duplicates::Clones,
    waiting: disks::Waiting,
    rolled_back: rollbacks::RolledBack,
    machines: machines::Machines,
    balancer: balancer::Balancer,
    /// This leader has proposed the creation of the map, and has yet to give it its settings.
    creates_map: bool,
    /// When this leadership began.
    since: Time,
    servers: BTreeMap<ServerId, Lease>,
    fences: BTreeMap<Fence, leases::FenceProgress>,
    /// The earliest time at which the watermark is advanced without a whole batch of fences.
    next_pruning: Time,
    down: monitor::DownServers,
    backlog: monitor::Backlog,
    repair: monitor::RepairLog,
    space: space_account::SpaceAccount,
    peer_reports: peer_reports::PeerReports,
    exclusions: exclusions::Exclusions,
    followers: followers::Followers,
    blocked_recoveries: losses::BlockedRecoveries,
    /// When each session last requested space.
    last_grant_request: BTreeMap<Fence, Time>,
}

/// How long a space grant lasts without a renewal. Sessions renew every few seconds.
const GRANT_LIFETIME: Duration = Duration::from_secs(60);

/// The version from which on commands carry the leadership, and the map has an id.
const MAP_ID_VERSION: wire::Version = wire::Version(5);

/// The version from which on the map has settings.
const SETTINGS_VERSION: wire::Version = wire::Version(6);

/// The volume map's service on one coordinator.
pub struct MapServer {
    world: World,
    log: Arc<dyn Log>,
    config: MapConfig,
    /// The failure domain of the initial servers, if the service was opened for growth.
    initial_domain: Option<String>,
    leader: Mutex<LeaderState>,
    /// Incremented when a server reports something, to wake waiting requests.
    reports_changed: watch::Sender<u64>,
    /// Incremented when a server reports a newer disk version.
    disks_advanced: watch::Sender<u64>,
    /// Locked after the map.
    index: Mutex<RowIndex>,
    polls: Polls,
    /// The source of the fence watermark, if pruning is enabled.
    pruning: Mutex<Option<prune::PruneConfig>>,
    journals: Mutex<journals::JournalSearches>,
}

impl MapServer {
    pub(crate) fn new(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Arc<Self> {
        Arc::new(Self::unshared(world, log, config))
    }

    fn unshared(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Self {
        let (world, reports_changed) = (world.clone(), watch::Sender::new(0));
        let (leader, pruning) = (Mutex::default(), Mutex::default());
        let (index, polls) = (Mutex::default(), Polls::default());
        Self {
            world,
            log,
            config,
            initial_domain: None,
            leader,
            reports_changed,
            disks_advanced: watch::Sender::new(0),
            index,
            polls,
            pruning,
            journals: Mutex::default(),
        }
    }

    /// Starts the service for the map that `host` replicates. The first leader creates the map.
    #[must_use]
    pub fn open(world: &World, host: Host<Map>, config: MapConfig) -> Arc<Self> {
        Self::with_log(world, Arc::new(Replicated(host)), config)
    }

    /// Starts the service for the map that `log` replicates.
    #[must_use]
    pub fn with_log(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Arc<Self> {
        let map = Self::new(world, log, config);
        monitor::spawn(world, &map);
        map
    }

    pub(super) fn lease(&self) -> Duration {
        self.config.lease
    }

    /// Runs one round of the leader's background work: disk versions, expiry, weights, splits,
    /// abandoned grants and fence pruning.
    pub(super) async fn run_monitor(&self) -> Result<(), MapError> {
        let deadline = self.world.clock.now() + self.config.lease;
        self.check_leader(deadline).await?;
        rollbacks::Rollbacks(self).record_disk_versions(deadline).await?;
        for command in self.due() {
            monitor::log_command(&command);
            self.propose(&command, deadline).await?;
        }
        self.balance(false, deadline).await?;
        let unsettled = self.with_map(monitor::unsettled_groups);
        self.leader.lock().repair.update(unsettled, self.world.clock.now());
        if let Some(bits) = self.with_map(|map| map.next_split(self.config.spread)) {
            tracing::info!(
                groups = bits.groups(),
                "cluster has grown; splitting every group in two"
            );
            self.split(bits, deadline).await?;
        }
        for session in self.abandoned_grants() {
            let request = SpaceRequest::default();
            self.propose(&Command::Grant { session, request, available: 0 }, deadline).await?;
        }
        self.delete_expired_publications(deadline).await?;
        self.prune_fences(deadline).await
    }

    /// Splits every group in two to reach `bits`. Does nothing if there are already that many
    /// groups.
    ///
    /// # Errors
    /// [`MapError::NotYet`] while any chain is resyncing.
    pub async fn split(&self, bits: GroupBits, deadline: Time) -> Result<(), MapError> {
        self.check_leader(deadline).await?;
        self.propose(&Command::Split(bits), deadline).await.map(drop)
    }

    /// Sessions that stopped renewing their grants, and are presumed to have ended.
    fn abandoned_grants(&self) -> Vec<Fence> {
        let now = self.world.clock.now();
        let mut leader = self.leader.lock();
        let since = leader.since;
        leader.last_grant_request.retain(|_, at| now.since(*at) < GRANT_LIFETIME);
        let is_abandoned = |session: &Fence| !leader.last_grant_request.contains_key(session);
        if now.since(since) < GRANT_LIFETIME {
            return Vec::new();
        }
        self.with_map(|map| map.grants.keys().copied().filter(is_abandoned).collect())
    }

    /// The monitor's due commands. Servers that are about to be expired get no further lease.
    fn due(&self) -> Vec<Command> {
        let now = self.world.clock.now();
        let (lease, replace) = (self.config.lease, self.config.replace);
        let mut leader = self.leader.lock();
        let active = self.active_servers();
        let active: Vec<ActiveLease> = active
            .into_iter()
            .map(|(server, incarnation)| {
                let Lease { until, contacted, .. } =
                    *leader.lease_mut(server, incarnation, now + lease);
                ActiveLease { id: (server, incarnation), until, contacted }
            })
            .collect();
        let (since, mut down) = (leader.since, std::mem::take(&mut leader.down));
        let mut due =
            self.with_map(|map| monitor::due(map, &active, &mut down, now, since, lease, replace));
        due.extend(self.with_map(|map| maintenance::end_expired(map, &self.world)));
        leader.down = down;
        for command in &due {
            if let Command::Expire(incarnations) = command {
                leader.revoke(incarnations);
            }
        }
        due
    }

    /// Drops the volatile state, as a change of leader does.
    #[cfg(test)]
    pub(super) fn reset_leader_state(&self) {
        *self.leader.lock() = LeaderState::default();
    }

    fn active_servers(&self) -> Vec<(ServerId, Incarnation)> {
        self.with_map(Map::active_servers)
    }

    /// Checks that this node is the leader, and that no block server has suspended the map.
    async fn check_leader(&self, deadline: Time) -> Result<(), MapError> {
        self.init_leader(deadline).await?;
        self.suspension().map_or(Ok(()), |reason| Err(MapError::NotYet(reason)))
    }

    /// Checks that this node is the leader, and resets the volatile state in a new term. Creates
    /// the map if there is none, and gives it an id once all coordinators know version 5.
    async fn init_leader(&self, deadline: Time) -> Result<(), MapError> {
        let term = self.log.lead()?;
        {
            let mut leader = self.leader.lock();
            if leader.term != term {
                let mut random = [0; 16];
                self.world.rng().fill(&mut random);
                let (leadership, since) = (u128::from_le_bytes(random), self.world.clock.now());
                *leader = LeaderState { term, leadership, since, ..LeaderState::default() };
            }
        }
        let (cluster, has_id) = self.with_map(|map| (map.cluster, map.history.is_some()));
        if cluster == Some(self.config.cluster) && (has_id || self.log.version() < MAP_ID_VERSION) {
            return self.enable_weights_of_new_map(deadline).await;
        }
        let command = self.initial_command(cluster.is_some())?;
        self.leader.lock().creates_map |= cluster.is_none();
        self.propose(&command, deadline).await?;
        self.enable_weights_of_new_map(deadline).await
    }

    /// The reason why `feature` cannot be used yet, if a coordinator still runs version 4.
    fn needs_upgrade(&self, feature: &str) -> Option<String> {
        (self.log.version() < MAP_ID_VERSION)
            .then(|| format!("{feature} needs all coordinators to be upgraded and running"))
    }

    /// Whether a chain waits for a server that is down, by this replica's copy of the map.
    #[must_use]
    pub fn has_blocked_chain(&self) -> bool {
        self.with_map(|map| {
            let is_down = |server| map.servers.get(&server).is_some_and(|row| !row.up);
            map.rows.iter().any(|row| row.chain.iter().any(|replica| is_down(replica.server)))
        })
    }

    fn with_map<R>(&self, read: impl FnOnce(&Map) -> R) -> R {
        let (mut read, mut result) = (Some(read), None);
        self.log.look(&mut |map| {
            if let Some(read) = read.take() {
                result = Some(read(map));
            }
        });
        result.expect("`Log::look` calls its closure once")
    }

    async fn propose(&self, command: &Command, deadline: Time) -> Result<u64, MapError> {
        let leadership =
            (self.log.version() >= MAP_ID_VERSION).then(|| self.leader.lock().leadership);
        let reply = self.log.propose(codec::encode_command(command, leadership), deadline).await?;
        self.wake_polls();
        codec::decode_outcome(&reply)?
    }

    /// Waits until `is_done` has held for each of `items`, or `limit` passes. Checks again after each
    /// change of the map and each server report, but each check stops at the first unfinished item.
    async fn wait_for_each<T: Copy>(
        &self,
        mut items: Vec<T>,
        limit: Time,
        is_done: impl Fn(&LeaderState, T) -> bool,
    ) -> Result<(), MapError> {
        let (mut changes, mut reports) = (self.log.moves(), self.reports_changed.subscribe());
        loop {
            drop(reports.borrow_and_update());
            {
                let leader = self.leader.lock();
                while items.pop_if(|item| is_done(&leader, *item)).is_some() {}
            }
            if items.is_empty() {
                return Ok(());
            }
            let reported = std::pin::pin!(reports.changed());
            match self.world.until(limit, select(changes.next(), reported)).await {
                Ok(Either::Left((None, _))) => {
                    return Err(MapError::Stopped("the coordinator is stopping".to_owned()));
                }
                Ok(_) => {}
                Err(_) => return Ok(()),
            }
        }
    }

    fn check(&self, server: ServerId, incarnation: Incarnation) -> Result<(), MapError> {
        self.with_map(|map| map.check_incarnation(server, incarnation))
    }

    /// Updates the lease record of a current incarnation, and wakes waiting requests.
    fn update_lease(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        update: impl FnOnce(&mut Lease),
    ) -> Result<(), MapError> {
        self.check(server, incarnation)?;
        {
            let mut leader = self.leader.lock();
            let lease =
                leader.lease_mut(server, incarnation, self.world.clock.now() + self.config.lease);
            // A server that is being expired must get no lease, or it could escape a fence.
            if lease.revoked {
                return Err(MapError::Expired(server));
            }
            if lease.incarnation != incarnation {
                return Err(MapError::Superseded(server));
            }
            lease.contacted = true;
            update(lease);
        }
        self.reports_changed.send_modify(|count| *count += 1);
        Ok(())
    }
}

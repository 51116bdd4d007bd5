//! The leader's side of the volume map: leases, space reports, fence confirmations and long polls.
//!
//! Leases exist only in the leader's memory. A new leader gives every server a full lease before it
//! expires any.
//!
//! Each part of `LeaderState` owns the state of one subject, and decides on a `View` of the map without
//! waiting. [`MapServer`] runs the steps that wait: it checks its leadership, asks a part, and proposes
//! the result.

mod admission;
mod balancer;
mod changes;
mod config;
mod disks;
mod duplicates;
mod exclusions;
mod followers;
mod full_joiners;
mod handover;
mod initial;
mod journals;
mod leases;
mod local_map;
mod losses;
mod machines;
mod maintenance;
mod monitor;
mod peer_reports;
mod pending_fence;
mod polls;
mod prune;
mod publications;
mod renewals;
mod repairs;
mod reports;
mod requests;
mod rollbacks;
mod room;
mod row_index;
mod slow_leader;
mod snapshots;
mod space;
mod space_account;

use std::{sync::Arc, time::Duration};

use futures_util::{
    StreamExt,
    future::{Either, select},
};
use parking_lot::Mutex;
use replica::Host;
use world::{Time, World, watch};

use self::{
    leases::Lease,
    local_map::{LocalMap, View},
};
use super::{
    api::MapError,
    codec,
    log::{Log, Replicated},
    machine::{Command, Map},
};
use crate::{
    disk::SpaceRequest,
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
    processes: duplicates::Processes,
    waiting: disks::Waiting,
    rolled_back: rollbacks::RolledBack,
    balancer: balancer::Balancer,
    /// When this leadership began.
    since: Time,
    leases: leases::Leases,
    fences: pending_fence::Fences,
    /// The earliest time at which the watermark is advanced without a whole batch of fences.
    next_pruning: Time,
    down: monitor::DownServers,
    full_joiners: full_joiners::FullJoiners,
    repair: repairs::RepairLog,
    space: space_account::SpaceAccount,
    exclusions: exclusions::Exclusions,
    followers: followers::Followers,
    blocked_recoveries: losses::BlockedRecoveries,
}

/// The volume map's service on one coordinator.
pub struct MapServer {
    world: World,
    map: LocalMap,
    config: MapConfig,
    /// The failure domain of the initial servers, if the service was opened for growth.
    initial_domain: Option<String>,
    /// Locked before the map.
    leader: Mutex<LeaderState>,
    /// Incremented when a server reports something, to wake waiting requests.
    reports_changed: watch::Sender<u64>,
    /// Incremented when a server reports a newer disk version.
    disks_advanced: watch::Sender<u64>,
    /// The source of the fence watermark, if pruning is enabled.
    pruning: Mutex<Option<prune::PruneConfig>>,
    journals: journals::JournalSearches,
}

impl MapServer {
    pub(crate) fn new(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Arc<Self> {
        Arc::new(Self::unshared(world, log, config))
    }

    fn unshared(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Self {
        Self {
            world: world.clone(),
            map: LocalMap::new(log),
            config,
            initial_domain: None,
            leader: Mutex::default(),
            reports_changed: watch::Sender::new(0),
            disks_advanced: watch::Sender::new(0),
            pruning: Mutex::default(),
            journals: journals::JournalSearches::new(world),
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
        self.step_down_if_slow().await;
        self.record_disk_versions(deadline).await?;
        self.keep_copies(deadline).await?;
        let mut due = self.decide(|it, view| {
            let mut due = monitor::due(&mut it.leases, &mut it.down, view, self.config.replace);
            due.extend(it.full_joiners.due(&it.leases, view, self.config.replace));
            due
        });
        due.extend(self.map.read(|map| maintenance::end_expired(map, &self.world)));
        for command in due {
            monitor::log_command(&command);
            self.propose(&command, deadline).await?;
        }
        self.balance(false, deadline).await?;
        let unsettled = self.map.read(repairs::unsettled_groups);
        self.leader.lock().repair.update(unsettled, self.world.clock.now());
        if let Some(bits) = self.map.read(|map| map.next_split(self.config.spread)) {
            tracing::info!(
                groups = bits.groups(),
                "cluster has grown; splitting every group in two"
            );
            self.split(bits, deadline).await?;
        }
        for session in self.decide(|it, view| it.space.abandoned_grants(view)) {
            let request = SpaceRequest::default();
            self.propose(&Command::Grant { session, request, available: 0 }, deadline).await?;
        }
        self.delete_expired_publications(deadline).await?;
        self.delete_expired_undo(deadline).await?;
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

    /// Drops the volatile state, as a change of leader does.
    #[cfg(test)]
    pub(super) fn reset_leader_state(&self) {
        *self.leader.lock() = LeaderState::default();
    }

    /// Checks that this node is the leader, and that no block server has suspended the map.
    async fn check_leader(&self, deadline: Time) -> Result<(), MapError> {
        self.init_leader(deadline).await?;
        self.suspension().map_or(Ok(()), |reason| Err(MapError::NotYet(reason)))
    }

    /// Like [`MapServer::check_leader`], but a suspension is a final error, shown to the user.
    async fn check_leader_or_refuse(&self, deadline: Time) -> Result<(), MapError> {
        self.init_leader(deadline).await?;
        self.suspension().map_or(Ok(()), |reason| Err(MapError::Refused(reason)))
    }

    fn suspension(&self) -> Option<String> {
        self.leader.lock().refusals.suspension(self.world.clock.now())
    }

    /// Checks that this node is the leader, and resets the volatile state in a new term. Creates
    /// the map if there is none, and gives an id to a map of version 4.
    async fn init_leader(&self, deadline: Time) -> Result<(), MapError> {
        let term = self.map.log.lead()?;
        {
            let mut leader = self.leader.lock();
            if leader.term != term {
                let mut random = [0; 16];
                self.world.rng().fill(&mut random);
                let (leadership, since) = (u128::from_le_bytes(random), self.world.clock.now());
                *leader = LeaderState { term, leadership, since, ..LeaderState::default() };
            }
        }
        let (cluster, has_id) = self.map.read(|map| (map.cluster, map.history.is_some()));
        if cluster != Some(self.config.cluster) || !has_id {
            self.propose(&self.initial_command(cluster.is_some()), deadline).await?;
        }
        self.weigh_new_map(deadline).await
    }

    /// Whether a chain waits for a server that is down, by this replica's copy of the map.
    #[must_use]
    pub fn has_blocked_chain(&self) -> bool {
        self.map.read(|map| {
            let is_down = |server| map.servers.get(&server).is_some_and(|row| !row.up);
            map.rows.iter().any(|row| row.chain.iter().any(|replica| is_down(replica.server)))
        })
    }

    /// Makes one decision, with the leader's state and the map locked.
    fn decide<R>(&self, decide: impl FnOnce(&mut LeaderState, View<'_>) -> R) -> R {
        let leader = &mut *self.leader.lock();
        let (now, lease, since) = (self.world.clock.now(), self.config.lease, leader.since);
        let polls = &self.map.polls;
        self.map
            .with_index(|map, index| decide(leader, View { map, index, polls, now, lease, since }))
    }

    /// As [`Self::decide`], for a block server. Fails unless its incarnation is current.
    fn decide_for<R>(
        &self,
        (server, incarnation): (ServerId, Incarnation),
        decide: impl FnOnce(&mut LeaderState, View<'_>) -> R,
    ) -> Result<R, MapError> {
        self.decide(|leader, view| {
            view.map.check_incarnation(server, incarnation).map(|()| decide(leader, view))
        })
    }

    async fn propose(&self, command: &Command, deadline: Time) -> Result<u64, MapError> {
        let entry = codec::encode_command(command, Some(self.leader.lock().leadership));
        codec::decode_command(&entry).map_err(|error| MapError::Refused(error.to_string()))?;
        let reply = self.map.log.propose(entry, deadline).await?;
        self.map.wake_polls();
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
        let (mut changes, mut reports) = (self.map.log.moves(), self.reports_changed.subscribe());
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

    /// Updates the lease record of a current incarnation, and wakes waiting requests.
    fn update_lease(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        update: impl FnOnce(&mut Lease),
    ) -> Result<(), MapError> {
        self.decide_for((server, incarnation), |leader, view| {
            let lease = leader.leases.of(view, (server, incarnation));
            // A server that is being expired must get no lease, or it could escape a fence.
            if lease.revoked {
                return Err(MapError::Expired(server));
            }
            if lease.incarnation != incarnation {
                return Err(MapError::Superseded(server));
            }
            lease.contacted = true;
            update(lease);
            Ok(())
        })??;
        self.reports_changed.send_modify(|count| *count += 1);
        Ok(())
    }
}

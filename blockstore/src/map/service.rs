//! The leader's side of the volume map: leases, space reports, fence confirmations and long polls.
//!
//! Leases exist only in the leader's memory. A new leader gives every server a full lease before it
//! expires any.

mod admission;
mod leases;
mod monitor;
mod pending_fence;
mod prune;
mod space;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{
    StreamExt,
    future::{Either, select},
};
use parking_lot::Mutex;
use replica::Host;
use tokio::sync::watch;
use world::{Time, World};

use self::{
    leases::{Lease, Leases},
    monitor::Acting,
    pending_fence::PendingFence,
};
use super::{
    api::{Change, MapError, MapService, MapView, ServerInfo},
    codec,
    log::{Log, Replicated},
    machine::{Command, Map},
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    protocol::{
        identity::{Call, Checked, Claim, MapStatus},
        link::{Heartbeat, KnownVersions, LeaseGrant, MapUpdate, Registration},
    },
};

/// The configuration of the volume map, which must be the same on all coordinators.
#[derive(Clone, Debug)]
pub struct MapConfig {
    /// The cluster's number.
    pub cluster: u128,
    /// The initial block servers.
    pub servers: BTreeSet<ServerId>,
    /// Copies of each group, limited to the number of servers.
    pub replication: u8,
    /// The initial number of groups.
    pub bits: GroupBits,
    /// The target number of replicas per server, which spreads a server's load and repair over all
    /// others. Below the target, groups are split.
    pub spread: u64,
    /// How long a block server may act without a renewal; see [`MapConfig::lease_for`].
    pub lease: Duration,
    /// How long a server may be down before its replicas are reassigned.
    pub replace: Duration,
    /// Each server's backfill rate limit in bytes per second. Zero means unlimited.
    pub rate: u64,
}

impl MapConfig {
    /// The default for `replace`: long enough that a reboot does not cause a whole disk to be
    /// copied.
    pub const REPLACE: Duration = Duration::from_secs(600);

    /// The default for `spread`.
    pub const SPREAD: u64 = 100;

    /// The block server lease that suits a session lease of `session`.
    #[must_use]
    pub fn lease_for(session: Duration) -> Duration {
        (session / 3).max(Duration::from_secs(1))
    }
}

/// How long a space grant lasts without a renewal. Sessions renew every few seconds.
const GRANT: Duration = Duration::from_secs(60);

/// The version from which on commands carry the leadership, and the map has an id.
const IDENTIFIED: wire::Version = wire::Version(5);

/// The volume map's service on one coordinator.
pub struct MapServer {
    world: World,
    log: Arc<dyn Log>,
    config: MapConfig,
    leases: Mutex<Leases>,
    /// Incremented when a server reports something, to wake waiting requests.
    said: watch::Sender<u64>,
    /// The source of the fence watermark, if pruning is enabled.
    sessions: Mutex<Option<prune::Sessions>>,
}

impl MapServer {
    pub(crate) fn new(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Arc<Self> {
        let said = watch::Sender::new(0);
        let (leases, sessions) = (Mutex::default(), Mutex::default());
        Arc::new(Self { world: world.clone(), log, config, leases, said, sessions })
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

    /// Runs one round of the leader's background work: expiry, splits, abandoned grants and fence
    /// pruning.
    pub(super) async fn look_after(&self) -> Result<(), MapError> {
        let deadline = self.world.clock.now() + self.config.lease;
        self.lead(deadline).await?;
        for command in self.due() {
            monitor::tell(&command);
            self.propose(&command, deadline).await?;
        }
        if let Some(bits) = self.look(|map| map.outgrown(self.config.spread)) {
            tracing::info!(
                groups = bits.groups(),
                "cluster has grown; splitting every group in two"
            );
            self.split(bits, deadline).await?;
        }
        for session in self.silent() {
            let ask = SpaceRequest::default();
            self.propose(&Command::Grant { session, ask, room: 0 }, deadline).await?;
        }
        self.forget_fences(deadline).await
    }

    /// Splits every group in two to reach `bits`. Does nothing if there are already that many
    /// groups.
    ///
    /// # Errors
    /// [`MapError::NotYet`] while any chain is resyncing.
    pub async fn split(&self, bits: GroupBits, deadline: Time) -> Result<(), MapError> {
        self.lead(deadline).await?;
        self.propose(&Command::Split(bits), deadline).await.map(drop)
    }

    /// Sessions that stopped renewing their grants, and are presumed to have ended.
    fn silent(&self) -> Vec<Fence> {
        let now = self.world.clock.now();
        let mut leases = self.leases.lock();
        let since = leases.since;
        leases.asked.retain(|_, asked| now.since(*asked) < GRANT);
        let silent = |session: &Fence| !leases.asked.contains_key(session);
        if now.since(since) < GRANT {
            return Vec::new();
        }
        self.look(|map| map.grants.keys().copied().filter(silent).collect())
    }

    /// The monitor's due commands. Servers that are about to be expired get no further lease.
    fn due(&self) -> Vec<Command> {
        let now = self.world.clock.now();
        let (lease, replace) = (self.config.lease, self.config.replace);
        let mut leases = self.leases.lock();
        let acting = self.acting();
        let acting: Vec<Acting> = acting
            .into_iter()
            .map(|(server, incarnation)| {
                let Lease { until, heard, .. } = *leases.of(server, incarnation, now + lease);
                Acting { start: (server, incarnation), until, heard }
            })
            .collect();
        let (since, mut down) = (leases.since, std::mem::take(&mut leases.down));
        let due =
            self.look(|map| monitor::due(map, &acting, &mut down, (now, since), (lease, replace)));
        leases.down = down;
        for command in &due {
            if let Command::Expire(starts) = command {
                leases.cut(starts);
            }
        }
        due
    }

    /// Drops the volatile state, as a change of leader does.
    #[cfg(test)]
    pub(super) fn forget_leases(&self) {
        *self.leases.lock() = Leases::default();
    }

    fn acting(&self) -> Vec<(ServerId, Incarnation)> {
        self.look(Map::active_servers)
    }

    /// Checks that this node is the leader, and that no block server has suspended the map.
    async fn lead(&self, deadline: Time) -> Result<(), MapError> {
        self.take_lead(deadline).await?;
        self.suspension().map_or(Ok(()), |reason| Err(MapError::NotYet(reason)))
    }

    /// Checks that this node is the leader, and resets the volatile state in a new term. Creates
    /// the map if there is none, and gives it an id once all coordinators know version 5.
    async fn take_lead(&self, deadline: Time) -> Result<(), MapError> {
        let term = self.log.lead()?;
        {
            let mut leases = self.leases.lock();
            if leases.term != term {
                let mut random = [0; 16];
                self.world.dice.fill(&mut random);
                let (leadership, since) = (u128::from_le_bytes(random), self.world.clock.now());
                *leases = Leases { term, leadership, since, ..Leases::default() };
            }
        }
        let (cluster, has_id) = self.look(|map| (map.cluster, map.history.is_some()));
        if cluster == Some(self.config.cluster) && (has_id || self.log.version() < IDENTIFIED) {
            return Ok(());
        }
        let format = Command::Format {
            cluster: self.config.cluster,
            servers: self.config.servers.clone(),
            replication: self.config.replication,
            bits: self.config.bits,
        };
        self.propose(&format, deadline).await.map(drop)
    }

    fn look<R>(&self, look: impl FnOnce(&Map) -> R) -> R {
        let (mut look, mut result) = (Some(look), None);
        self.log.look(&mut |map| {
            if let Some(look) = look.take() {
                result = Some(look(map));
            }
        });
        result.expect("`Log::look` calls its closure once")
    }

    async fn propose(&self, command: &Command, deadline: Time) -> Result<u64, MapError> {
        let leadership = (self.log.version() >= IDENTIFIED).then(|| self.leases.lock().leadership);
        let reply = self.log.propose(codec::encode_command(command, leadership), deadline).await?;
        codec::decode_outcome(&reply)?
    }

    /// Waits until `ready` returns a value or `limit` passes. Polls again after each change of the
    /// map and each server report.
    async fn wait<R>(
        &self,
        limit: Time,
        ready: impl Fn() -> Result<Option<R>, MapError>,
    ) -> Result<Option<R>, MapError> {
        let (mut moves, mut said) = (self.log.moves(), self.said.subscribe());
        loop {
            said.borrow_and_update();
            if let Some(result) = ready()? {
                return Ok(Some(result));
            }
            let moved = async {
                let said = said.changed();
                futures_util::pin_mut!(said);
                match select(moves.next(), said).await {
                    Either::Left((moved, _)) => moved.is_some(),
                    Either::Right((moved, _)) => moved.is_ok(),
                }
            };
            match self.world.until(limit, moved).await {
                Ok(true) => {}
                Ok(false) => {
                    return Err(MapError::Stopped("the coordinator is stopping".to_owned()));
                }
                Err(_) => return ready(),
            }
        }
    }

    /// Waits until all active servers have reported their space to this leader, at most for its
    /// first lease. The map has only the space at registration.
    async fn hear_space(&self, deadline: Time) -> Result<(), MapError> {
        let limit = self.leases.lock().since + self.config.lease;
        let told = || {
            let acting = self.acting();
            let leases = self.leases.lock();
            let told = |(server, incarnation): &(ServerId, Incarnation)| {
                let lease = leases.servers.get(server);
                lease
                    .is_some_and(|lease| lease.incarnation == *incarnation && lease.space.is_some())
            };
            Ok(acting.iter().all(told).then_some(()))
        };
        self.wait(limit.min(deadline), told).await.map(drop)
    }

    fn check(&self, server: ServerId, incarnation: Incarnation) -> Result<(), MapError> {
        self.look(|map| map.current(server, incarnation))
    }

    /// Updates the lease record of a current incarnation, and wakes waiting requests.
    fn note(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        note: impl FnOnce(&mut Lease),
    ) -> Result<(), MapError> {
        self.check(server, incarnation)?;
        {
            let mut leases = self.leases.lock();
            let lease = leases.of(server, incarnation, self.world.clock.now() + self.config.lease);
            // A server that is being expired must get no lease, or it could escape a fence.
            if lease.cut {
                return Err(MapError::Expired(server));
            }
            if lease.incarnation != incarnation {
                return Err(MapError::Superseded(server));
            }
            lease.heard = true;
            note(lease);
        }
        self.said.send_modify(|said| *said += 1);
        Ok(())
    }

    /// The heartbeat's resynced chains and dropped groups that the map has not recorded yet.
    fn unknown_equals(&self, beat: &Heartbeat) -> Vec<(Group, ChainVersion)> {
        let news = |map: &Map, group: Group, version: ChainVersion| {
            let row = map.rows.get(group.0 as usize).filter(|row| row.version == version);
            row.is_some_and(|row| !row.equal || row.former.contains(&beat.server))
        };
        self.look(|map| beat.equal.iter().copied().filter(|(g, v)| news(map, *g, *v)).collect())
    }

    /// The ready joiners that the map has not recorded yet.
    fn unknown_ready(
        &self,
        ready: &[(Group, ChainVersion, ServerId)],
    ) -> Vec<(Group, ChainVersion, ServerId)> {
        let news = |map: &Map, (group, version, joiner): (Group, ChainVersion, ServerId)| {
            map.rows.get(group.0 as usize).is_some_and(|row| {
                row.version == version && row.equal && row.spare.contains(&joiner)
            })
        };
        self.look(|map| ready.iter().copied().filter(|row| news(map, *row)).collect())
    }
}

#[async_trait]
impl MapService for MapServer {
    async fn register(
        &self,
        registration: Registration,
        deadline: Time,
    ) -> Result<Incarnation, MapError> {
        self.lead(deadline).await?;
        let (server, space) = (registration.server, registration.space);
        let number = self.propose(&Command::Register(registration), deadline).await?;
        let incarnation = Incarnation(number);
        self.note(server, incarnation, |lease| lease.space = Some(space))?;
        Ok(incarnation)
    }

    async fn heartbeat(&self, beat: Heartbeat, deadline: Time) -> Result<LeaseGrant, MapError> {
        let received = self.world.clock.now();
        self.lead(deadline).await?;
        self.log.barrier(deadline).await?;
        self.check(beat.server, beat.incarnation)?;
        let groups = self.unknown_equals(&beat);
        if !groups.is_empty() {
            let (server, incarnation) = (beat.server, beat.incarnation);
            self.propose(&Command::Equal { server, incarnation, groups }, deadline).await?;
        }
        let groups = self.unknown_ready(&beat.ready);
        if !groups.is_empty() {
            let (server, incarnation) = (beat.server, beat.incarnation);
            self.propose(&Command::Ready { server, incarnation, groups }, deadline).await?;
        }
        let now = self.world.clock.now();
        let until = now + self.config.lease;
        self.leases.lock().owed.note(beat.server, beat.owed, now);
        self.note(beat.server, beat.incarnation, |lease| {
            lease.until = until;
            lease.known = beat.known;
            lease.confirmed = lease.confirmed.max(beat.confirmed);
            (lease.space, lease.report.received) = (Some(beat.space), received);
            lease.dirty = beat.dirty_bytes;
        })?;
        // Read the map after renewing the lease, so that the lease comes with every earlier fence.
        let news = self.look(|map| map.news(beat.server, beat.known));
        Ok(LeaseGrant { lease: self.config.lease, news, rate: self.config.rate })
    }

    async fn news(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        known: KnownVersions,
        deadline: Time,
    ) -> Result<Option<MapUpdate>, MapError> {
        self.lead(deadline).await?;
        self.note(server, incarnation, |lease| {
            (lease.known, lease.report.polls_until) = (known, deadline);
        })?;
        self.wait(deadline, || {
            self.log.lead()?;
            self.check(server, incarnation)?;
            let (now, news) = self.look(|map| (map.known(), map.news(server, known)));
            if now.map > known.map || now.fences > known.fences {
                return Ok(Some(Some(news)));
            }
            Ok(self.leases.lock().take_report_request(server).then_some(None))
        })
        .await
        .map(Option::flatten)
    }

    async fn confirm(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.lead(deadline).await?;
        self.note(server, incarnation, |lease| lease.confirmed = lease.confirmed.max(fences))
    }

    async fn chart(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        self.lead_or_refuse(deadline).await?;
        self.wait(deadline, || {
            self.log.lead()?;
            Ok(self.look(|map| (map.version > newer_than).then(|| map.view())))
        })
        .await
    }

    async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.lead(deadline).await?;
        let number = self.propose(&Command::Fence(session), deadline).await?;
        let now = self.world.clock.now();
        let since = *self.leases.lock().fences.entry(number).or_insert(now);
        let mut fence = PendingFence { number, map: 0, since };
        tracing::info!(session = session.0, number, "fencing a session at the block servers");
        loop {
            self.lead(deadline).await?;
            let Some((over, next)) = self.pending(&fence, true) else {
                if fence.map > 0 {
                    break;
                }
                // A server that expired or restarted may have left the session's write on only part
                // of a chain. All servers must learn of the new chain versions, so that none serves
                // before the resync.
                fence.map = self.look(|map| map.version);
                continue;
            };
            if !over.is_empty() {
                let expire = Command::Expire(over);
                monitor::tell(&expire);
                self.propose(&expire, deadline).await?;
            }
            let look = || Ok(self.pending(&fence, false).is_none_or(|(over, _)| !over.is_empty()));
            let ready = || look().map(|ready: bool| ready.then_some(()));
            self.wait(next.min(deadline), ready).await?;
            if self.world.clock.now() >= deadline {
                return Err(MapError::Deadline);
            }
        }
        // The confirmations count only if this node is still the leader.
        self.log.barrier(deadline).await?;
        self.leases.lock().fences.remove(&number);
        Ok(())
    }

    async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.lead_or_refuse(deadline).await?;
        tracing::info!(?change, "applying an operator's change to the block servers");
        let removed = if let Change::Remove(server) = change { Some(server) } else { None };
        self.propose(&Command::Change(change), deadline).await?;
        if let Some(server) = removed {
            // If the server is added again, its incarnations restart from 1.
            self.leases.lock().servers.remove(&server);
        }
        Ok(())
    }

    async fn reserve(
        &self,
        session: Fence,
        ask: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        self.reserve_space(session, ask, deadline).await
    }

    async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        self.take_lead(deadline).await?;
        let now = self.world.clock.now();
        let leases = self.leases.lock();
        Ok(self
            .look(|map| map.servers.keys().filter_map(|id| leases.info(map, *id, now)).collect()))
    }

    async fn checked(&self, claim: Claim, call: Call, deadline: Time) -> Result<Checked, MapError> {
        self.admit(&claim, call, deadline).await
    }

    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        self.report(deadline).await
    }

    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        self.lead_or_refuse(deadline).await?;
        if self.look(|map| map.history.is_none() || map.is_formatted()) {
            return Ok(());
        }
        self.propose(&Command::MarkFormatted, deadline).await.map(drop)
    }
}

//! The leader's side of the volume map: leases of block servers, what they say about their space,
//! confirmations of fences, and the waiting for all of it. Leases live in this coordinator's
//! memory; a new leader grants every server one full lease before it counts any as over.

mod admission;
mod leases;
mod monitor;
mod pending_fence;
mod prune;
mod space;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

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
    monitor::{Acting, Down, Owed},
    pending_fence::PendingFence,
};
use super::{
    api::{Change, MapError, MapService, MapView, ServerInfo},
    codec,
    log::{Log, Replicated},
    machine::{Command, Map},
};
use crate::{
    disk::{Fence, Space, SpaceRequest},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    protocol::{
        identity::{Call, Checked, Claim, MapStatus},
        link::{Heartbeat, KnownVersions, LeaseGrant, MapUpdate, Registration},
    },
};

/// What the coordinators are told about the volume map. All of them are told the same.
#[derive(Clone, Debug)]
pub struct MapConfig {
    /// The cluster's number.
    pub cluster: u128,
    /// Its block servers.
    pub servers: BTreeSet<ServerId>,
    /// Copies of each group; no more than servers.
    pub replication: u8,
    /// How many groups; counts only when the map is made.
    pub bits: GroupBits,
    /// Replicas that each server should have, so that its load and its repair are spread over all others: while there
    /// are fewer, groups are split.
    pub spread: u64,
    /// How long a block server may act without a renewal: see [`MapConfig::lease_for`].
    pub lease: Duration,
    /// How long a server may be down before others take its replicas.
    pub replace: Duration,
    /// Bytes a second that each server may send to repair others; zero: no limit.
    pub rate: u64,
}

impl MapConfig {
    /// How long a server may be down before others take its replicas, unless told otherwise: a
    /// restart of its machine is no reason to copy a disk.
    pub const REPLACE: Duration = Duration::from_secs(600);

    /// The usual spread.
    pub const SPREAD: u64 = 100;

    /// The lease of block servers where sessions have leases of `session`.
    #[must_use]
    pub fn lease_for(session: Duration) -> Duration {
        (session / 3).max(Duration::from_secs(1))
    }
}

/// How long a grant of space lasts. Whoever has one asks every few seconds.
const GRANT: Duration = Duration::from_secs(60);

/// The version from which on commands carry the leadership, and the map has an id.
const IDENTIFIED: wire::Version = wire::Version(5);

/// The volume map's service on one coordinator.
pub struct MapServer {
    world: World,
    log: Arc<dyn Log>,
    config: MapConfig,
    leases: Mutex<Leases>,
    /// Moves when a server has said something that a fence may wait for.
    said: watch::Sender<u64>,
    /// Who knows which sessions are over for good.
    sessions: Mutex<Option<prune::Sessions>>,
}

/// What this coordinator knows as the leader of `term`.
#[derive(Default)]
struct Leases {
    term: u64,
    /// The random number of this leadership.
    leadership: u128,
    refusals: admission::Refusals,
    since: Time,
    servers: BTreeMap<ServerId, Lease>,
    /// Fences that somebody waits for, by number, and when this leader first heard of them: who
    /// asks again does not wait for a silent server anew.
    fences: BTreeMap<u64, Time>,
    down: Down,
    owed: Owed,
    /// What sessions said that they wrote, and until when the servers may not have told that it is taken.
    settling: Vec<(Time, u64)>,
    /// When sessions asked for space last.
    asked: BTreeMap<Fence, Time>,
}

/// A server, as it last spoke to this leader.
#[derive(Clone, Copy, Default)]
struct Lease {
    incarnation: Incarnation,
    until: Time,
    known: KnownVersions,
    confirmed: u64,
    /// Not known until a heartbeat tells it: other words of a server say nothing of space.
    space: Option<Space>,
    report: space::Report,
    dirty: u64,
    /// It has spoken to this leader.
    heard: bool,
    /// This start gets no lease any more: it is being cut off.
    cut: bool,
}

impl MapServer {
    pub(crate) fn new(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Arc<Self> {
        let said = watch::Sender::new(0);
        let (leases, sessions) = (Mutex::default(), Mutex::default());
        Arc::new(Self { world: world.clone(), log, config, leases, said, sessions })
    }

    /// The service of the map that `host` replicates. As the first leader it makes the map.
    #[must_use]
    pub fn open(world: &World, host: Host<Map>, config: MapConfig) -> Arc<Self> {
        Self::with_log(world, Arc::new(Replicated(host)), config)
    }

    /// The service of the map that `log` replicates.
    #[must_use]
    pub fn with_log(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Arc<Self> {
        let map = Self::new(world, log, config);
        monitor::spawn(world, &map);
        map
    }

    pub(super) fn lease(&self) -> Duration {
        self.config.lease
    }

    /// As the leader, does what is due about servers that do not speak.
    pub(super) async fn look_after(&self) -> Result<(), MapError> {
        let deadline = self.world.clock.now() + self.config.lease;
        self.lead(deadline).await?;
        for command in self.due() {
            monitor::tell(&command);
            self.propose(&command, deadline).await?;
        }
        if let Some(bits) = self.look(|map| map.outgrown(self.config.spread)) {
            tracing::info!(groups = bits.groups(), "the cluster has grown: every group is split");
            self.split(bits, deadline).await?;
        }
        for session in self.silent() {
            let ask = SpaceRequest::default();
            self.propose(&Command::Grant { session, ask, room: 0 }, deadline).await?;
        }
        self.forget_fences(deadline).await
    }

    /// Splits every group in two, which makes so many, if there are not more already.
    ///
    /// # Errors
    /// [`MapError::NotYet`] while members of chains are made equal.
    pub async fn split(&self, bits: GroupBits, deadline: Time) -> Result<(), MapError> {
        self.lead(deadline).await?;
        self.propose(&Command::Split(bits), deadline).await.map(drop)
    }

    /// Sessions that have a grant and stopped asking for it: they ended, and could not say so.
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

    /// What is due; those that are to be cut off get no lease any more.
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

    /// What this coordinator knew of leases is gone, as when it becomes the leader anew.
    #[cfg(test)]
    pub(super) fn forget_leases(&self) {
        *self.leases.lock() = Leases::default();
    }

    fn acting(&self) -> Vec<(ServerId, Incarnation)> {
        self.look(Map::active_servers)
    }

    /// Checks that this is the leader, and that no block server has suspended the map.
    async fn lead(&self, deadline: Time) -> Result<(), MapError> {
        self.take_lead(deadline).await?;
        self.suspension().map_or(Ok(()), |reason| Err(MapError::NotYet(reason)))
    }

    /// Checks that this is the leader; notes when it became so. Makes the map if there is none,
    /// and gives the map an id once all coordinators know version 5.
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
        result.expect("a log shows its machine once")
    }

    async fn propose(&self, command: &Command, deadline: Time) -> Result<u64, MapError> {
        let leadership = (self.log.version() >= IDENTIFIED).then(|| self.leases.lock().leadership);
        let reply = self.log.propose(codec::encode_command(command, leadership), deadline).await?;
        codec::decode_outcome(&reply)?
    }

    /// Waits until `ready` gives something, looking again whenever the machine or a server's word
    /// moved, until `limit`.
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
                Ok(false) => return Err(MapError::Stopped("the coordinator stops".to_owned())),
                Err(_) => return ready(),
            }
        }
    }

    /// Waits until all servers that may act have told this leader their space, for one lease at most: what the
    /// machine knows is of their start.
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

    /// Changes what is remembered of a start that is not over, and wakes those who wait for it.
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
            // A server that is being cut off gets no lease, or the fence would not hold it.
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

    /// The reported chains that the machine does not know to be equal yet, or that it still tells the server of.
    fn unknown_equals(&self, beat: &Heartbeat) -> Vec<(Group, ChainVersion)> {
        let news = |map: &Map, group: Group, version: ChainVersion| {
            let row = map.rows.get(group.0 as usize).filter(|row| row.version == version);
            row.is_some_and(|row| !row.equal || row.former.contains(&beat.server))
        };
        self.look(|map| beat.equal.iter().copied().filter(|(g, v)| news(map, *g, *v)).collect())
    }

    /// The joiners that the machine does not know to be ready yet.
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

impl Leases {
    /// What is known of a server, if `incarnation` is its latest start. One that has not spoken to
    /// this leader yet may have a lease of the last leader, or have started a moment ago, however
    /// long a fence has been waiting: it is given until `until` to speak.
    fn of(&mut self, server: ServerId, incarnation: Incarnation, until: Time) -> &mut Lease {
        let row = self.servers.entry(server).or_default();
        if row.incarnation < incarnation {
            *row = Lease { incarnation, until, ..Lease::default() };
        }
        row
    }

    /// These starts get no lease any more.
    fn cut(&mut self, starts: &[(ServerId, Incarnation)]) {
        for (server, incarnation) in starts {
            self.of(*server, *incarnation, Time::ZERO).cut = true;
            self.owed.forget(*server);
        }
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
        // Looked at after the lease was noted: whoever gets a lease gets every fence before it.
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
                // Whoever was cut off or started anew before this may have left a write of the session on a part of its
                // chain: the others may not serve before they are equal, so all must know of the new chain.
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
        // Only a leader's word counts that was still one when all had confirmed.
        self.log.barrier(deadline).await?;
        self.leases.lock().fences.remove(&number);
        Ok(())
    }

    async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.lead_or_refuse(deadline).await?;
        tracing::info!(?change, "an operator changes the block servers");
        let removed = if let Change::Remove(server) = change { Some(server) } else { None };
        self.propose(&Command::Change(change), deadline).await?;
        if let Some(server) = removed {
            // Should it be let in again, its starts are counted anew.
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

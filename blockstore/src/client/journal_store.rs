//! Chooses, creates, seals and deletes the replicas of quorum journals.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::join_all;
use parking_lot::Mutex;
use world::Address;

use super::{
    ClientCore, map_error,
    quorum_journal::{Replica, Writer},
};
use crate::{
    bug::Bug,
    disk::Fence,
    error::Error,
    ids::{ServerId, combine},
    map::{LossRequest, ServerInfo, ServerState},
    protocol::{
        bulk::PRIORITY_HOP,
        journal::{JournalId, JournalOp},
        link::ReplicaState,
        message::Refusal,
        request::Reply,
    },
    quorum::{Batch, JournalStore, Quorum, QuorumJournal, ReplicaSet},
    timing::MAX_SEAL_TIME,
};

/// [`Quorum::FourOfSix`] uses this many failure domains, and this many servers in each.
const ZONES: usize = 3;
const SERVERS_PER_ZONE: usize = 2;
/// How often, and at which interval, the deletion of a replica is attempted.
const REMOVE_ATTEMPTS: u32 = 30;
const REMOVE_INTERVAL: Duration = Duration::from_secs(2);

/// The [`JournalStore`] of a cluster.
pub(super) struct ClusterJournals {
    core: Arc<ClientCore>,
    /// The addresses of the servers that were chosen or sealed.
    addresses: Mutex<BTreeMap<ServerId, Address>>,
    /// The last choice of six servers, and the version of the map that it is based on.
    six: Mutex<Option<(u64, Vec<u64>)>>,
}

impl ClusterJournals {
    pub(super) fn new(core: Arc<ClientCore>) -> Self {
        Self { core, addresses: Mutex::default(), six: Mutex::default() }
    }

    /// The replicas of `set` whose addresses are known.
    fn replicas(&self, set: &ReplicaSet) -> Vec<Arc<Replica>> {
        let (core, addresses) = (&self.core, self.addresses.lock());
        let id =
            JournalId { volume: core.config.volume, session: Fence(set.session), epoch: set.epoch };
        let replica = |server: ServerId| {
            let service = core.dial.dial_hop(server, addresses.get(&server)?, PRIORITY_HOP);
            Some(Replica::new(&core.world, id, server, service))
        };
        set.servers.iter().copied().map(ServerId).filter_map(replica).collect()
    }

    /// Lists all servers, and remembers the addresses of those that `select` returns.
    async fn select_servers(
        &self,
        select: impl FnOnce(Vec<ServerInfo>) -> Vec<ServerInfo>,
    ) -> Result<Vec<ServerInfo>, Error> {
        let selected =
            select(self.core.map.servers(self.core.deadline()).await.map_err(map_error)?);
        let known = selected.iter().filter_map(|info| Some((info.server, info.address.clone()?)));
        self.addresses.lock().extend(known);
        Ok(selected)
    }

    /// The servers for [`Quorum::FourOfSix`]; empty if there are not enough.
    async fn choose_six(&self, offset: u64) -> Result<Vec<u64>, Error> {
        let version = self.core.map_cache.newest().version;
        let last = self.six.lock().clone();
        if let Some((_, servers)) = last.as_ref().filter(|(based_on, _)| *based_on == version) {
            return Ok(servers.clone());
        }
        let chosen = self.select_servers(|all| spread_over_zones(all, offset)).await?;
        let servers: Vec<u64> = chosen.iter().map(|info| info.server.0).collect();
        if servers.is_empty() && last.is_none_or(|(_, last)| !last.is_empty()) {
            tracing::warn!(
                "a journal quorum of 4of6 needs two running block servers in each of three failure domains; \
                 using a majority of the journal's chain until then"
            );
        }
        *self.six.lock() = Some((version, servers.clone()));
        Ok(servers)
    }

    /// The members of the chain at `offset`.
    fn chain_members(&self, offset: u64) -> Vec<u64> {
        let chain = self.core.chain(&self.core.group_at(offset));
        let members = chain.into_iter().flat_map(|chain| chain.members);
        let mut addresses = self.addresses.lock();
        let mut servers = Vec::new();
        for member in members.filter(|member| member.standing != ReplicaState::Leaving) {
            servers.push(member.server.0);
            addresses.insert(member.server, member.address);
        }
        servers
    }

    /// Seals and reads the replicas of `set` that are on running servers and not in `found` yet.
    /// Returns whether all of those servers have answered.
    async fn read_replicas(&self, set: &ReplicaSet, found: &mut Found) -> Result<bool, Error> {
        let unread = found.missing(set);
        // A server that the map does not list was removed.
        let select = |mut all: Vec<ServerInfo>| {
            all.retain(|info| info.state != ServerState::Down && unread.contains(&info.server));
            all
        };
        let servers = self.select_servers(select).await?.iter().map(|info| info.server.0).collect();
        let mut replicas = self.replicas(&ReplicaSet { servers, ..set.clone() });
        if Bug::RecoverFromOneReplica.is_enabled() {
            replicas.truncate(1);
        }
        let mut have_all_answered = true;
        for (replica, sealed) in
            replicas.iter().zip(join_all(replicas.iter().map(seal_replica)).await)
        {
            match sealed {
                Sealed::Intact(batches) => {
                    found.intact.push(replica.server);
                    found.batches.extend(batches.into_iter().map(|batch| (batch.at, batch)));
                }
                Sealed::Lost => {}
                Sealed::Unanswered => have_all_answered = false,
            }
        }
        Ok(have_all_answered)
    }

    /// Reports that `set` has no read quorum without `servers`. Returns whether an operator has
    /// accepted the loss.
    async fn report_loss(&self, set: &ReplicaSet, servers: Vec<ServerId>) -> bool {
        let core = &self.core;
        let report = LossRequest::Report {
            session: Fence(set.session),
            volume: core.config.volume,
            servers,
            recoverer: core.config.session,
        };
        Bug::LoseWithoutConsent.is_enabled()
            || core.map.journal_loss(report, core.deadline()).await == Ok(true)
    }
}

/// Two running servers from each of three failure domains, by rendezvous hashing of `seed`; empty if
/// there are not enough.
fn spread_over_zones(mut servers: Vec<ServerInfo>, seed: u64) -> Vec<ServerInfo> {
    servers.retain(|info| {
        matches!(info.state, ServerState::Up | ServerState::Equalizing) && !info.domain.is_empty()
    });
    servers.sort_by_key(|info| combine(seed, info.server.0));
    let (mut zones, mut chosen) = (BTreeMap::<String, Vec<ServerInfo>>::new(), Vec::new());
    for info in servers {
        let zone = zones.entry(info.domain.clone()).or_default();
        zone.push(info);
        if zone.len() == SERVERS_PER_ZONE {
            chosen.extend_from_slice(zone);
        }
        if chosen.len() == ZONES * SERVERS_PER_ZONE {
            return chosen;
        }
    }
    Vec::new()
}

/// What a recovery has found so far.
#[derive(Default)]
struct Found {
    /// The servers whose replicas were read.
    intact: Vec<ServerId>,
    /// By position.
    batches: BTreeMap<u64, Batch>,
}

impl Found {
    /// The servers of `set` whose replicas were not read.
    fn missing(&self, set: &ReplicaSet) -> Vec<ServerId> {
        set.servers.iter().copied().map(ServerId).filter(|id| !self.intact.contains(id)).collect()
    }
}

fn join(servers: &[ServerId]) -> String {
    servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// What a recovery found at one replica.
enum Sealed {
    Intact(Vec<Batch>),
    Lost,
    Unanswered,
}

async fn seal_replica(replica: &Arc<Replica>) -> Sealed {
    let mut all: Vec<Batch> = Vec::new();
    loop {
        let from = all.last().map_or(0, Batch::end);
        match replica.call(JournalOp::Seal { from }).await {
            Ok(Reply::Batches { batches, more, .. }) => {
                let has_advanced = batches.last().is_some_and(|last| last.end() > from);
                all.extend(batches);
                if !(more && has_advanced) {
                    return Sealed::Intact(all);
                }
            }
            Ok(Reply::UnknownJournal) => return Sealed::Lost,
            Ok(_) | Err(_) => return Sealed::Unanswered,
        }
    }
}

#[async_trait]
impl JournalStore for ClusterJournals {
    async fn choose_servers(&self, offset: u64, quorum: Quorum) -> Result<Vec<u64>, Error> {
        let mut servers = match quorum {
            Quorum::FourOfSix => self.choose_six(offset).await?,
            Quorum::Majority => Vec::new(),
        };
        if servers.is_empty() {
            servers = self.chain_members(offset);
        }
        if servers.len() > ZONES * SERVERS_PER_ZONE {
            servers.clear();
        }
        servers.sort_unstable();
        Ok(servers)
    }

    async fn open(&self, set: ReplicaSet, copied: u64) -> Result<Arc<dyn QuorumJournal>, Error> {
        let writer = Writer { replicas: self.replicas(&set), write_quorum: set.write_quorum() };
        let servers = set.servers.iter().copied().map(ServerId).collect();
        // All replicas must exist, so that a server which lacks one is known to have lost it.
        writer.execute(JournalOp::Open { servers, copied }, set.servers.len()).await?;
        Ok(Arc::new(writer))
    }

    async fn seal(&self, set: &ReplicaSet) -> Result<Vec<Batch>, Error> {
        let core = &self.core;
        let needed = if Bug::RecoverFromOneReplica.is_enabled() { 1 } else { set.read_quorum() };
        let deadline = core.deadline().min(core.world.clock.now() + MAX_SEAL_TIME);
        let mut found = Found::default();
        for round in 0.. {
            let have_all_answered = self.read_replicas(set, &mut found).await?;
            if found.intact.len() >= needed {
                break;
            }
            let servers = found.missing(set);
            if have_all_answered && self.report_loss(set, servers.clone()).await {
                tracing::error!(
                    session = set.session,
                    servers = join(&servers),
                    "recovering without a read quorum, as an operator has allowed; the session's \
                     last commits may be missing"
                );
                break;
            }
            if core.world.clock.now() >= deadline {
                let server = join(&servers);
                tracing::warn!(
                    session = set.session,
                    servers = server,
                    "recovery needs another replica of the journal; start one of these block \
                     servers on its own disk, or see `plumeria health`"
                );
                return Err(Error::Stalled { server });
            }
            core.backoff(round).await;
        }
        Ok(found.batches.into_values().collect())
    }

    async fn has_replica(&self, set: &ReplicaSet) -> Result<bool, Error> {
        let (deadline, mut found) = (self.core.deadline(), Found::default());
        for round in 0.. {
            if self.read_replicas(set, &mut found).await? || !found.intact.is_empty() {
                break;
            }
            if self.core.world.clock.now() >= deadline {
                return Err(Error::Stalled { server: join(&found.missing(set)) });
            }
            self.core.backoff(round).await;
        }
        Ok(!found.intact.is_empty())
    }

    fn remove(&self, set: &ReplicaSet) {
        for replica in self.replicas(set) {
            let world = self.core.world.clone();
            self.core.world.spawn("remove a journal replica", async move {
                for _ in 0..REMOVE_ATTEMPTS {
                    let result = replica.call(JournalOp::Remove).await;
                    if matches!(result, Ok(_) | Err(Refusal::Invalid(_))) {
                        return;
                    }
                    world.clock.sleep(REMOVE_INTERVAL).await;
                }
            });
        }
    }
}

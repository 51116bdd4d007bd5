//! Three fake block servers that share one memory disk, behind a real but unreplicated volume map.
//! They follow the protocol, record requests and inject faults.

use crate::lossy_map::LossyMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use crate::calls::{call, renew};
use async_trait::async_trait;
use blockstore::protocol::link::Call;
use blockstore::protocol::{
    mutation::Mutation,
    request::{MemberRequest, Read},
};
use blockstore::{
    BLOCK, CHUNK, Error, Fence, Offset, PAGE, Space, VirtualDisk,
    client::{Client, ClientConfig},
    ids::{ChainVersion, Group, GroupBits, Sequence, ServerId},
    map::{self, MapClient, MapConfig, MapServer, MapService},
    protocol::{
        link::{Heartbeat, Registration, RestartState},
        message::{Change, Freshness, Refusal, Ticket, page_sums},
        request::{Reply, Request},
        service::{Dial, Service, Unanswered},
    },
    testing::{MemoryDisk, MemorySession},
};
use bytes::Bytes;
use parking_lot::Mutex;
use world::{Address, Time, World, testing::test_world};

pub(crate) const BITS: GroupBits = GroupBits(3);

/// The faults to inject. Counters are decremented on each use.
#[derive(Default, Clone, Debug)]
pub(crate) struct Faults {
    /// Mutations that are applied but not answered.
    pub(crate) lost_replies: u32,
    /// Requests that are dropped.
    pub(crate) lost_requests: u32,
    /// Requests that are refused as not ready.
    pub(crate) not_ready: u32,
    /// Servers that never answer.
    pub(crate) silent: BTreeSet<ServerId>,
    /// Servers that accept reads and flushes and never complete them.
    pub(crate) frozen: BTreeSet<ServerId>,
    /// Servers whose reads are damaged.
    pub(crate) damaged: BTreeSet<ServerId>,
    /// Mutations are refused for lack of space.
    pub(crate) full: bool,
}

/// The requests that the servers have received.
#[derive(Default, Clone, Debug)]
pub(crate) struct Log {
    /// Applied mutations: group, sequence, offset, length.
    pub(crate) done: Vec<(Group, Sequence, u64, u64)>,
    /// Retries that were recognized.
    pub(crate) repeated: u32,
    /// Flush requests, by server.
    pub(crate) flushes: Vec<(ServerId, usize)>,
    /// Reads, by server.
    pub(crate) reads: BTreeMap<ServerId, u32>,
    /// Requests to silent servers.
    pub(crate) dropped: u32,
}

struct Servers {
    disk: MemoryDisk,
    /// One session for each group, so that a flush of a group covers that group.
    sessions: BTreeMap<Group, Arc<MemorySession>>,
    chains: BTreeMap<Group, (ChainVersion, Vec<ServerId>)>,
    seen: BTreeMap<(Group, u64, u64), (Sequence, BTreeSet<Sequence>)>,
    fenced: BTreeSet<Fence>,
    faults: Faults,
    log: Log,
}

/// The whole fake cluster.
pub(crate) struct Fake {
    pub(crate) world: World,
    pub(crate) map: Arc<MapServer>,
    servers: Arc<Mutex<Servers>>,
    starts: Mutex<u128>,
}

struct FakeServer {
    me: ServerId,
    servers: Arc<Mutex<Servers>>,
}

impl Dial for Fake {
    fn dial(&self, server: ServerId, _: &Address) -> Arc<dyn Service> {
        Arc::new(FakeServer { me: server, servers: Arc::clone(&self.servers) })
    }
}

impl Fake {
    pub(crate) async fn new() -> Arc<Self> {
        let world = test_world();
        let config = MapConfig {
            cluster: 1,
            servers: (1..=3).map(ServerId).collect(),
            replication: 3,
            bits: BITS,
            spread: 0,
            // Long, because the fake servers send no periodic heartbeats.
            lease: Duration::from_secs(600),
            replace: MapConfig::REPLACE,
            rate: 0,
        };
        let disk = MemoryDisk::new();
        let sessions = (0..BITS.groups()).map(Group);
        let sessions = sessions.map(|g| (g, disk.open(Fence(1000 + u64::from(g.0))))).collect();
        let fake = Arc::new(Self {
            map: MapServer::solo(&world, config),
            world,
            servers: Arc::new(Mutex::new(Servers {
                disk,
                sessions,
                chains: BTreeMap::new(),
                seen: BTreeMap::new(),
                fenced: BTreeSet::new(),
                faults: Faults::default(),
                log: Log::default(),
            })),
            starts: Mutex::new(0),
        });
        fake.start(&[1, 2, 3], RestartState::Nothing).await;
        fake
    }

    /// Restarts servers without data loss, which gives their chains new versions.
    pub(crate) async fn restart(&self, servers: &[u64]) {
        self.start(servers, RestartState::Clean).await;
    }

    async fn start(&self, servers: &[u64], restart_state: RestartState) {
        for server in servers {
            let start = {
                let mut starts = self.starts.lock();
                *starts += 1;
                *starts
            };
            let registration = Registration {
                server: ServerId(*server),
                directory: u128::from(*server),
                start,
                address: format!("10.0.0.{server}:7000").parse().unwrap(),
                past: restart_state,
                space: Space { total: 300, free: 200 },
            };
            call(&self.link(), Call::Register(registration), Time::NEVER).await;
        }
        let view = self.map.chart(0, Time::NEVER).await.unwrap().unwrap();
        let mut servers = self.servers.lock();
        for chain in view.chains {
            let members = chain.members.iter().map(|member| member.server).collect();
            servers.chains.insert(chain.group, (chain.version, members));
        }
    }

    /// Restarts all servers, which lose their unflushed data and deduplication records.
    pub(crate) async fn power_loss(&self) {
        {
            let mut servers = self.servers.lock();
            servers.disk.crash_to_flushed();
            servers.seen.clear();
        }
        self.start(&[1, 2, 3], RestartState::Lost).await;
    }

    /// Makes the servers apply and confirm the map's fences.
    pub(crate) async fn confirm_fences(&self) {
        for server in 1..=3 {
            let info = &self.map.servers(Time::NEVER).await.unwrap()[server as usize - 1];
            let mut heartbeat = Heartbeat {
                server: ServerId(server),
                incarnation: info.incarnation,
                ..Heartbeat::default()
            };
            let granted = renew(&self.link(), heartbeat.clone(), Time::NEVER).await;
            self.servers.lock().fenced.extend(granted.news.fenced);
            heartbeat.known = granted.news.known;
            heartbeat.confirmed = heartbeat.known.fences;
            renew(&self.link(), heartbeat, Time::NEVER).await;
        }
    }

    pub(crate) fn fault(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.servers.lock().faults);
    }

    pub(crate) fn log(&self) -> Log {
        self.servers.lock().log.clone()
    }

    pub(crate) fn map_client(&self) -> MapClient {
        MapClient::new(&self.world, vec![(1, self.map.clone() as Arc<dyn MapService>)])
    }

    pub(crate) async fn open(self: &Arc<Self>, session: u64, deadline: Duration) -> Arc<Client> {
        self.open_with(ClientConfig { deadline, ..ClientConfig::new(Fence(session)) }).await
    }

    pub(crate) async fn open_with(self: &Arc<Self>, config: ClientConfig) -> Arc<Client> {
        self.open_at(self.map_client(), config).await
    }

    /// Opens a client whose first `lost` long polls for a map view hang.
    pub(crate) async fn open_with_lost_polls(
        self: &Arc<Self>,
        session: u64,
        lost: u32,
    ) -> Arc<Client> {
        let map = LossyMap { map: Arc::clone(&self.map), lost: Mutex::new(lost) };
        let map = MapClient::new(&self.world, vec![(1, Arc::new(map) as Arc<dyn MapService>)]);
        self.open_at(map, ClientConfig::new(Fence(session))).await
    }

    async fn open_at(self: &Arc<Self>, map: MapClient, config: ClientConfig) -> Arc<Client> {
        let dial = Arc::clone(self) as Arc<dyn Dial>;
        Client::open(&self.world, map, dial, config).await.unwrap()
    }

    fn link(&self) -> MapClient {
        MapClient::new(&self.world, vec![(1, self.map.clone())])
    }
}

/// The action for a request, chosen under the lock and executed outside it.
enum Step {
    Reply(Reply),
    Silence,
    Read { chain: ChainVersion, offset: u64, length: u64 },
    Mutate { group: Group, chain: ChainVersion, change: Change, lost: bool },
    Flush { groups: Vec<(Group, ChainVersion)> },
}

fn refused(refusal: Refusal) -> Step {
    Step::Reply(Reply::Refused(refusal))
}

pub(crate) fn take(count: &mut u32) -> bool {
    let some = *count > 0;
    *count = count.saturating_sub(1);
    some
}

impl Servers {
    fn version(&self, group: Group, chain: ChainVersion) -> Result<&[ServerId], Step> {
        let (version, members) = &self.chains[&group];
        if *version == chain { Ok(members) } else { Err(refused(Refusal::Stale(*version))) }
    }

    fn decide(&mut self, me: ServerId, request: Request) -> Result<Step, Step> {
        if self.faults.silent.contains(&me) {
            self.log.dropped += 1;
            return Ok(Step::Silence);
        }
        if take(&mut self.faults.lost_requests) {
            return Ok(Step::Silence);
        }
        if take(&mut self.faults.not_ready) {
            return Ok(refused(Refusal::NotReady));
        }
        match request {
            Request::Read(Read { group, chain, offset, length, freshness, .. }) => {
                assert_eq!(freshness, Freshness::Strong);
                assert_eq!(BITS.of(map::MAIN, offset), group);
                assert_eq!(offset / CHUNK, (offset + u64::from(length) - 1) / CHUNK);
                self.version(group, chain)?;
                *self.log.reads.entry(me).or_default() += 1;
                if self.faults.damaged.contains(&me) {
                    return Ok(refused(Refusal::Damaged { offset }));
                }
                Ok(Step::Read { chain, offset, length: u64::from(length) })
            }
            Request::Mutate { group, chain, ticket, mutation: Mutation::Data(change) } => {
                self.mutate(me, group, chain, ticket, change)
            }
            Request::Member(MemberRequest::Flush { groups }) => {
                for (group, chain) in &groups {
                    self.version(*group, *chain)?;
                }
                self.log.flushes.push((me, groups.len()));
                Ok(Step::Flush { groups })
            }
            other => panic!("unexpected client request: {other:?}"),
        }
    }

    fn mutate(
        &mut self,
        me: ServerId,
        group: Group,
        chain: ChainVersion,
        ticket: Ticket,
        change: Change,
    ) -> Result<Step, Step> {
        let members = self.version(group, chain)?;
        assert_eq!(members[0], me, "mutations go to the head");
        change.check().expect("well formed");
        if self.fenced.contains(&ticket.writer.session) {
            return Ok(refused(Refusal::Fenced(ticket.writer.session)));
        }
        if self.faults.full {
            return Ok(refused(Refusal::NoSpace(me)));
        }
        assert!(ticket.floor <= ticket.sequence);
        let writer = (group, ticket.writer.session.0, ticket.writer.client);
        let (floor, seen) = self.seen.entry(writer).or_default();
        if ticket.sequence < *floor {
            return Ok(refused(Refusal::Answered));
        }
        *floor = (*floor).max(ticket.floor);
        *seen = seen.split_off(floor);
        if !seen.insert(ticket.sequence) {
            self.log.repeated += 1;
            return Ok(Step::Reply(Reply::Done { chain }));
        }
        let (offset, length) = match &change {
            Change::Write(write) => (write.offset, write.body.len() as u64),
            Change::Discard(discard) => (discard.offset, discard.length),
        };
        self.log.done.push((group, ticket.sequence, offset, length));
        let lost = take(&mut self.faults.lost_replies);
        Ok(Step::Mutate { group, chain, change, lost })
    }
}

impl FakeServer {
    fn session(&self, group: Group) -> Arc<MemorySession> {
        Arc::clone(&self.servers.lock().sessions[&group])
    }

    async fn discard(&self, group: Group, offset: u64, length: u64) {
        let session = self.session(group);
        let end = offset + length;
        // Only the chunks of the group; for huge ranges, only the first thousand.
        for chunk in (offset / CHUNK..=(end - 1) / CHUNK).take(1000) {
            if BITS.of(map::MAIN, chunk * CHUNK) == group {
                let (start, stop) = (offset.max(chunk * CHUNK), end.min((chunk + 1) * CHUNK));
                session.discard(Offset(start), stop - start).await.unwrap();
            }
        }
    }
}

#[async_trait]
impl Service for FakeServer {
    async fn call(&self, request: Request, _: Time) -> Result<Reply, Unanswered> {
        let unanswered = || Err(Unanswered("lost".to_owned()));
        let step = self.servers.lock().decide(self.me, request);
        match step.unwrap_or_else(|step| step) {
            Step::Reply(reply) => Ok(reply),
            Step::Silence => unanswered(),
            Step::Read { .. } | Step::Flush { .. }
                if self.servers.lock().faults.frozen.contains(&self.me) =>
            {
                std::future::pending().await
            }
            Step::Read { chain, offset, length } => {
                let session = self.session(Group(0));
                let body = session.read(Offset(offset), length).await.unwrap();
                if body.iter().all(|byte| *byte == 0) {
                    return Ok(Reply::Data { chain, sums: Vec::new(), body: Bytes::new() });
                }
                Ok(Reply::Data { chain, sums: page_sums(offset, &body), body })
            }
            Step::Mutate { group, chain, change, lost } => {
                match change {
                    Change::Write(write) => {
                        let when = match write.durable {
                            true => blockstore::Durability::Now,
                            false => blockstore::Durability::Later,
                        };
                        let (session, at) = (self.session(group), Offset(write.offset));
                        let body = vec![write.body];
                        let done = match write.condition {
                            Some(seen) => session.write_if(at, body, seen).await,
                            None => session.write(at, body, when).await,
                        };
                        if let Err(Error::Changed(now)) = done {
                            return Ok(Reply::Refused(Refusal::Changed(now)));
                        }
                        done.unwrap();
                    }
                    Change::Discard(x) => self.discard(group, x.offset, x.length).await,
                }
                if lost { unanswered() } else { Ok(Reply::Done { chain }) }
            }
            Step::Flush { groups } => {
                let (_, chain) = groups[0];
                for (group, _) in groups {
                    self.session(group).flush().await.unwrap();
                }
                Ok(Reply::Done { chain })
            }
        }
    }
}

/// An offset in the first chunk of `group`.
pub(crate) fn offset_in(group: Group) -> u64 {
    let chunk = (0..).find(|chunk| BITS.of(map::MAIN, chunk * CHUNK) == group);
    chunk.unwrap() * CHUNK + BLOCK
}

pub(crate) fn page(byte: u8) -> Vec<Bytes> {
    vec![Bytes::from(vec![byte; PAGE as usize])]
}

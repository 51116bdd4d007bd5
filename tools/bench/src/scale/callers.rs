//! Simulated block servers and mounts. They send the periodic requests of real ones, and store nothing.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use blockstore::protocol::{
    identity::Claim,
    link::{Answer, Call},
};
use blockstore::{
    Fence, Space, SpaceRequest,
    ids::{Incarnation, ServerId},
    map::{MapClient, MapConfig, MapError, MapService, RemoteMap},
    protocol::link::{Heartbeat, KnownVersions, Notice, Registration, RestartState, Verdict},
};
use futures_util::future::{try_join, try_join_all};
use lockservice::{
    Mode, Name, Service, Span,
    message::{Acquire, Client, Kind, LockOp, Renewal, Seq, Ticket},
};
use wire::{ClusterId, Identity, NodeId, Role};
use world::{Address, Time, World};

pub(super) const CLUSTER: ClusterId = ClusterId(0xbe);
pub(super) const SESSION_LEASE: Duration = Duration::from_secs(30);
/// Mounts share their connections, to stay below common limits on descriptors and ports.
pub(super) const MOUNTS_PER_CONNECTION: usize = 4;

const SPACE: Space = Space { total: 8 << 40, free: 4 << 40 };
/// About the size of the statistics in a real mount's renewal.
const REPORT_BYTES: usize = 3000;
/// How often a writing mount renews its space grant and takes a lock.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
const CLIENT_POLL: Duration = Duration::from_secs(20);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of a request. Placing the groups of a large cluster takes this long.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Callers {
    pub(super) world: World,
    address: Address,
    pub(super) requests: AtomicU64,
    pub(super) are_writing: AtomicBool,
}

impl Callers {
    pub(super) fn new(world: &World, address: &Address) -> Arc<Self> {
        let (requests, are_writing) = Default::default();
        Arc::new(Self { world: world.clone(), address: address.clone(), requests, are_writing })
    }

    fn connect(&self, node: u64, role: Role) -> Arc<dyn MapService> {
        Arc::new(RemoteMap::new(
            &self.world,
            Identity::new(CLUSTER, NodeId(node), role),
            &self.address,
        ))
    }

    /// Counts a request, and returns its deadline.
    fn request(&self) -> Time {
        self.requests.fetch_add(1, Relaxed);
        self.world.clock.now() + TIMEOUT
    }

    /// Waits until the coordinator leads.
    pub(super) async fn map_version(&self) -> Result<u64> {
        let map = MapClient::new(&self.world, vec![(1, self.connect(1, Role::Tool))]);
        Ok(map.view(0, self.request()).await?.context("the coordinator has no map")?.version)
    }

    pub(super) async fn register(&self, servers: u64) -> Result<()> {
        self.map_version().await?;
        let map = self.connect(1, Role::Block);
        for number in 1..=servers {
            let address = format!("127.1.{}.{}:1", number / 256, number % 256).parse()?;
            let (server, id, past) = (ServerId(number), number.into(), RestartState::Nothing);
            let new =
                Registration { server, directory: id, start: id, address, past, space: SPACE };
            call(&*map, Call::Register(new), self.request()).await?;
        }
        Ok(())
    }

    /// Sends heartbeats and polls, and reports each resync as finished at once.
    pub(super) async fn run_server(self: Arc<Self>, number: u64, delay: Duration) -> Result<()> {
        self.world.clock.sleep(delay).await;
        let (map, server, incarnation) =
            (self.connect(number, Role::Block), ServerId(number), Incarnation(1));
        let (mut known, mut equal) = (KnownVersions::default(), Vec::new());
        loop {
            let heartbeat = Heartbeat {
                server,
                incarnation,
                known,
                space: SPACE,
                equal,
                ..Heartbeat::default()
            };
            let mut update = match call(&*map, Call::Heartbeat(heartbeat), self.request()).await {
                Err(MapError::Expired(ServerId(1))) => return Ok(()),
                Ok(Answer::Granted(grant)) => grant.news,
                other => anyhow::bail!("unexpected answer to a heartbeat: {other:?}"),
            };
            if update.chains.is_empty() {
                let end = self
                    .request()
                    .min(self.world.clock.now() + MapConfig::lease_for(SESSION_LEASE) / 3);
                // The next heartbeat shows whether an error matters.
                let poll = Call::News(server, incarnation, update.known);
                if let Ok(Answer::News(Some(news))) = call(&*map, poll, end).await {
                    update = news;
                }
            }
            known = update.known;
            let headed =
                update.chains.iter().filter(|it| !it.equal && it.members[0].server == server);
            equal = headed.map(|chain| (chain.group, chain.version)).collect();
        }
    }

    pub(super) async fn stop_server(&self, number: u64) -> Result<()> {
        let (map, sender) = (self.connect(number, Role::Block), (ServerId(number), Incarnation(1)));
        while map.notify(sender, Notice::Stopped, self.request()).await? == Verdict::Pending {
            self.world.clock.sleep(MIN_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Runs the mounts of one connection, which have `version` of the map.
    pub(super) async fn run_mounts(
        self: Arc<Self>,
        first: u64,
        version: u64,
        delay: Duration,
    ) -> Result<()> {
        self.world.clock.sleep(delay).await;
        let me = Identity::new(CLUSTER, NodeId(first + 1), Role::Mount);
        let (map, locks) = (
            self.connect(first + 1, Role::Mount),
            lockservice::Remote::new(&self.world, me, &self.address),
        );
        let mount = |number| {
            try_join(self.watch_map(&*map, version), self.run_session((&*map, &*locks), number))
        };
        try_join_all((first..).take(MOUNTS_PER_CONNECTION).map(mount)).await.map(drop)
    }

    async fn watch_map(&self, map: &dyn MapService, mut known: u64) -> Result<()> {
        loop {
            let started = self.world.clock.now();
            // A busy leader may end a poll after its deadline.
            let update = map.view_update(known, self.request().min(started + CLIENT_POLL)).await;
            known = update.ok().flatten().map_or(known, |update| update.view().version);
            self.world.clock.sleep_until(started + MIN_POLL_INTERVAL).await;
        }
    }

    async fn run_session(
        &self,
        (map, locks): (&dyn MapService, &dyn Service),
        number: u64,
    ) -> Result<()> {
        let (owner, host) = (format!("mount {number}"), "bench".to_owned());
        let client = Client { owner, host, kind: Kind::Mount, able: true, nonce: number };
        let session = locks.open(client, false, self.request()).await?.session;
        let mut events = locks.listen(session, self.request()).await?;
        self.world.spawn("events", async move {
            while futures_util::StreamExt::next(&mut events).await.is_some() {}
        });
        let renew = async {
            loop {
                self.world.clock.sleep(SESSION_LEASE / 3).await;
                let renewal = Renewal { report: "x".repeat(REPORT_BYTES), flushing: 0 };
                locks.renew(session, renewal, self.request()).await?;
            }
        };
        let write = async {
            let grant = SpaceRequest { spent: 1 << 20, holds: 0, least: 1 << 20, most: 64 << 20 };
            for seq in 1.. {
                let need = Span::one(Name::new(1, number as u32, 2 * seq as u32));
                let acquire = Acquire {
                    ticket: Ticket(seq),
                    need,
                    wish: need,
                    mode: Mode::Exclusive,
                    wait: true,
                };
                locks
                    .request(session, Seq(seq), &[LockOp::Acquire(acquire)], self.request())
                    .await?;
                self.world.clock.sleep(WRITE_INTERVAL).await;
                while !self.are_writing.load(Relaxed) {
                    self.world.clock.sleep(WRITE_INTERVAL).await;
                }
                map.reserve(Fence(session.0), grant, self.request()).await?;
            }
            anyhow::Ok(())
        };
        try_join::<_, _>(renew, write).await.map(|((), ())| ())
    }
}

async fn call(map: &dyn MapService, call: Call, deadline: Time) -> Result<Answer, MapError> {
    let claim = Claim { directory: call.server().0.into(), ..Claim::default() };
    Ok(map.checked(claim, call, deadline).await?.answer)
}

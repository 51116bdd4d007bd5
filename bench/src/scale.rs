//! Measures the leader of the volume map with many simulated block servers and mounts.
//!
//! The real service and state machine run in one thread, without Raft or a network. The CPU time
//! includes that of the simulated callers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Result;
use blockstore::{
    Fence, Space, SpaceRequest,
    ids::{GroupBits, Incarnation, ServerId},
    map::{MapConfig, MapError, MapServer, MapService},
    protocol::link::{Heartbeat, KnownVersions, Notice, Registration, RestartState, Verdict},
};
use clap::Args;
use world::{Address, Time, World};

use self::memory_log::MemoryLog;
use crate::measure::resident_memory;

mod memory_log;

const LEASE: Duration = Duration::from_secs(10);
const COPIES: u8 = 3;
const MOUNTS_PER_SERVER: u64 = 10;
const SPACE: Space = Space { total: 8 << 40, free: 4 << 40 };
/// How often a writing mount renews its space grant.
const GRANT_INTERVAL: Duration = Duration::from_secs(5);
const CLIENT_POLL: Duration = Duration::from_secs(20);
const MIN_CLIENT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The duration of each measured phase.
const PHASE: Duration = Duration::from_secs(10);

/// Options of the `scale` command.
#[derive(Args)]
pub(crate) struct Options {
    /// The numbers of block servers. Each comes with ten writing mounts.
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000")]
    servers: Vec<u64>,
}

/// The leader, and what it has answered.
struct Cluster {
    world: World,
    map: Arc<MapServer>,
    requests: AtomicU64,
    chains: AtomicU64,
}

impl Cluster {
    fn count(&self, chains: usize) {
        self.requests.fetch_add(1, Relaxed);
        self.chains.fetch_add(chains as u64, Relaxed);
    }

    /// Sends heartbeats and polls, and reports each resync as finished at once.
    async fn run_server(
        self: Arc<Self>,
        server: ServerId,
        delay: Duration,
    ) -> Result<(), MapError> {
        let (incarnation, mut known, mut equal) =
            (Incarnation(1), KnownVersions::default(), Vec::new());
        self.world.clock.sleep(delay).await;
        loop {
            let heartbeat = Heartbeat {
                server,
                incarnation,
                known,
                space: SPACE,
                equal,
                ..Heartbeat::default()
            };
            let mut update = self.map.heartbeat(heartbeat, Time::NEVER).await?.news;
            self.count(update.chains.len());
            if update.chains.is_empty() {
                let deadline = self.world.clock.now() + LEASE / 3;
                update = self
                    .map
                    .news(server, incarnation, update.known, deadline)
                    .await?
                    .unwrap_or(update);
                self.count(update.chains.len());
            }
            known = update.known;
            let headed =
                update.chains.iter().filter(|it| !it.equal && it.members[0].server == server);
            equal = headed.map(|chain| (chain.group, chain.version)).collect();
        }
    }

    async fn watch_map(self: Arc<Self>, mut known: u64) -> Result<(), MapError> {
        loop {
            let started = self.world.clock.now();
            let update = self.map.view_update(known, started + CLIENT_POLL).await?;
            self.count(update.as_ref().map_or(0, |update| update.view().chains.len()));
            known = update.map_or(known, |update| update.view().version);
            self.world.clock.sleep_until(started + MIN_CLIENT_POLL_INTERVAL).await;
        }
    }

    async fn renew_grant(self: Arc<Self>, session: Fence, delay: Duration) -> Result<(), MapError> {
        let request = SpaceRequest { spent: 1 << 20, holds: 0, least: 1 << 20, most: 64 << 20 };
        self.world.clock.sleep(delay).await;
        loop {
            self.map.reserve(session, request, Time::NEVER).await?;
            self.count(0);
            self.world.clock.sleep(GRANT_INTERVAL).await;
        }
    }

    /// Prints the costs of one phase, in which the server `stopped` leaves its chains.
    async fn measure(&self, servers: u64, stopped: Option<ServerId>) -> Result<()> {
        let (cpu, end) = (thread_cpu(), self.world.clock.now() + PHASE);
        self.requests.store(0, Relaxed);
        self.chains.store(0, Relaxed);
        while let Some(server) = stopped
            && self.map.notify((server, Incarnation(1)), Notice::Stopped, end).await?
                == Verdict::Pending
        {
            self.world.clock.sleep(MIN_CLIENT_POLL_INTERVAL).await;
        }
        self.world.clock.sleep_until(end).await;
        let cpu = thread_cpu().saturating_sub(cpu);
        println!(
            "{servers} servers, {}: {} requests, {} chains sent, {cpu:.1?} CPU, {:.1?} per server",
            if stopped.is_some() { "one stops" } else { "steady" },
            self.requests.load(Relaxed),
            self.chains.load(Relaxed),
            cpu.div_f64(servers as f64),
        );
        Ok(())
    }
}

fn thread_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// Creates a map in which all servers have registered.
async fn create_map(world: &World, config: &MapConfig) -> Result<Arc<MemoryLog>> {
    let log = Arc::new(MemoryLog::default());
    // No server may expire meanwhile.
    let map = MapServer::with_log(
        world,
        log.clone(),
        MapConfig { lease: LEASE * 1000, ..config.clone() },
    );
    for server in config.servers.iter().copied() {
        let address: Address =
            format!("10.0.{}.{}:7000", server.0 / 256, server.0 % 256).parse()?;
        let (id, past) = (u128::from(server.0), RestartState::Nothing);
        let new = Registration { server, directory: id, start: id, address, past, space: SPACE };
        map.register(new, Time::NEVER).await?;
    }
    Ok(log)
}

async fn run_size(count: u64) -> Result<()> {
    let (world, mounts) = (World::real(), count * MOUNTS_PER_SERVER);
    let (spread, servers) = (MapConfig::SPREAD, (1..=count).map(ServerId).collect());
    let (bits, replace) = (GroupBits::for_spread(spread, count, COPIES), MapConfig::REPLACE);
    let config = MapConfig {
        cluster: 1,
        servers,
        replication: COPIES,
        bits,
        spread,
        lease: LEASE,
        replace,
        rate: 0,
    };
    let cpu = thread_cpu();
    let log = create_map(&world, &config).await?;
    let cpu = thread_cpu().saturating_sub(cpu);
    let map = MapServer::with_log(&world, log, config);
    let version = map.chart(0, Time::NEVER).await?.map_or(0, |view| view.version);
    let (requests, chains) = Default::default();
    let cluster = Arc::new(Cluster { world: world.clone(), map, requests, chains });
    let mut tasks = tokio::task::JoinSet::new();
    for number in 1..=count {
        let delay = (LEASE / 3).mul_f64(number as f64 / count as f64);
        tasks.spawn(Arc::clone(&cluster).run_server(ServerId(number), delay));
    }
    for number in 1..=mounts {
        let delay = LEASE / 2 + GRANT_INTERVAL.mul_f64(number as f64 / mounts as f64);
        tasks.spawn(Arc::clone(&cluster).watch_map(version));
        tasks.spawn(Arc::clone(&cluster).renew_grant(Fence(number), delay));
    }
    world.clock.sleep(LEASE + Duration::from_secs(1)).await;
    cluster.measure(count, None).await?;
    if let Some(ended) = tasks.try_join_next() {
        ended??;
    }
    cluster.measure(count, Some(ServerId(1))).await?;
    let (groups, memory) = (bits.groups(), resident_memory()? >> 20);
    println!("{count} servers: {groups} groups, {memory} MiB, {cpu:.1?} CPU to create the cluster");
    Ok(())
}

pub(crate) fn run(options: &Options) -> Result<()> {
    println!("totals over {PHASE:?}, with {MOUNTS_PER_SERVER} writing mounts per server");
    options.servers.iter().try_for_each(|count| {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(run_size(*count))
    })
}

//! Benchmarks the lock service with three in-process coordinators that sync their logs, next to raw
//! synced appends in the same run.

mod large_table;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use clap::Args;
use lockservice::{
    Clerk, Held, Locks as _, Mode, Name, RecoverError, Recoverer, Router, Server, Service,
    SessionId, Span, Table,
    clerk::{self, NoopHolder},
    engine::Replicated,
    message::{Client, Kind, Renewal},
    server,
};
use replica::{GroupConfig, GroupId, Host, LocalMesh};
use serde_json::json;
use wire::{ClusterId, NodeId};
use world::World;

use crate::measure::{append_stream, cpu_time, median, percentile, scratch_in};

/// Options of the lock service benchmark.
#[derive(Args)]
pub(crate) struct Options {
    /// A directory on the disk to be measured; not a tmpfs.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Duration of each rate measurement.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

const LEASE: Duration = Duration::from_secs(30);
/// The lease in the crash test.
const SHORT_LEASE: Duration = Duration::from_secs(8);
/// The number of clients that crash.
const KILLS: u32 = 50;

struct Cluster {
    world: World,
    hosts: Vec<Host<Table>>,
    servers: Vec<Arc<Server>>,
    next: std::sync::atomic::AtomicU32,
}

/// Runs the benchmark and prints one line of JSON.
pub(crate) fn run(options: &Options) -> Result<()> {
    let scratch = scratch_in(&options.dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let measured =
        runtime.block_on(measure(scratch.path(), Duration::from_secs(options.seconds)))?;
    println!("{measured}");
    Ok(())
}

async fn measure(dir: &Path, time: Duration) -> Result<serde_json::Value> {
    // The lower bound of a commit's latency.
    let append = Duration::from_secs_f64(1.0 / append_stream(&dir.join("append"), time)?);
    let cluster = Cluster::start(&dir.join("long"), LEASE).await?;
    let acquire_latency = cluster.acquire_latency().await?;
    let rate = cluster.rate(64, time).await?;
    let batch = cluster.batch().await?;
    let transfers = cluster.transfers(time).await?;
    let renewal = cluster.renewals(10_000).await?;
    cluster.stop().await;
    let cluster = Cluster::start(&dir.join("short"), SHORT_LEASE).await?;
    let after_kill = cluster.crash_recovery_latency().await?;
    cluster.stop().await;
    let large_table = large_table::measure(10_000_000)?;
    Ok(json!({
        "synced_append_us": append.as_micros(),
        "acquire_p50_us": acquire_latency.as_micros(),
        "acquire_p50_in_appends": ratio(acquire_latency, append),
        "acquires_per_second_64_clients": rate,
        "batch_of_1000_in_single_acquires": ratio(batch, acquire_latency),
        "hand_overs_per_second": transfers,
        "core_share_of_10000_sessions_renewing_every_10s": renewal,
        "after_kill_p99_of_50_ms": after_kill.as_millis(),
        "after_kill_p99_beyond_the_lease_ms": after_kill.saturating_sub(SHORT_LEASE).as_millis(),
        "mib_of_ten_million_ranges": large_table.bytes >> 20,
        "checkpoint_of_them_freezes_us": large_table.frozen.as_micros(),
        "longest_grant_while_they_are_written_us": large_table.longest.as_micros(),
        "seconds_to_write_them": large_table.written.as_secs_f64(),
    }))
}

/// A recoverer that succeeds immediately.
struct NoopRecoverer;

#[async_trait]
impl Recoverer for NoopRecoverer {
    async fn recover(&self, _: SessionId, _: Vec<Held>) -> std::result::Result<(), RecoverError> {
        Ok(())
    }
}

fn ratio(one: Duration, other: Duration) -> f64 {
    one.as_secs_f64() / other.as_secs_f64()
}

impl Cluster {
    async fn start(dir: &Path, lease: Duration) -> Result<Self> {
        let world = World::real();
        let mesh = LocalMesh::new(&world);
        let ids: Vec<NodeId> = (1..=3).map(NodeId).collect();
        let (mut hosts, mut servers) = (Vec::new(), Vec::new());
        for id in &ids {
            let data_dir = dir.join(format!("node{id}"));
            let config = GroupConfig::new(ClusterId(7), GroupId(1), *id, ids.clone(), data_dir);
            let host = Host::open(&world, config, Table::new(), mesh.transport(*id)).await?;
            let engine = Arc::new(Replicated::new(host.clone()));
            servers.push(Server::start(world.clone(), engine, server::Config { lease }));
            hosts.push(host);
        }
        Ok(Self { world, hosts, servers, next: std::sync::atomic::AtomicU32::new(0) })
    }

    fn router(&self) -> Arc<Router> {
        let member =
            |(server, id): (&Arc<Server>, u64)| (id, Arc::clone(server) as Arc<dyn Service>);
        Router::new(self.world.clone(), self.servers.iter().zip(1..).map(member).collect())
    }

    async fn clerk(&self, owner: &str) -> Result<Arc<Clerk>> {
        let config = clerk::Config {
            owner: owner.to_owned(),
            host: "bench".to_owned(),
            kind: Kind::Tool,
            replace: false,
            patience: None,
        };
        let clerk = Clerk::open(self.world.clone(), self.router(), config).await?;
        clerk.attach(Arc::new(NoopHolder), None);
        Ok(clerk)
    }

    /// Returns a name that has never been requested.
    fn unused_name(&self) -> Span {
        let number = self.next.fetch_add(2, std::sync::atomic::Ordering::Relaxed);
        Span::one(Name::new(9, number >> 20, number & 0xf_ffff))
    }

    async fn get(&self, clerk: &Clerk, span: Span) -> Result<()> {
        clerk.acquire(span, span, Mode::Exclusive).await.map(drop).context("acquire")
    }

    async fn acquire_latency(&self) -> Result<Duration> {
        let clerk = self.clerk("single").await?;
        let mut times = Vec::new();
        for _ in 0..500 {
            let started = Instant::now();
            self.get(&clerk, self.unused_name()).await?;
            times.push(started.elapsed());
        }
        clerk.close().await?;
        Ok(median(times))
    }

    async fn rate(&self, clients: usize, time: Duration) -> Result<f64> {
        let mut clerks = Vec::new();
        for number in 0..clients {
            clerks.push(self.clerk(&format!("rate {number}")).await?);
        }
        let started = Instant::now();
        let work = clerks.iter().map(|clerk| async move {
            let mut done = 0_u64;
            // Keep eight requests in flight per client, as a busy mount would.
            while started.elapsed() < time {
                let eight = (0..8).map(|_| self.get(clerk, self.unused_name()));
                futures_util::future::try_join_all(eight).await?;
                done += 8;
            }
            anyhow::Ok(done)
        });
        let done: u64 = futures_util::future::try_join_all(work).await?.iter().sum();
        let rate = done as f64 / started.elapsed().as_secs_f64();
        for clerk in clerks {
            clerk.close().await?;
        }
        Ok(rate)
    }

    async fn batch(&self) -> Result<Duration> {
        let clerk = self.clerk("batch").await?;
        let mut times = Vec::new();
        for _ in 0..200 {
            let names: Vec<Name> = (0..1000).map(|_| self.unused_name().start()).collect();
            let started = Instant::now();
            clerk.hint(&names, Mode::Exclusive).await?;
            times.push(started.elapsed());
            ensure!(
                clerk.held(names[999], Mode::Exclusive).is_some(),
                "a free name was not granted"
            );
        }
        clerk.close().await?;
        Ok(median(times))
    }

    async fn transfers(&self, time: Duration) -> Result<f64> {
        let (one, two) = (self.clerk("one").await?, self.clerk("two").await?);
        let span = self.unused_name();
        let started = Instant::now();
        let mut transfers = 0_u64;
        while started.elapsed() < time {
            self.get(&one, span).await?;
            self.get(&two, span).await?;
            transfers += 2;
        }
        let rate = transfers as f64 / started.elapsed().as_secs_f64();
        one.close().await?;
        two.close().await?;
        Ok(rate)
    }

    /// The fraction of a core that `sessions` sessions use when each renews every 10 s.
    async fn renewals(&self, sessions: u64) -> Result<f64> {
        let router = self.router();
        let deadline = self.world.clock.now() + Duration::from_secs(600);
        let mut open = Vec::new();
        for group in 0..sessions / 500 {
            let some = (0..500).map(|number| {
                let nonce = group * 500 + number + 1;
                let (owner, host) = (format!("session {nonce}"), "bench".to_owned());
                let client = Client { owner, host, kind: Kind::Tool, able: false, nonce };
                router.open(client, false, deadline)
            });
            open.extend(futures_util::future::try_join_all(some).await?);
        }
        let before = cpu_time()?;
        for group in open.chunks(500) {
            let renew = |one: &lockservice::message::Opened| {
                router.renew(one.session, Renewal::default(), deadline)
            };
            futures_util::future::try_join_all(group.iter().map(renew)).await?;
        }
        // One round of renewals is due every 10 s.
        Ok((cpu_time()? - before).as_secs_f64() / 10.0)
    }

    /// The p99 time from a client's crash to the grant of its lock to a waiter. Excludes fencing
    /// and journal replay.
    async fn crash_recovery_latency(&self) -> Result<Duration> {
        let survivor = self.clerk("heir").await?;
        survivor.attach(Arc::new(NoopHolder), Some(Arc::new(NoopRecoverer)));
        let killed = (0..KILLS).map(|number| {
            let survivor = &survivor;
            async move {
                let clerk = self.clerk(&format!("killed {number}")).await?;
                let span = self.unused_name();
                self.get(&clerk, span).await?;
                // Spread the crashes over the renewal cycle.
                self.world.clock.sleep(SHORT_LEASE * number / KILLS).await;
                clerk.abandon();
                let started = Instant::now();
                self.get(survivor, span).await?;
                anyhow::Ok(started.elapsed())
            }
        });
        let times = futures_util::future::try_join_all(killed).await?;
        survivor.close().await?;
        Ok(percentile(times, 99))
    }

    async fn stop(self) {
        for server in self.servers {
            server.stop();
        }
        for host in self.hosts {
            host.stop().await;
        }
    }
}

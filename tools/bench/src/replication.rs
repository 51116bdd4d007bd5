//! Benchmarks the `replica` crate with three in-process nodes, each with its own log on disk.
//!
//! Measures command throughput next to raw synced appends, the catch-up of a lagging follower, and
//! the cost of idle groups.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use clap::Args;
use replica::{
    Damaged, GroupConfig, GroupId, Host, Image, Index, LocalMesh, Mesh, Runtime, StateMachine,
    Transport,
};
use serde::Serialize;
use wire::{ClusterId, Identity, NodeId, Role};
use world::{Address, Time, World};

use crate::measure::{append_stream, cpu_time, resident_memory, scratch_in};

const CLUSTER: ClusterId = ClusterId(1);
const NODES: u64 = 3;
/// The size of a command, in bytes.
const COMMAND_LEN: usize = 16;
/// The number of commands in one chunk of the ledger.
const CHUNK_COMMANDS: usize = 4096;

/// Options of the replication benchmark.
#[derive(Args)]
pub(crate) struct Options {
    /// A directory on the disk to be measured; not a tmpfs.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Duration of each rate measurement.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Number of commands by which the follower lags.
    #[arg(long, default_value_t = 1_000_000)]
    behind: u64,
    /// Number of idle groups.
    #[arg(long, default_value_t = 100)]
    groups: u64,
    /// Run only one part: rates, behind or idle.
    #[arg(long)]
    only: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Default, Serialize)]
struct Results {
    append_stream_per_second: Option<f64>,
    one_client_per_second: Option<f64>,
    one_client_percent_of_stream: Option<f64>,
    many_clients: Option<u64>,
    many_clients_per_second: Option<f64>,
    behind_commands: Option<u64>,
    behind_seconds: Option<f64>,
    behind_memory_mib: Option<f64>,
    idle_groups: Option<u64>,
    idle_percent_of_core_per_node: Option<f64>,
    idle_memory_mib_per_node: Option<f64>,
}

/// A state machine that keeps every command, in chunks that checkpoints share.
#[derive(Default)]
struct Ledger {
    full: Vec<Arc<Vec<u8>>>,
    last: Vec<u8>,
    count: u64,
}

struct LedgerImage(Vec<Arc<Vec<u8>>>);

impl Image for LedgerImage {
    fn write(self: Box<Self>, out: &mut dyn std::io::Write) -> std::io::Result<()> {
        self.0.iter().try_for_each(|chunk| out.write_all(chunk))
    }
}

impl StateMachine for Ledger {
    fn apply(&mut self, _: Index, command: &[u8]) -> Result<Bytes, replica::UnknownCommand> {
        self.last.extend_from_slice(command);
        if self.last.len() >= CHUNK_COMMANDS * COMMAND_LEN {
            self.full.push(Arc::new(std::mem::take(&mut self.last)));
        }
        self.count += 1;
        Ok(Bytes::new())
    }

    fn checkpoint(&self) -> Box<dyn Image> {
        let mut chunks = self.full.clone();
        chunks.push(Arc::new(self.last.clone()));
        Box::new(LedgerImage(chunks))
    }

    fn restore(&mut self, checkpoint: &mut dyn Read) -> Result<(), Damaged> {
        *self = Self::default();
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_COMMANDS * COMMAND_LEN);
            checkpoint.take((CHUNK_COMMANDS * COMMAND_LEN) as u64).read_to_end(&mut chunk)?;
            self.count += (chunk.len() / COMMAND_LEN) as u64;
            if chunk.len() < CHUNK_COMMANDS * COMMAND_LEN {
                self.last = chunk;
                return Ok(());
            }
            self.full.push(Arc::new(chunk));
        }
    }
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("start the runtime")?;
    let scratch = scratch_in(&options.dir)?;
    let mut results = Results::default();
    let wanted = |name: &str| options.only.as_deref().is_none_or(|only| only == name);
    runtime.block_on(async {
        let world = World::real();
        if wanted("rates") {
            rates(&world, scratch.path(), options, &mut results).await?;
        }
        if wanted("idle") {
            idle(&world, &scratch.path().join("idle"), options.groups, &mut results).await?;
        }
        if wanted("behind") {
            behind(&world, &scratch.path().join("behind"), options.behind, &mut results).await?;
        }
        anyhow::Ok(())
    })?;
    print(&results, options.json)
}

fn print(results: &Results, json: bool) -> Result<()> {
    let value = serde_json::to_value(results)?;
    if json {
        println!("{value:#}");
        return Ok(());
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        if let Some(number) = value.as_f64() {
            println!("{:36} {number:>14.2}", name.replace('_', " "));
        }
    }
    Ok(())
}

fn config(dir: &Path, group: u64, me: NodeId) -> GroupConfig {
    let nodes = (1..=NODES).map(NodeId).collect();
    GroupConfig::new(CLUSTER, GroupId(group), me, nodes, dir.join(format!("node-{me}")))
}

async fn open(world: &World, mesh: &LocalMesh, dir: &Path, me: NodeId) -> Result<Host<Ledger>> {
    Ok(Host::open(world, config(dir, 1, me), Ledger::default(), mesh.transport(me)).await?)
}

async fn leader(world: &World, hosts: &BTreeMap<NodeId, Host<Ledger>>) -> Result<NodeId> {
    let deadline = default_deadline(world);
    loop {
        for (node, host) in hosts {
            if host.role().borrow().is_ready_leader() {
                return Ok(*node);
            }
        }
        if world.clock.now() > deadline {
            bail!("no leader was elected");
        }
        world.clock.sleep(Duration::from_millis(5)).await;
    }
}

fn default_deadline(world: &World) -> Time {
    world.clock.now() + Duration::from_secs(60)
}

fn command(number: u64) -> Bytes {
    Bytes::copy_from_slice(&u128::from(number).to_le_bytes())
}

async fn rates(world: &World, dir: &Path, options: &Options, results: &mut Results) -> Result<()> {
    let time = Duration::from_secs(options.seconds);
    let mesh = LocalMesh::new(world);
    let mut hosts = BTreeMap::new();
    for node in (1..=NODES).map(NodeId) {
        hosts.insert(node, open(world, &mesh, &dir.join("rates"), node).await?);
    }
    let host = hosts[&leader(world, &hosts).await?].clone();
    // Measure the baseline before and after, because disk speed drifts.
    let before = append_stream(&dir.join("stream-1"), time / 2)?;
    let one = clients(world, &host, 1, time).await?;
    let after = append_stream(&dir.join("stream-2"), time / 2)?;
    let stream = f64::midpoint(before, after);
    let many = clients(world, &host, 256, time).await?;
    results.append_stream_per_second = Some(stream);
    results.one_client_per_second = Some(one);
    results.one_client_percent_of_stream = Some(one / stream * 100.0);
    results.many_clients = Some(256);
    results.many_clients_per_second = Some(many);
    for host in hosts.values() {
        host.stop().await;
    }
    Ok(())
}

/// Commands per second from `count` closed-loop clients.
async fn clients(world: &World, host: &Host<Ledger>, count: u64, time: Duration) -> Result<f64> {
    let (stopping, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let deadline = default_deadline(world);
    let started = Instant::now();
    let clients = (0..count).map(|number| {
        let (host, stopping, done) = (host.clone(), stopping.clone(), done.clone());
        tokio::spawn(async move {
            while !stopping.load(Ordering::Relaxed) {
                host.propose(command(number), deadline).await?;
                done.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, replica::Error>(())
        })
    });
    let clients: Vec<_> = clients.collect();
    world.clock.sleep(time).await;
    stopping.store(true, Ordering::Relaxed);
    for client in clients {
        client.await??;
    }
    Ok(done.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64())
}

/// Measures the time and memory that one node needs to catch up on `count` missed commands.
async fn behind(world: &World, dir: &Path, count: u64, results: &mut Results) -> Result<()> {
    let mesh = LocalMesh::new(world);
    let mut hosts = BTreeMap::new();
    for node in (1..=NODES).map(NodeId) {
        hosts.insert(node, open(world, &mesh, dir, node).await?);
    }
    let first = leader(world, &hosts).await?;
    let lagging = NodeId(first.0 % NODES + 1);
    if let Some(host) = hosts.remove(&lagging) {
        host.stop().await;
    }
    let host = hosts[&first].clone();
    let (next, deadline) =
        (Arc::new(AtomicU64::new(0)), world.clock.now() + Duration::from_secs(600));
    let fill = (0..512).map(|_| {
        let (host, next) = (host.clone(), next.clone());
        tokio::spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return Ok::<_, replica::Error>(());
                }
                host.propose(command(number), deadline).await?;
            }
        })
    });
    for client in fill.collect::<Vec<_>>() {
        client.await??;
    }
    // Let the last checkpoint finish writing.
    world.clock.sleep(Duration::from_secs(1)).await;
    let baseline = resident_memory()?;
    let started = Instant::now();
    let joined = open(world, &mesh, dir, lagging).await?;
    let mut peak = baseline;
    while joined.with(|ledger| ledger.count) < count {
        peak = peak.max(resident_memory()?);
        if started.elapsed() > Duration::from_secs(120) {
            bail!("the follower did not catch up: {:?}", joined.status());
        }
        world.clock.sleep(Duration::from_millis(5)).await;
    }
    results.behind_commands = Some(count);
    results.behind_seconds = Some(started.elapsed().as_secs_f64());
    results.behind_memory_mib = Some(mib(peak.max(resident_memory()?).saturating_sub(baseline)));
    joined.stop().await;
    for host in hosts.values() {
        host.stop().await;
    }
    Ok(())
}

/// Measures three nodes with many idle groups, connected by sockets.
async fn idle(world: &World, dir: &Path, groups: u64, results: &mut Results) -> Result<()> {
    fs::create_dir_all(dir)?;
    let baseline = resident_memory()?;
    let address = |node: NodeId| Address::Unix(dir.join(format!("socket-{node}")));
    let addresses: BTreeMap<_, _> =
        (1..=NODES).map(|node| (NodeId(node), address(NodeId(node)))).collect();
    let mut kept = Vec::new();
    let mut first = BTreeMap::new();
    for me in (1..=NODES).map(NodeId) {
        let identity = Identity::new(CLUSTER, me, Role::Coordinator);
        let mesh = Mesh::new(world, identity, &addresses);
        let server = wire::Server::new(world, identity).service(mesh.service());
        let serving = server.serve(&address(me)).await?;
        let data_dir = dir.join(format!("node-{me}"));
        let runtime = Runtime::open(world, identity, &data_dir, true).await?;
        let transport: Arc<dyn Transport> = mesh.clone();
        let mut hosts = Vec::new();
        for group in 1..=groups {
            let config = config(dir, group, me);
            let machine = Ledger::default();
            hosts.push(Host::open_on(world, &runtime, config, machine, transport.clone()).await?);
        }
        first.insert(me, hosts[0].clone());
        kept.push((mesh, serving, runtime, hosts));
    }
    leader(world, &first).await?;
    world.clock.sleep(Duration::from_secs(3)).await;
    let (cpu, started) = (cpu_time()?, Instant::now());
    world.clock.sleep(Duration::from_secs(10)).await;
    let share = (cpu_time()? - cpu).as_secs_f64() / started.elapsed().as_secs_f64();
    let all_led = kept.iter().flat_map(|(_, _, _, hosts)| hosts);
    let leaders = all_led.filter(|host| host.role().borrow().is_ready_leader()).count() as u64;
    if leaders != groups {
        bail!("{leaders} of {groups} groups have a leader");
    }
    results.idle_groups = Some(groups);
    results.idle_percent_of_core_per_node = Some(share * 100.0 / NODES as f64);
    results.idle_memory_mib_per_node =
        Some(mib(resident_memory()?.saturating_sub(baseline)) / NODES as f64);
    drop(first);
    for (_, _, runtime, hosts) in kept {
        for host in hosts {
            host.stop().await;
        }
        runtime.stop().await;
    }
    Ok(())
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

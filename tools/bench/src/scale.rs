//! Measures a real coordinator process with many simulated block servers and mounts.
//!
//! The process runs the volume map and the lock service on Raft and its log. The callers run in this
//! process and connect over TCP, so the figures include everything but the replication to followers.

use std::{
    fs,
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context as _, Result};
use clap::Args;
use launcher::{Launcher, free_ports};
use tokio::task::JoinSet;
use world::{Address, World};

use self::callers::{CLUSTER, Callers, SESSION_LEASE};
use crate::{
    cluster::find_program,
    measure::{cpu_time_of, resident_memory_of, scratch_in},
};

mod callers;

/// The name of the only process.
const COORDINATOR: &str = "coordinator";
/// The duration of each measured phase.
const PHASE: Duration = Duration::from_secs(20);
/// The callers of one kind start evenly within this time, which is that of their longest interval.
const RAMP: Duration = Duration::from_secs(10);

/// Options of the `scale` command.
#[derive(Args)]
pub(crate) struct Options {
    /// The numbers of block servers.
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000")]
    servers: Vec<u64>,
    /// The number of mounts for each block server.
    #[arg(long, default_value_t = 10)]
    mounts_per_server: u64,
    /// The directory for the coordinator's data.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
}

/// A coordinator under load.
struct Run {
    servers: u64,
    coordinator_pid: u32,
    callers: Arc<Callers>,
    tasks: JoinSet<Result<()>>,
}

/// Starts the coordinator, and returns its process ID.
fn start_coordinator(
    launcher: &mut Launcher,
    address: &Address,
    servers: u64,
    lease: Duration,
) -> Result<u32> {
    let all = Vec::from_iter(1..=servers);
    let text = format!(
        "node = 1\ndir = \"data\"\nreplicas = 3\nservers = {all:?}\n[client]\ncluster = \"{CLUSTER}\"\n\
         lease = \"{lease:?}\"\ncoordinators = [{{ node = 1, address = \"{address}\" }}]\n"
    );
    launcher.configure(COORDINATOR, &text)?;
    let mut command = launcher.role_command("coordinator", COORDINATOR);
    launcher.start(COORDINATOR, command.env("PLUMERIA_LOG", "warn"))?;
    Ok(launcher.process_id(COORDINATOR)?)
}

/// The bytes that have crossed the loopback interface, with the headers of TCP and IP.
fn loopback_bytes() -> Result<u64> {
    let interfaces = fs::read_to_string("/proc/net/dev")?;
    let row = interfaces.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(row.and_then(|row| row.split_whitespace().next()).context("read /proc/net/dev")?.parse()?)
}

impl Run {
    /// Waits for `time`, and fails if a caller has.
    async fn wait(&mut self, time: Duration) -> Result<()> {
        self.callers.world.clock.sleep(time).await;
        while let Some(ended) = self.tasks.try_join_next() {
            ended??;
        }
        Ok(())
    }

    /// Prints the costs of one phase, which starts with `event`.
    async fn measure(
        &mut self,
        phase: &str,
        event: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let (pid, clock) = (self.coordinator_pid, Arc::clone(&self.callers.world.clock));
        let (cpu, bytes, started) = (cpu_time_of(pid)?, loopback_bytes()?, clock.now());
        self.callers.requests.store(0, Relaxed);
        event.await?;
        self.wait((started + PHASE).since(clock.now())).await?;
        let seconds = clock.now().since(started).as_secs_f64();
        let cpu = cpu_time_of(pid)?.saturating_sub(cpu).div_f64(seconds);
        println!(
            "{} servers, {phase}: {:.0} requests, {:.0} kB, {cpu:.1?} CPU ({:.1?} per server); {} MiB",
            self.servers,
            self.callers.requests.load(Relaxed) as f64 / seconds,
            (loopback_bytes()? - bytes) as f64 / 1e3 / seconds,
            cpu.div_f64(self.servers as f64),
            resident_memory_of(pid)? >> 20,
        );
        Ok(())
    }
}

async fn run_size(options: &Options, servers: u64) -> Result<()> {
    let world = World::real();
    let mut launcher = Launcher::new(find_program()?, scratch_in(&options.dir)?);
    let [port] = free_ports(Ipv4Addr::LOCALHOST)?;
    let address: Address = format!("127.0.0.1:{port}").parse()?;
    // No server may expire while the others register.
    let coordinator_pid = start_coordinator(&mut launcher, &address, servers, SESSION_LEASE * 100)?;
    let callers = Callers::new(&world, &address);
    callers.register(servers).await?;
    println!("{servers} servers: {:.1?} CPU to create the cluster", cpu_time_of(coordinator_pid)?);
    launcher.kill(COORDINATOR)?;

    let coordinator_pid = start_coordinator(&mut launcher, &address, servers, SESSION_LEASE)?;
    let version = callers.map_version().await?;
    let mut run =
        Run { servers, coordinator_pid, callers: Arc::clone(&callers), tasks: JoinSet::new() };
    for number in 1..=servers {
        let delay = (RAMP / 3).mul_f64(number as f64 / servers as f64);
        run.tasks.spawn(Arc::clone(&callers).run_server(number, delay));
    }
    run.wait(RAMP).await?;
    run.measure("no mounts", async { Ok(()) }).await?;

    let mounts = servers * options.mounts_per_server;
    for first in (0..mounts).step_by(callers::MOUNTS_PER_CONNECTION) {
        let delay = (RAMP * 2).mul_f64(first as f64 / mounts as f64);
        run.tasks.spawn(Arc::clone(&callers).run_mounts(first, version, delay));
    }
    run.wait(RAMP * 3).await?;
    run.measure(&format!("{mounts} idle mounts"), async { Ok(()) }).await?;
    run.measure("one server stops", callers.stop_server(1)).await?;
    callers.are_writing.store(true, Relaxed);
    run.measure(&format!("{mounts} writing mounts"), async { Ok(()) }).await
}

pub(crate) fn run(options: &Options) -> Result<()> {
    world::raise_descriptor_limit();
    println!("per second, over {PHASE:?}; the bytes are all traffic on the loopback interface");
    options.servers.iter().try_for_each(|servers| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(run_size(options, *servers))
    })
}

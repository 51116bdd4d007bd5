//! `plumeria-sim histories`: checks a running cluster's virtual disk for linearizability.

use std::{io::Write, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use anyhow::Context as _;
use blockstore::{
    map::{MapClient, MapService, RemoteMap},
    protocol::bulk::ConnectionPool,
};
use clap::Args;
use sim::targets::blocks::live_cluster::{Cluster, HistoryStats};
use wire::{ClusterId, Identity, NodeId, Role};
use world::World;

/// Arguments of the `histories` command.
#[derive(Args)]
pub(crate) struct Histories {
    /// The data directory of `plumeria dev --processes`.
    cluster: PathBuf,
    /// Number of concurrent histories, each with its own clients and sectors.
    #[arg(long, default_value_t = 10)]
    histories: u64,
    /// Duration of each history, in seconds.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn connect(world: &World, dir: &std::path::Path) -> anyhow::Result<Cluster> {
    let file = dir.join("run/client.toml");
    let text =
        std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    let client: toml::Table = text.parse()?;
    let cluster = client
        .get("cluster")
        .and_then(toml::Value::as_str)
        .context("client.toml has no cluster id")?;
    let cluster = ClusterId(u128::from_str_radix(cluster, 16)?);
    let me = Identity::new(cluster, NodeId(999), Role::Mount);
    let coordinators = client.get("coordinators").and_then(toml::Value::as_array);
    let mut peers = Vec::new();
    for peer in coordinators.context("client.toml lists no coordinators")? {
        let node = peer
            .get("node")
            .and_then(toml::Value::as_integer)
            .context("a coordinator has no node id")?;
        let address = peer
            .get("address")
            .and_then(toml::Value::as_str)
            .context("a coordinator has no address")?;
        let map = RemoteMap::new(world, me, &address.parse()?);
        peers.push((node.cast_unsigned(), Arc::new(map) as Arc<dyn MapService>));
    }
    let map = MapClient::new(world, peers);
    Ok(Cluster { world: world.clone(), map, lines: Arc::new(ConnectionPool::new(world, me)) })
}

/// Records and checks the histories, and prints a summary.
#[expect(
    clippy::disallowed_methods,
    reason = "the cluster and its clients are real, not simulated"
)]
pub(crate) fn run(out: &mut impl Write, arguments: &Histories) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let cluster = connect(&World::real(), &arguments.cluster)?;
        let time = Duration::from_secs(arguments.seconds);
        let seeds = arguments.seed..arguments.seed + arguments.histories;
        let running: Vec<_> = seeds
            .map(|seed| {
                let cluster = cluster.clone();
                (seed, tokio::spawn(async move { cluster.history(seed, time).await }))
            })
            .collect();
        let (mut all, mut code) = (HistoryStats::default(), ExitCode::SUCCESS);
        for (seed, history) in running {
            match history.await? {
                Ok(stats) => {
                    all.operations += stats.operations;
                    all.unknown += stats.unknown;
                    all.fenced += stats.fenced;
                }
                Err(reason) => {
                    writeln!(out, "history {seed}: {reason}")?;
                    code = ExitCode::FAILURE;
                }
            }
        }
        let HistoryStats { operations, unknown, fenced } = all;
        writeln!(
            out,
            "{} histories, {operations} operations, {unknown} with unknown outcome, {fenced} \
             sessions fenced",
            arguments.histories
        )?;
        Ok(code)
    })
}

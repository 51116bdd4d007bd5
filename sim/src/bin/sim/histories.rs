//! `plumeria-sim histories`: finds a running cluster by its data directory and has histories of its virtual disk judged.

use std::{io::Write, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use anyhow::Context as _;
use blockstore::{
    bulk::Lines,
    map::{MapClient, MapService, MapWire},
};
use clap::Args;
use sim::targets::blocks::live_cluster::{Cluster, Judged};
use wire::{ClusterId, Identity, NodeId, Role};
use world::World;

/// Clients of the virtual disk of a running cluster, and whether there is an order of what they saw.
#[derive(Args)]
pub(crate) struct Histories {
    /// The data directory of `plumeria dev --processes`.
    cluster: PathBuf,
    /// So many at the same time, each with clients and sectors of its own.
    #[arg(long, default_value_t = 10)]
    histories: u64,
    /// How long they write and read.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn find(world: &World, dir: &std::path::Path) -> anyhow::Result<Cluster> {
    let file = dir.join("run/client.toml");
    let text =
        std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    let client: toml::Table = text.parse()?;
    let cluster =
        client.get("cluster").and_then(toml::Value::as_str).context("the cluster's id")?;
    let cluster = ClusterId(u128::from_str_radix(cluster, 16)?);
    let me = Identity::new(cluster, NodeId(999), Role::Mount);
    let coordinators = client.get("coordinators").and_then(toml::Value::as_array);
    let mut peers = Vec::new();
    for peer in coordinators.context("its coordinators")? {
        let node = peer.get("node").and_then(toml::Value::as_integer).context("a node")?;
        let address = peer.get("address").and_then(toml::Value::as_str).context("an address")?;
        let map = MapWire::new(world, me, &address.parse()?);
        peers.push((node.cast_unsigned(), Arc::new(map) as Arc<dyn MapService>));
    }
    let map = MapClient::new(world, peers);
    Ok(Cluster { world: world.clone(), map, lines: Arc::new(Lines::new(world, me)) })
}

/// Has them judged, and tells.
#[expect(clippy::disallowed_methods, reason = "the cluster is a real one, and so are the clients")]
pub(crate) fn run(out: &mut impl Write, wanted: &Histories) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let cluster = find(&World::real(), &wanted.cluster)?;
        let time = Duration::from_secs(wanted.seconds);
        let seeds = wanted.seed..wanted.seed + wanted.histories;
        let running: Vec<_> = seeds
            .map(|seed| {
                let cluster = cluster.clone();
                (seed, tokio::spawn(async move { cluster.history(seed, time).await }))
            })
            .collect();
        let (mut all, mut code) = (Judged::default(), ExitCode::SUCCESS);
        for (seed, history) in running {
            match history.await? {
                Ok(judged) => {
                    all.operations += judged.operations;
                    all.unknown += judged.unknown;
                    all.fenced += judged.fenced;
                }
                Err(what) => {
                    writeln!(out, "history {seed}: {what}")?;
                    code = ExitCode::FAILURE;
                }
            }
        }
        let Judged { operations, unknown, fenced } = all;
        writeln!(
            out,
            "{} histories, {operations} operations, {unknown} without an answer, {fenced} sessions fenced",
            wanted.histories
        )?;
        Ok(code)
    })
}

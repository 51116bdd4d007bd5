//! How reads spread over clean replicas, and what one costs a replica, by its place in the chain.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use blockstore::{
    message::{Dial, Freshness, Reply, Request, Service, Unanswered},
    place::ServerId,
};
use parking_lot::Mutex;
use serde_json::json;
use world::{Address, Time};

use super::{
    Numbers, PAGE,
    cluster::{Processes, VOLUME, Way},
    load::{drive, scattered},
    put, short,
};
use crate::gauge::used_by;

/// Members are asked in turn, so often: the pace of a machine changes from second to second.
const TURNS: u32 = 30;
/// A turn that is so much too long has measured something else than reads.
const HELD_UP: Duration = Duration::from_secs(1);

type Counts = Arc<Mutex<BTreeMap<u64, u64>>>;

/// Counts the reads that each server answers.
struct Counting {
    lines: Arc<dyn Dial>,
    counts: Counts,
}

struct Counted {
    service: Arc<dyn Service>,
    server: u64,
    counts: Counts,
}

impl Dial for Counting {
    fn dial(&self, server: ServerId, address: &Address) -> Arc<dyn Service> {
        let service = self.lines.dial(server, address);
        Arc::new(Counted { service, server: server.0, counts: Arc::clone(&self.counts) })
    }
}

#[async_trait]
impl Service for Counted {
    async fn call(&self, request: Request, deadline: Time) -> Result<Reply, Unanswered> {
        let reply = self.service.call(request, deadline).await?;
        if matches!(reply, Reply::Data { .. }) {
            *self.counts.lock().entry(self.server).or_default() += 1;
        }
        Ok(reply)
    }
}

pub(super) async fn measure(
    cluster: &Processes,
    mib: u64,
    time: Duration,
    numbers: &mut Numbers,
) -> Result<()> {
    let counts = Counts::default();
    let lines = Counting { lines: Arc::clone(&cluster.way.lines), counts: Arc::clone(&counts) };
    let way = Way { lines: Arc::new(lines), ..cluster.way.clone() };
    let disk = way.open(50).await?;
    scattered(&disk, mib, time).await?;
    let counts = counts.lock().clone();
    let all: u64 = counts.values().sum();
    let shares: Vec<f64> = counts.values().map(|n| short(*n as f64 * 100.0 / all as f64)).collect();
    put(numbers, "share_of_reads_percent", json!(shares));
    put(numbers, "read_cpu_us_from_head_to_tail", json!(costs(cluster, time).await?));
    Ok(())
}

/// Processor time for a read of 4 KiB at each member of one chain, head first.
async fn costs(cluster: &Processes, time: Duration) -> Result<Vec<f64>> {
    let (way, pids) = (&cluster.way, cluster.pids());
    let soon = way.world.clock.now() + Duration::from_secs(5);
    let chart = way.map.chart(0, soon).await?.context("a chart")?;
    let chain = chart.chain(chart.group_of(VOLUME, 0)).context("a chain")?;
    let mut sums = vec![(Duration::ZERO, 0); chain.members.len()];
    for (place, member) in (0..TURNS).flat_map(|_| chain.members.iter().enumerate()) {
        let service = way.lines.dial(member.server, &member.address);
        let (group, version, world) = (chain.group, chain.version, way.world.clone());
        let read = move |at: u64| {
            let (service, deadline) =
                (Arc::clone(&service), world.clock.now() + Duration::from_secs(5));
            let request = Request::Read {
                group,
                chain: version,
                volume: VOLUME,
                offset: at % 4096 * PAGE,
                length: PAGE as u32,
                freshness: Freshness::Strong,
            };
            async move {
                let reply = service.call(request, deadline).await?;
                ensure!(matches!(reply, Reply::Data { .. }), "{reply:?}");
                Ok(())
            }
        };
        let pid = pids.get(&member.server.0).context("it runs")?;
        let (before, begun) = (used_by(*pid)?, Instant::now());
        let reads = drive(32, time / TURNS, read).await?.len();
        let used = used_by(*pid)? - before;
        ensure!(begun.elapsed() < time / TURNS + HELD_UP, "the reads were held up");
        sums[place] = (sums[place].0 + used, sums[place].1 + reads);
    }
    Ok(sums
        .into_iter()
        .map(|(used, reads)| short(used.as_secs_f64() * 1e6 / reads as f64))
        .collect())
}

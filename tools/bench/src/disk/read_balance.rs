//! Measures how reads spread over a chain's replicas, and their CPU cost at each chain position.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use blockstore::{
    ids::ServerId,
    protocol::{
        message::Freshness,
        request::{Read, Reply, Request},
        service::{Dial, Service, Unanswered},
    },
};
use parking_lot::Mutex;
use serde_json::json;
use world::{Address, Time};

use super::{
    PAGE, Results,
    cluster::{Connector, Processes, VOLUME},
    load::{random_reads, run_for},
    put, round2,
};
use crate::measure::cpu_time_of;

/// The members are measured in this many alternating turns, because machine speed drifts.
const TURNS: u32 = 30;
/// A turn that overruns by this much was stalled, and its measurement is invalid.
const MAX_OVERRUN: Duration = Duration::from_secs(1);

type Counts = Arc<Mutex<BTreeMap<u64, u64>>>;

/// Counts the reads that each server answers.
struct Counting {
    dialer: Arc<dyn Dial>,
    counts: Counts,
}

struct Counted {
    service: Arc<dyn Service>,
    server: u64,
    counts: Counts,
}

impl Dial for Counting {
    fn dial(&self, server: ServerId, address: &Address) -> Arc<dyn Service> {
        let service = self.dialer.dial(server, address);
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
    results: &mut Results,
) -> Result<()> {
    let counts = Counts::default();
    let dialer =
        Counting { dialer: Arc::clone(&cluster.connector.dialer), counts: Arc::clone(&counts) };
    let connector = Connector { dialer: Arc::new(dialer), ..cluster.connector.clone() };
    let disk = connector.open(50).await?;
    random_reads(&disk, mib, time).await?;
    let counts = counts.lock().clone();
    let all: u64 = counts.values().sum();
    let shares: Vec<f64> =
        counts.values().map(|n| round2(*n as f64 * 100.0 / all as f64)).collect();
    put(results, "share_of_reads_percent", json!(shares));
    put(results, "read_cpu_us_from_head_to_tail", json!(costs(cluster, time).await?));
    Ok(())
}

/// CPU time in microseconds per 4 KiB read on each member of one chain, head first.
async fn costs(cluster: &Processes, time: Duration) -> Result<Vec<f64>> {
    let (connector, pids) = (&cluster.connector, cluster.pids());
    let deadline = connector.world.clock.now() + Duration::from_secs(5);
    let view = connector.map.view(0, deadline).await?.context("no volume map")?;
    let chain = view.chain(view.group_of(VOLUME, 0)).context("the group has no chain")?;
    let mut sums = vec![(Duration::ZERO, 0); chain.members.len()];
    for (position, member) in (0..TURNS).flat_map(|_| chain.members.iter().enumerate()) {
        let service = connector.dialer.dial(member.server, &member.address);
        let (group, version, world) = (chain.group, chain.version, connector.world.clone());
        let read = move |at: u64| {
            let (service, deadline) =
                (Arc::clone(&service), world.clock.now() + Duration::from_secs(5));
            let request = Request::Read(Read {
                group,
                chain: version,
                volume: VOLUME,
                offset: at % 4096 * PAGE,
                length: PAGE as u32,
                freshness: Freshness::Strong,
            });
            async move {
                let reply = service.call(request, deadline).await?;
                ensure!(matches!(reply, Reply::Data { .. }), "{reply:?}");
                Ok(())
            }
        };
        let pid = pids.get(&member.server.0).context("the server is not running")?;
        let (before, started) = (cpu_time_of(*pid)?, Instant::now());
        let reads = run_for(32, time / TURNS, read).await?.len();
        let used = cpu_time_of(*pid)? - before;
        ensure!(started.elapsed() < time / TURNS + MAX_OVERRUN, "the reads stalled");
        sums[position] = (sums[position].0 + used, sums[position].1 + reads);
    }
    Ok(sums
        .into_iter()
        .map(|(used, reads)| round2(used.as_secs_f64() * 1e6 / reads as f64))
        .collect())
}

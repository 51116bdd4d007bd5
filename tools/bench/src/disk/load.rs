//! Load generators that record latencies, and the saturation test.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use blockstore::{Durability, Offset, VirtualDisk, client::Client};
use bytes::Bytes;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};

use super::{MIB, PAGE, Results, cluster::Connector, put, round2};

/// Reproducible, incompressible bytes.
pub(super) fn random_bytes(length: usize, seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; length];
    SplitMix64::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// Throughput in MB/s.
pub(super) fn mb_per_second(bytes: u64, time: Duration) -> f64 {
    bytes as f64 / 1e6 / time.as_secs_f64()
}

/// Runs `depth` workers that call `call` with 0, 1, 2, ... while `keep_going` holds. Returns the
/// latencies.
pub(super) async fn run_workers<F, W>(
    depth: u64,
    keep_going: impl Fn(u64) -> bool + Clone + Send + 'static,
    call: F,
) -> Result<Vec<Duration>>
where
    F: Fn(u64) -> W + Clone + Send + 'static,
    W: Future<Output = Result<()>> + Send,
{
    let next = Arc::new(AtomicU64::new(0));
    let run_workers = (0..depth).map(|_| {
        let (next, keep_going, call) = (Arc::clone(&next), keep_going.clone(), call.clone());
        tokio::spawn(async move {
            let mut times = Vec::new();
            loop {
                let number = next.fetch_add(1, Relaxed);
                if !keep_going(number) {
                    return anyhow::Ok(times);
                }
                let started = Instant::now();
                call(number).await?;
                times.push(started.elapsed());
            }
        })
    });
    let mut all = Vec::new();
    for caller in run_workers.collect::<Vec<_>>() {
        all.extend(caller.await??);
    }
    Ok(all)
}

/// Calls `call` at queue depth `depth` for the duration `time`.
pub(super) async fn run_for<F, W>(depth: u64, time: Duration, call: F) -> Result<Vec<Duration>>
where
    F: Fn(u64) -> W + Clone + Send + 'static,
    W: Future<Output = Result<()>> + Send,
{
    let started = Instant::now();
    run_workers(depth, move |_| started.elapsed() < time, call).await
}

/// Calls `call` `count` times at queue depth `depth`.
pub(super) async fn run_times<F, W>(count: u64, depth: u64, call: F) -> Result<()>
where
    F: Fn(u64) -> W + Clone + Send + 'static,
    W: Future<Output = Result<()>> + Send,
{
    run_workers(depth, move |number| number < count, call).await.map(drop)
}

/// Reads random 4 KiB pages from the first `mib` MiB at queue depth 32. Returns the latencies.
pub(super) async fn random_reads(
    disk: &Arc<Client>,
    mib: u64,
    time: Duration,
) -> Result<Vec<Duration>> {
    let disk = Arc::clone(disk);
    let read = move |at: u64| {
        let disk = Arc::clone(&disk);
        let offset = Offset(at.wrapping_mul(0x9e37_79b9_7f4a_7c15) % (mib * MIB / PAGE) * PAGE);
        async move { anyhow::Ok(disk.read(offset, PAGE).await.map(drop)?) }
    };
    run_for(32, time, read).await
}

/// Saturates the cluster with six clients, each with 32 MiB of writes and 32 MiB of reads in
/// flight.
pub(super) async fn saturate(
    connector: &Connector,
    time: Duration,
    results: &mut Results,
) -> Result<()> {
    let block = Bytes::from(random_bytes(MIB as usize, 9));
    let mut clients = Vec::new();
    for client in 0..6 {
        let disk = connector.open(100 + client).await?;
        let (writer, bytes) = (Arc::clone(&disk), block.clone());
        let write = move |at: u64| {
            let (disk, bytes) = (Arc::clone(&writer), bytes.clone());
            let offset = Offset(((2 + client) << 40) + at % 256 * MIB);
            async move { anyhow::Ok(disk.write(offset, vec![bytes], Durability::Later).await?) }
        };
        let read = move |at: u64| {
            let disk = Arc::clone(&disk);
            async move { anyhow::Ok(disk.read(Offset(at % 256 * MIB), MIB).await.map(drop)?) }
        };
        clients
            .push((tokio::spawn(run_for(32, time, write)), tokio::spawn(run_for(32, time, read))));
    }
    let (mut writes, mut reads) = (Vec::new(), Vec::new());
    for (writing, reading) in clients {
        writes.extend(writing.await??);
        reads.extend(reading.await??);
    }
    let worst = writes.iter().chain(&reads).max().copied().unwrap_or_default();
    put(results, "load_write_mb_s", round2(mb_per_second(writes.len() as u64 * MIB, time)));
    put(results, "load_read_mb_s", round2(mb_per_second(reads.len() as u64 * MIB, time)));
    put(results, "load_longest_ms", worst.as_millis() as u64);
    Ok(())
}

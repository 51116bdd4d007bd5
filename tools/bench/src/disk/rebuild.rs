//! Measures the backfill of a server that lost its disk, while a client runs I/O.

use std::{
    fs,
    io::{self, Read as _},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use blockstore::{Durability, Offset, VirtualDisk, client::Client};
use bytes::Bytes;

use super::{
    MIB, Options, PAGE, Results,
    cluster::{Processes, SERVERS},
    load::{mb_per_second, random_bytes, run_workers},
    put, round2,
};
use crate::measure::{percentile, sequential_write_rate};

/// How long a rebuild may take.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(120);

/// The client writes `PAGES` pages from this offset, and reads as many from the start of the disk.
const WRITE_OFFSET: Offset = Offset(1 << 41);
const PAGES: u64 = 65_536;
/// The JSON keys of a round's results.
const RESULT_KEYS: [&str; 6] = [
    "disk_copy_mb_s",
    "rebuild_mb_s",
    "rebuild_of_disk_copy",
    "p99_us_calm",
    "p99_us_while_rebuilt",
    "p99_while_rebuilt_of_calm",
];

/// Runs several rounds and reports the medians.
pub(super) async fn measure(
    cluster: &mut Processes,
    dir: &Path,
    options: &Options,
    results: &mut Results,
) -> Result<()> {
    let disk = cluster.connector.open(60).await?;
    sequential_write_rate(&dir.join("raw"), options.mib)?;
    let mut rounds = Vec::new();
    for _ in 0..options.rebuilds.get() {
        rounds.push(round(cluster, &disk, dir, options.mib).await?);
    }
    for (index, name) in RESULT_KEYS.into_iter().enumerate() {
        rounds.sort_unstable_by(|one, other| one[index].total_cmp(&other[index]));
        put(results, name, round2(rounds[rounds.len() / 2][index]));
    }
    Ok(())
}

async fn round(
    cluster: &mut Processes,
    disk: &Arc<Client>,
    dir: &Path,
    mib: u64,
) -> Result<[f64; 6]> {
    let clock = Arc::clone(&cluster.connector.world.clock);
    evict_from_cache(dir)?;
    let baseline = p99(disk, async {
        clock.sleep(Duration::from_secs(3)).await;
        Ok(())
    })
    .await?;
    // Discard the client's writes, which would otherwise be copied without being counted.
    disk.discard(WRITE_OFFSET, PAGES * PAGE).await?;
    disk.flush().await?;
    cluster.destroy_server(SERVERS[2])?;
    // The chains resume when the lost server's lease expires. Exclude that pause from the rebuild.
    clock.sleep(Duration::from_secs(2)).await;
    disk.write(WRITE_OFFSET, vec![page()], Durability::Now).await?;
    evict_from_cache(dir)?;
    let copy = measure_copy_rate(dir, mib)?;
    let started = Instant::now();
    let busy = p99(disk, async {
        cluster.run(SERVERS[2])?;
        cluster.connector.wait_until_healthy(REBUILD_TIMEOUT).await
    })
    .await?;
    let rate = mb_per_second(mib * MIB, started.elapsed());
    // Delete only now: freeing space can keep a disk busy for a while.
    fs::remove_file(dir.join("copy"))?;
    clock.sleep(Duration::from_secs(1)).await;
    let [baseline, busy] = [baseline, busy].map(|time| time.as_micros() as f64);
    Ok([copy, rate, rate / copy, baseline, busy, busy / baseline])
}

fn page() -> Bytes {
    random_bytes(PAGE as usize, 1).into()
}

/// The p99 latency of a client's reads and durable writes while `meanwhile` runs.
async fn p99(disk: &Arc<Client>, meanwhile: impl Future<Output = Result<()>>) -> Result<Duration> {
    let (stop, disk) = (Arc::new(AtomicBool::new(false)), Arc::clone(disk));
    let (stopped, page) = (Arc::clone(&stop), page());
    let call = move |at: u64| {
        let (disk, page) = (Arc::clone(&disk), page.clone());
        let offset = at.wrapping_mul(0x9e37_79b9_7f4a_7c15) % PAGES * PAGE;
        async move {
            if at.is_multiple_of(4) {
                let offset = Offset(WRITE_OFFSET.0 + offset);
                return anyhow::Ok(disk.write(offset, vec![page], Durability::Now).await?);
            }
            Ok(disk.read(Offset(offset), PAGE).await.map(drop)?)
        }
    };
    let work = tokio::spawn(run_workers(4, move |_| !stopped.load(Relaxed), call));
    let done = meanwhile.await;
    stop.store(true, Relaxed);
    let times = work.await??;
    done?;
    Ok(percentile(times, 99))
}

/// Measures the disk's file copy rate in MB/s, including syncs. Evicts the cache after each step to
/// reuse the same memory, because a virtual machine may fault in fresh memory more slowly than its
/// disk fills it.
fn measure_copy_rate(dir: &Path, mib: u64) -> Result<f64> {
    let paths = ["raw", "copy"].map(|name| dir.join(name));
    let (from, mut to) = (fs::File::open(&paths[0])?, fs::File::create(&paths[1])?);
    let started = Instant::now();
    while io::copy(&mut (&from).take(64 * MIB), &mut to)? > 0 {
        to.sync_data()?;
        paths.iter().try_for_each(|path| evict_from_cache(path))?;
    }
    Ok(mb_per_second(mib * MIB, started.elapsed()))
}

/// Evicts the files under `path` from the page cache, since a real server caches little of its
/// disk.
fn evict_from_cache(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| evict_from_cache(&entry?.path()));
    }
    // A running server may have removed it.
    if let Ok(file) = fs::File::open(path) {
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

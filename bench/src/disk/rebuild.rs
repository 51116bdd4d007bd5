//! A server that lost its disk is filled again by the others, while a client works.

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
    MIB, Numbers, Options, PAGE,
    cluster::{Processes, SERVERS},
    load::{callers, noise, per_second},
    put, short,
};
use crate::gauge::{part, written};

/// How long a rebuild may take.
const PATIENCE: Duration = Duration::from_secs(120);

/// Where the client writes, and over so many pages; it reads as many from the start of the disk.
const WRITTEN: Offset = Offset(1 << 41);
const PAGES: u64 = 65_536;
/// What a round tells.
const NAMES: [&str; 6] = [
    "disk_copy_mb_s",
    "rebuild_mb_s",
    "rebuild_of_disk_copy",
    "p99_us_calm",
    "p99_us_while_rebuilt",
    "p99_while_rebuilt_of_calm",
];

/// The medians of some rounds.
pub(super) async fn measure(
    cluster: &mut Processes,
    dir: &Path,
    options: &Options,
    numbers: &mut Numbers,
) -> Result<()> {
    let disk = cluster.way.open(60).await?;
    written(&dir.join("raw"), options.mib)?;
    let mut rounds = Vec::new();
    for _ in 0..options.rebuilds.get() {
        rounds.push(round(cluster, &disk, dir, options.mib).await?);
    }
    for (place, name) in NAMES.into_iter().enumerate() {
        rounds.sort_unstable_by(|one, other| one[place].total_cmp(&other[place]));
        put(numbers, name, short(rounds[rounds.len() / 2][place]));
    }
    Ok(())
}

async fn round(
    cluster: &mut Processes,
    disk: &Arc<Client>,
    dir: &Path,
    mib: u64,
) -> Result<[f64; 6]> {
    let clock = Arc::clone(&cluster.way.world.clock);
    uncache(dir)?;
    let calm = p99(disk, async {
        clock.sleep(Duration::from_secs(3)).await;
        Ok(())
    })
    .await?;
    // What the client has written would be copied too, and not counted.
    disk.discard(WRITTEN, PAGES * PAGE).await?;
    disk.flush().await?;
    cluster.lose(SERVERS[2])?;
    // Its chains go on without it once its lease is over: that pause is no part of the rebuild.
    clock.sleep(Duration::from_secs(2)).await;
    disk.write(WRITTEN, vec![page()], Durability::Now).await?;
    uncache(dir)?;
    let copy = copied(dir, mib)?;
    let begun = Instant::now();
    let busy = p99(disk, async {
        cluster.run(SERVERS[2])?;
        cluster.way.whole(PATIENCE).await
    })
    .await?;
    let rate = per_second(mib * MIB, begun.elapsed());
    // Not before: a disk may be busy for a while with space that was given back.
    fs::remove_file(dir.join("copy"))?;
    clock.sleep(Duration::from_secs(1)).await;
    let [calm, busy] = [calm, busy].map(|time| time.as_micros() as f64);
    Ok([copy, rate, rate / copy, calm, busy, busy / calm])
}

fn page() -> Bytes {
    noise(PAGE as usize, 1).into()
}

/// What 99 percent of a client's reads and flagged writes stay below while something else is done.
async fn p99(disk: &Arc<Client>, meanwhile: impl Future<Output = Result<()>>) -> Result<Duration> {
    let (stop, disk) = (Arc::new(AtomicBool::new(false)), Arc::clone(disk));
    let (stopped, page) = (Arc::clone(&stop), page());
    let call = move |at: u64| {
        let (disk, page) = (Arc::clone(&disk), page.clone());
        let offset = at.wrapping_mul(0x9e37_79b9_7f4a_7c15) % PAGES * PAGE;
        async move {
            if at.is_multiple_of(4) {
                let offset = Offset(WRITTEN.0 + offset);
                return anyhow::Ok(disk.write(offset, vec![page], Durability::Now).await?);
            }
            Ok(disk.read(Offset(offset), PAGE).await.map(drop)?)
        }
    };
    let work = tokio::spawn(callers(4, move |_| !stopped.load(Relaxed), call));
    let done = meanwhile.await;
    stop.store(true, Relaxed);
    let times = work.await??;
    done?;
    Ok(part(times, 99))
}

/// MB a second at which the disk copies a file: read from it, and synced. Piece by piece through the same memory, since a
/// virtual machine may take longer to come by fresh memory than its disk to fill it.
fn copied(dir: &Path, mib: u64) -> Result<f64> {
    let paths = ["raw", "copy"].map(|name| dir.join(name));
    let (from, mut to) = (fs::File::open(&paths[0])?, fs::File::create(&paths[1])?);
    let begun = Instant::now();
    while io::copy(&mut (&from).take(64 * MIB), &mut to)? > 0 {
        to.sync_data()?;
        paths.iter().try_for_each(|path| uncache(path))?;
    }
    Ok(per_second(mib * MIB, begun.elapsed()))
}

/// Has the kernel drop what it keeps of the files at and below `path`: of a server's disk hardly anything is in memory.
fn uncache(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| uncache(&entry?.path()));
    }
    // A running server may have removed it.
    if let Ok(file) = fs::File::open(path) {
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

//! The virtual disk: three block servers with three copies, beside what the one disk below them does alone, measured in
//! the same run. What is called `inside` is of servers in this process; all else goes over TCP to real processes.

mod cluster;
mod load;
mod rebuild;
mod shares;

use std::{
    num::NonZeroU32,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Result;
use blockstore::{Durability, Offset, VirtualDisk, client::Client};
use bytes::Bytes;
use clap::Args;
use serde_json::{Map, Value, json};
use tokio::runtime::Builder;
use world::World;

use crate::gauge::{Scratch, middle, peak_of, synced_writes, written};
use cluster::{Inside, Processes};
use load::{drive, per_second};

const MIB: u64 = 1 << 20;
const PAGE: u64 = 4096;
/// MiB that small reads are spread over.
const HOT: u64 = 64;
/// Pages from one small write to the next, so that each has a block of its own. Those of a log follow each other.
const SCATTERED: u64 = 17;

/// What to measure, and where.
#[derive(Args)]
pub(crate) struct Options {
    /// A directory on the disk to be measured; not a tmpfs.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// How long each rate is measured.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// MiB that are written in order, read again, and rebuilt.
    #[arg(long, default_value_t = 512)]
    mib: u64,
    /// How often a server is lost and filled again; the medians count.
    #[arg(long, default_value = "3")]
    rebuilds: NonZeroU32,
    /// Measure only one: inside, sizes, small, shares, load or rebuild.
    #[arg(long)]
    only: Option<String>,
}

impl Options {
    fn wants(&self, name: &str) -> bool {
        self.only.as_deref().is_none_or(|only| only == name)
    }
}

type Numbers = Map<String, Value>;

fn put(numbers: &mut Numbers, name: &str, value: impl Into<Value>) {
    numbers.insert(name.to_owned(), value.into());
}

/// Two decimals are enough.
fn short(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// Measures and prints one object of JSON.
pub(crate) fn run(options: &Options) -> Result<()> {
    let scratch = Scratch::new(&options.dir)?;
    let runtime =
        |workers| Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    let processors = std::thread::available_parallelism()?.get();
    let mut numbers = Numbers::new();
    if options.wants("inside") {
        let own = runtime(processors)?.block_on(inside(&scratch.0, options))?;
        numbers.extend(own.into_iter().map(|(name, value)| (format!("inside_{name}"), value)));
    }
    // The clients leave half of the processors to the three servers that are measured.
    numbers.extend(runtime(processors.div_ceil(2))?.block_on(over_tcp(&scratch.0, options))?);
    println!("{:#}", Value::Object(numbers));
    Ok(())
}

async fn inside(dir: &Path, options: &Options) -> Result<Numbers> {
    let inside = Inside::start(&World::real(), &dir.join("inside")).await?;
    let disk = inside.way.open(1).await?;
    let (written, read) = in_order(&disk, options.mib).await?;
    let mut numbers = Numbers::new();
    put(&mut numbers, "write_mb_s", short(written));
    put(&mut numbers, "read_mb_s", short(read));
    put(&mut numbers, "read_again_mb_s", short(read_back(&disk, options.mib).await?));
    let time = Duration::from_secs(options.seconds);
    small(&disk, &dir.join("small"), (options.mib, time), &mut numbers).await?;
    drop(disk);
    inside.stop().await?;
    Ok(numbers)
}

async fn over_tcp(dir: &Path, options: &Options) -> Result<Numbers> {
    let world = World::real();
    let time = Duration::from_secs(options.seconds);
    let wanted = |name: &str| options.wants(name);
    let mut numbers = Numbers::new();
    if wanted("rebuild") {
        // On servers of its own, so that it is known how much they have.
        let mut cluster = Processes::start(&world, &dir.join("rebuild")).await?;
        in_order(&cluster.way.open(1).await?, options.mib).await?;
        rebuild::measure(&mut cluster, dir, options, &mut numbers).await?;
    }
    if !["sizes", "small", "shares", "load"].into_iter().any(wanted) {
        return Ok(numbers);
    }
    let cluster = Processes::start(&world, &dir.join("processes")).await?;
    let disk = cluster.way.open(1).await?;
    // What is read later is written here.
    let raw = written(&dir.join("raw"), options.mib)?;
    let (wrote, read) = in_order(&disk, options.mib).await?;
    let raw = f64::midpoint(raw, written(&dir.join("raw"), options.mib)?);
    put(&mut numbers, "raw_write_mb_s", short(raw));
    put(&mut numbers, "write_and_flush_mb_s", short(wrote));
    put(&mut numbers, "write_and_flush_of_a_third_of_raw", short(wrote / (raw / 3.0)));
    put(&mut numbers, "read_mb_s", short(read));
    put(&mut numbers, "read_again_mb_s", short(read_back(&disk, options.mib).await?));
    if wanted("small") {
        small(&disk, &dir.join("small"), (options.mib, time), &mut numbers).await?;
    }
    if wanted("shares") {
        shares::measure(&cluster, options.mib, time, &mut numbers).await?;
    }
    if wanted("load") {
        load::heavy(&cluster.way, time, &mut numbers).await?;
    }
    let peaks: Vec<u64> =
        cluster.pids().values().map(|pid| peak_of(*pid)).collect::<Result<_>>()?;
    put(&mut numbers, "server_memory_peak_mib", json!(peaks.iter().max().map(|most| most / MIB)));
    Ok(numbers)
}

/// Writes so many MiB in order, eight at a time, and flushes; then reads them again. MB a second of both.
async fn in_order(disk: &Arc<Client>, mib: u64) -> Result<(f64, f64)> {
    let (own, bytes) = (Arc::clone(disk), piece());
    let begun = Instant::now();
    load::each(mib, 8, move |at| {
        let (disk, bytes) = (Arc::clone(&own), bytes.clone());
        async move { anyhow::Ok(disk.write(Offset(at * MIB), vec![bytes], Durability::Later).await?) }
    })
    .await?;
    disk.flush().await?;
    let wrote = per_second(mib * MIB, begun.elapsed());
    Ok((wrote, read_back(disk, mib).await?))
}

fn piece() -> Bytes {
    load::noise(MIB as usize, 7).into()
}

/// MB a second at which what was written in order is read, four MiB at a time.
async fn read_back(disk: &Arc<Client>, mib: u64) -> Result<f64> {
    let (own, piece) = (Arc::clone(disk), piece());
    let begun = Instant::now();
    load::each(mib, 4, move |at| {
        let (disk, piece) = (Arc::clone(&own), piece.clone());
        async move {
            anyhow::ensure!(disk.read(Offset(at * MIB), MIB).await? == piece, "other bytes");
            Ok(())
        }
    })
    .await?;
    Ok(per_second(mib * MIB, begun.elapsed()))
}

/// Flagged writes and reads of 4 KiB.
async fn small(
    disk: &Arc<Client>,
    beside: &Path,
    (mib, time): (u64, Duration),
    numbers: &mut Numbers,
) -> Result<()> {
    let page = Bytes::from(load::noise(PAGE as usize, 3));
    // Behind what was written in order, over several chunks; so many pages from one to the next.
    let flagged = |stride: u64| {
        let (disk, page) = (Arc::clone(disk), page.clone());
        move |at: u64| {
            let (disk, page) = (Arc::clone(&disk), page.clone());
            let offset = Offset((stride << 44) + at % 65_536 * stride * PAGE);
            async move { anyhow::Ok(disk.write(offset, vec![page], Durability::Now).await?) }
        }
    };
    let local = middle(synced_writes(beside, 1, time / 2)?);
    let one = middle(drive(1, time, flagged(SCATTERED)).await?);
    let local = (local + middle(synced_writes(beside, 1, time / 2)?)) / 2;
    put(numbers, "local_synced_4k_us", local.as_micros() as u64);
    // What three servers on this one disk take before they have done anything else.
    let three = middle(synced_writes(beside, 3, time / 2)?);
    put(numbers, "three_synced_4k_of_local", short(three.as_secs_f64() / local.as_secs_f64()));
    put(numbers, "flagged_4k_us", one.as_micros() as u64);
    put(numbers, "flagged_4k_of_local", short(one.as_secs_f64() / local.as_secs_f64()));
    for (name, stride) in [
        ("flagged_4k_per_second_depth_32", SCATTERED),
        ("flagged_4k_in_order_per_second_depth_32", 1),
    ] {
        let many = drive(32, time, flagged(stride)).await?.len() as f64;
        put(numbers, name, short(many / time.as_secs_f64()));
    }
    // The first reads bring them into the servers' memory: what their disk can do is not the question.
    for name in ["read_4k_cold_per_second_depth_32", "read_4k_per_second_depth_32"] {
        let reads = load::scattered(disk, mib.min(HOT), time).await?.len() as f64;
        put(numbers, name, short(reads / time.as_secs_f64()));
    }
    Ok(())
}

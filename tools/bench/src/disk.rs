//! Benchmarks the virtual disk on three block servers with three replicas, next to the raw speed of
//! the underlying disk in the same run.
//!
//! Results prefixed `inside_` use in-process servers. All others use separate processes over TCP.

mod cluster;
mod load;
mod read_balance;
mod rebuild;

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

use crate::measure::{median, peak_memory_of, scratch_in, sequential_write_rate, synced_writes};
use cluster::{InProcess, Processes};
use load::{mb_per_second, run_for};

const MIB: u64 = 1 << 20;
const PAGE: u64 = 4096;
/// The size of the region that small reads cover, in MiB.
const READ_REGION_MIB: u64 = 64;
/// The stride of scattered writes, in pages, chosen so that each hits a different block.
const SCATTERED_STRIDE: u64 = 17;

/// Options of the virtual disk benchmark.
#[derive(Args)]
pub(crate) struct Options {
    /// A directory on the disk to be measured; not a tmpfs.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Duration of each rate measurement.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// MiB to write sequentially, read back and rebuild.
    #[arg(long, default_value_t = 512)]
    mib: u64,
    /// Number of rebuild rounds; the medians are reported.
    #[arg(long, default_value = "3")]
    rebuilds: NonZeroU32,
    /// Run only one part: inside, sizes, small, shares, load or rebuild.
    #[arg(long)]
    only: Option<String>,
}

impl Options {
    fn wants(&self, name: &str) -> bool {
        self.only.as_deref().is_none_or(|only| only == name)
    }
}

type Results = Map<String, Value>;

fn put(results: &mut Results, name: &str, value: impl Into<Value>) {
    results.insert(name.to_owned(), value.into());
}

/// Rounds to two decimals.
fn round2(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// Runs the benchmark and prints one JSON object.
pub(crate) fn run(options: &Options) -> Result<()> {
    let scratch = scratch_in(&options.dir)?;
    let runtime =
        |workers| Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    let processors = std::thread::available_parallelism()?.get();
    let mut results = Results::new();
    if options.wants("inside") {
        let shared = runtime(processors)?.block_on(inside(scratch.path(), options))?;
        results.extend(shared.into_iter().map(|(name, value)| (format!("inside_{name}"), value)));
    }
    // The clients leave half of the processors to the three servers that are measured.
    results.extend(runtime(processors.div_ceil(2))?.block_on(over_tcp(scratch.path(), options))?);
    println!("{:#}", Value::Object(results));
    Ok(())
}

async fn inside(dir: &Path, options: &Options) -> Result<Results> {
    let inside = InProcess::start(&World::real(), &dir.join("inside")).await?;
    let disk = inside.connector.open(1).await?;
    let (write_rate, read) = sequential_io(&disk, options.mib).await?;
    let mut results = Results::new();
    put(&mut results, "write_mb_s", round2(write_rate));
    put(&mut results, "read_mb_s", round2(read));
    put(&mut results, "read_again_mb_s", round2(read_back(&disk, options.mib).await?));
    let time = Duration::from_secs(options.seconds);
    small(&disk, &dir.join("small"), (options.mib, time), &mut results).await?;
    drop(disk);
    inside.stop().await?;
    Ok(results)
}

async fn over_tcp(dir: &Path, options: &Options) -> Result<Results> {
    let world = World::real();
    let time = Duration::from_secs(options.seconds);
    let wanted = |name: &str| options.wants(name);
    let mut results = Results::new();
    if wanted("rebuild") {
        // Use a separate cluster, so that the amount of data to rebuild is known.
        let mut cluster = Processes::start(&world, &dir.join("rebuild")).await?;
        sequential_io(&cluster.connector.open(1).await?, options.mib).await?;
        rebuild::measure(&mut cluster, dir, options, &mut results).await?;
    }
    if !["sizes", "small", "shares", "load"].into_iter().any(wanted) {
        return Ok(results);
    }
    let cluster = Processes::start(&world, &dir.join("processes")).await?;
    let disk = cluster.connector.open(1).await?;
    // This also writes the data that later parts read.
    let raw = sequential_write_rate(&dir.join("raw"), options.mib)?;
    let (wrote, read) = sequential_io(&disk, options.mib).await?;
    let raw = f64::midpoint(raw, sequential_write_rate(&dir.join("raw"), options.mib)?);
    put(&mut results, "raw_write_mb_s", round2(raw));
    put(&mut results, "write_and_flush_mb_s", round2(wrote));
    put(&mut results, "write_and_flush_of_a_third_of_raw", round2(wrote / (raw / 3.0)));
    put(&mut results, "read_mb_s", round2(read));
    put(&mut results, "read_again_mb_s", round2(read_back(&disk, options.mib).await?));
    if wanted("small") {
        small(&disk, &dir.join("small"), (options.mib, time), &mut results).await?;
    }
    if wanted("shares") {
        read_balance::measure(&cluster, options.mib, time, &mut results).await?;
    }
    if wanted("load") {
        load::saturate(&cluster.connector, time, &mut results).await?;
    }
    let peaks: Vec<u64> =
        cluster.pids().values().map(|pid| peak_memory_of(*pid)).collect::<Result<_>>()?;
    put(&mut results, "server_memory_peak_mib", json!(peaks.iter().max().map(|peak| peak / MIB)));
    Ok(results)
}

/// Writes `mib` MiB sequentially at queue depth 8, flushes, and reads them back. Returns both rates
/// in MB/s.
async fn sequential_io(disk: &Arc<Client>, mib: u64) -> Result<(f64, f64)> {
    let (shared, bytes) = (Arc::clone(disk), test_block());
    let started = Instant::now();
    load::run_times(mib, 8, move |at| {
        let (disk, bytes) = (Arc::clone(&shared), bytes.clone());
        async move { anyhow::Ok(disk.write(Offset(at * MIB), vec![bytes], Durability::Later).await?) }
    })
    .await?;
    disk.flush().await?;
    let wrote = mb_per_second(mib * MIB, started.elapsed());
    Ok((wrote, read_back(disk, mib).await?))
}

fn test_block() -> Bytes {
    load::random_bytes(MIB as usize, 7).into()
}

/// Reads the sequential data at queue depth 4, and returns MB/s.
async fn read_back(disk: &Arc<Client>, mib: u64) -> Result<f64> {
    let (shared, test_block) = (Arc::clone(disk), test_block());
    let started = Instant::now();
    load::run_times(mib, 4, move |at| {
        let (disk, test_block) = (Arc::clone(&shared), test_block.clone());
        async move {
            anyhow::ensure!(
                disk.read(Offset(at * MIB), MIB).await? == test_block,
                "read returned wrong data"
            );
            Ok(())
        }
    })
    .await?;
    Ok(mb_per_second(mib * MIB, started.elapsed()))
}

/// Measures durable 4 KiB writes and 4 KiB reads.
async fn small(
    disk: &Arc<Client>,
    baseline_path: &Path,
    (mib, time): (u64, Duration),
    results: &mut Results,
) -> Result<()> {
    let page = Bytes::from(load::random_bytes(PAGE as usize, 3));
    // Write beyond the sequential data, across several chunks, `stride` pages apart.
    let durable_write = |stride: u64| {
        let (disk, page) = (Arc::clone(disk), page.clone());
        move |at: u64| {
            let (disk, page) = (Arc::clone(&disk), page.clone());
            let offset = Offset((stride << 44) + at % 65_536 * stride * PAGE);
            async move { anyhow::Ok(disk.write(offset, vec![page], Durability::Now).await?) }
        }
    };
    let local = median(synced_writes(baseline_path, 1, time / 2)?);
    let one = median(run_for(1, time, durable_write(SCATTERED_STRIDE)).await?);
    let local = (local + median(synced_writes(baseline_path, 1, time / 2)?)) / 2;
    put(results, "local_synced_4k_us", local.as_micros() as u64);
    // The lower bound for three servers that share this disk.
    let three = median(synced_writes(baseline_path, 3, time / 2)?);
    put(results, "three_synced_4k_of_local", round2(three.as_secs_f64() / local.as_secs_f64()));
    put(results, "flagged_4k_us", one.as_micros() as u64);
    put(results, "flagged_4k_of_local", round2(one.as_secs_f64() / local.as_secs_f64()));
    for (name, stride) in [
        ("flagged_4k_per_second_depth_32", SCATTERED_STRIDE),
        ("flagged_4k_in_order_per_second_depth_32", 1),
    ] {
        let many = run_for(32, time, durable_write(stride)).await?.len() as f64;
        put(results, name, round2(many / time.as_secs_f64()));
    }
    // The first pass loads the data into the servers' memory, so the second excludes their disk.
    for name in ["read_4k_cold_per_second_depth_32", "read_4k_per_second_depth_32"] {
        let reads = load::random_reads(disk, mib.min(READ_REGION_MIB), time).await?.len() as f64;
        put(results, name, round2(reads / time.as_secs_f64()));
    }
    Ok(())
}

//! Measures one block server whose index is as large as for terabytes of data, without the data.

mod empty_extents;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use blockstore::{
    BLOCK, CHUNK, Durability, Fence, Offset, PAGE, VirtualDisk as _,
    client::ClientConfig,
    engine::{Engine, EngineConfig},
    ids::{BlockId, BlockVersion, ChainVersion, GroupBits, Order, ServerId, Volume},
    map::{MapClient, MapConfig, MapServer},
    protocol::{
        bulk::ConnectionPool,
        message::{Change, Write},
        service::Dial,
    },
    server::{Server, ServerConfig},
    snapshot::Command,
    store::{HashRange, Store as _},
};
use bytes::Bytes;
use clap::Args;
use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{Rng as _, SeedableRng as _},
};
use serde_json::{Value, json};
use wire::{ClusterId, Identity, NodeId, Role};
use world::{Address, World};

use self::empty_extents::EmptyExtents;
use crate::measure::{cpu_time, median, resident_memory, scratch_in};

const CLUSTER: u128 = 5;
const SERVER: ServerId = ServerId(11);
const VOLUME: Volume = Volume(9);
/// The chunks of one commit while the index is filled.
const CHUNKS_PER_COMMIT: u64 = 32;
/// The chunks in which one block changes between the snapshot and its deletion.
const CHANGED_CHUNKS: u64 = 100;
const LOOKUPS: usize = 20_000;
const TIMEOUT: Duration = Duration::from_secs(600);

/// Options of the benchmark of a large index.
#[derive(Args)]
pub(crate) struct Options {
    /// A directory with 4 GB free for each TB.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// The data that the index describes, in GB.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(10..))]
    gb: u64,
}

/// Runs the benchmark and prints one JSON object.
pub(crate) fn run(options: &Options) -> Result<()> {
    let scratch = scratch_in(&options.dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    println!("{:#}", runtime.block_on(measure(scratch.path(), options.gb * 1_000_000_000))?);
    Ok(())
}

async fn measure(dir: &Path, bytes: u64) -> Result<Value> {
    let real = World::real();
    world::raise_descriptor_limit();
    let world = World { disk: Arc::new(EmptyExtents { real: real.disk.clone(), bytes }), ..real };
    let config = MapConfig {
        cluster: CLUSTER,
        servers: [SERVER].into(),
        replication: 1,
        bits: GroupBits::for_spread(MapConfig::SPREAD, 1, 1),
        spread: MapConfig::SPREAD,
        lease: Duration::from_secs(30),
        replace: MapConfig::REPLACE,
        rate: 0,
    };
    let map = MapClient::new(&world, vec![(1, MapServer::solo(&world, config))]);
    let dialer =
        ConnectionPool::new(&world, Identity::new(ClusterId(CLUSTER), NodeId(9), Role::Mount));
    let open = async |dirty_limit: Option<u64>| {
        let (own, mut config) =
            (world.clone(), EngineConfig::new(dir.join("server"), CLUSTER, SERVER));
        config.dirty_limit = dirty_limit.unwrap_or(config.dirty_limit);
        world.blocking(move || Engine::open(&own, config, &Default::default())).await.map(Arc::new)
    };
    let serve = async |engine: &Arc<Engine>| {
        let config = ServerConfig::new(SERVER, Address::Unix("/nowhere".into()));
        let (link, dial) = (Arc::new(map.clone()), Arc::new(dialer.clone()));
        Server::start(&world, config, engine.clone(), link, dial).await
    };

    // The map must know the server before it has blocks.
    let engine = open(Some(bytes / 1000)).await?;
    let server = serve(&engine).await?;
    wait_until(|| !server.serving_groups().is_empty()).await?;
    let (index, chunks) = (dir.join("server/index"), bytes / CHUNK);
    let most_transient = fill(&engine, chunks, &index).await?;
    server.stop(TIMEOUT).await?;
    drop((server, engine));
    wait_until(|| fs::File::open(dir.join("server/lock")).is_ok_and(|it| it.try_lock().is_ok()))
        .await?;

    let began = Instant::now();
    let engine = open(None).await?;
    let server = serve(&engine).await?;
    wait_until(|| !server.serving_groups().is_empty()).await?;
    let start = began.elapsed();
    dialer.attach(SERVER, server.clone());
    let lookup = median_lookup(&engine, chunks)?;
    let (deletion, deletion_cpu) = delete_snapshot(&world, &map, Arc::new(dialer), &engine).await?;
    let results = json!({
        "index_mb": size_of(&index) / 1_000_000,
        "compaction_extra_mb": most_transient / 1_000_000,
        "start_s": start.as_secs_f64(),
        "memory_mib": resident_memory()? >> 20,
        "lookup_us": lookup.as_micros() as u64,
        "snapshot_deletion_s": deletion.as_secs_f64(),
        "snapshot_deletion_cpu_ms": deletion_cpu.as_millis() as u64,
    });
    server.stop(TIMEOUT).await?;
    Ok(results)
}

/// Writes `chunks` whole chunks with random checksums. Returns the most by which the index has shrunk
/// again, which is what its compactions have needed.
async fn fill(engine: &Engine, chunks: u64, index: &Path) -> Result<u64> {
    let (body, mut rng) =
        (Bytes::from(vec![0; CHUNK as usize]), Xoshiro256PlusPlus::seed_from_u64(1));
    let (mut largest, mut most_transient) = (0, 0);
    let bar = indicatif::ProgressBar::new(chunks);
    for chunk in 0..chunks {
        let sums = (0..CHUNK / PAGE).map(|_| rng.next_u32()).collect();
        let (offset, body) = (chunk * CHUNK, body.clone());
        let write = Write { volume: VOLUME, offset, durable: false, condition: None, sums, body };
        let version = BlockVersion { chain: ChainVersion(1), order: Order(chunk + 1) };
        engine.apply(HashRange::ALL, &Change::Write(write), version)?;
        if (chunk + 1).is_multiple_of(CHUNKS_PER_COMMIT) {
            engine.commit(vec![HashRange::ALL]).await?;
            let size = size_of(index);
            largest = size.max(largest);
            most_transient = most_transient.max(largest - size);
            bar.set_position(chunk);
        }
    }
    Ok(most_transient)
}

fn median_lookup(engine: &Engine, chunks: u64) -> Result<Duration> {
    let (mut rng, mut times) = (Xoshiro256PlusPlus::seed_from_u64(2), Vec::new());
    for _ in 0..LOOKUPS {
        let block = BlockId { volume: VOLUME, block: rng.next_u64() % (chunks * CHUNK / BLOCK) };
        let began = Instant::now();
        ensure!(engine.version(block)? != BlockVersion::default(), "{block:?} is missing");
        times.push(began.elapsed());
    }
    Ok(median(times))
}

/// The time until the blocks of a deleted snapshot are free, and the processor time.
async fn delete_snapshot(
    world: &World,
    map: &MapClient,
    dialer: Arc<dyn Dial>,
    engine: &Engine,
) -> Result<(Duration, Duration)> {
    let (session, deadline) = (Fence(1), world.clock.now() + TIMEOUT);
    let id = map.snapshot(VOLUME, Command::begin(session, "old", None), deadline).await?.revision();
    map.snapshot(VOLUME, Command::Complete { session, id }, deadline).await?;
    let config = ClientConfig { volume: VOLUME, ..ClientConfig::new(session) };
    let disk = client::open_volume(world, map, &dialer, config).await?;
    // The server must learn of the snapshot, and examine its chunks for the first time.
    tokio::time::sleep(Duration::from_secs(20)).await;
    let slots = engine.usage().slots;
    for chunk in 0..CHANGED_CHUNKS {
        let block = vec![Bytes::from(vec![1; BLOCK as usize])];
        disk.write(Offset(chunk * CHUNK), block, Durability::Now).await?;
    }
    wait_until(|| engine.usage().slots == slots + CHANGED_CHUNKS).await?;
    let (began, cpu) = (Instant::now(), cpu_time()?);
    map.snapshot(VOLUME, Command::Delete { id }, deadline).await?;
    wait_until(|| engine.usage().slots == slots).await?;
    Ok((began.elapsed(), cpu_time()?.saturating_sub(cpu)))
}

async fn wait_until(condition: impl Fn() -> bool) -> Result<()> {
    let began = Instant::now();
    while !condition() {
        ensure!(began.elapsed() < TIMEOUT, "the server makes no progress");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn size_of(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum()
}

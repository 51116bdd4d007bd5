//! The write-back of one large file grows to several chains, within the memory budget.

use std::collections::BTreeMap;

use blockstore::testing::MemoryDisk;
use bytes::Bytes;
use fs::Config;
use world::testing::simulate;

use crate::common::{ROOT, SlowChains, Volume};

const MIB: u64 = 1 << 20;
const CHAIN_RATE: u64 = 100 * MIB;

#[test]
fn one_file_keeps_several_chains_busy() {
    simulate(|world| async move {
        let (length, cache_bytes) = (768 * MIB, Config::default().cache_bytes);
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (mount, disk) = volume.mount_faulty_with(Config::default()).await;
        let (bytes_per_second, idle_at) = (CHAIN_RATE, BTreeMap::new());
        *disk.slow_chains.lock() =
            Some(SlowChains { world: world.clone(), bytes_per_second, idle_at });
        let (ino, data) = (mount.file(ROOT, "large", b"").await, Bytes::from(vec![7; 1 << 20]));
        let began = world.clock.now();
        for offset in (0..length).step_by(data.len()) {
            mount.fs.write(ino, offset, data.clone()).await.unwrap();
            assert!(mount.fs.stats().dirty_bytes < cache_bytes);
        }
        mount.fs.sync().await.unwrap();
        let seconds = world.clock.now().since(began).as_secs_f64();
        let busy_chains = length as f64 / CHAIN_RATE as f64 / seconds;
        assert!(busy_chains > 2.0, "{busy_chains:.2} chains on average");
    });
}

/// A revocation must write all dirty data in time, however many writes a program has in flight.
#[test]
fn concurrent_writes_add_bounded_dirty_data() {
    for count in [60, 600] {
        simulate(move |world| async move {
            let config = Config { cache_bytes: 32 * MIB, ..Config::default() };
            let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
            let (mount, disk) = volume.mount_faulty_with(config).await;
            let (bytes_per_second, idle_at) = (MIB, BTreeMap::new());
            *disk.slow_chains.lock() = Some(SlowChains { world, bytes_per_second, idle_at });
            let ino = mount.file(ROOT, "large", b"").await;
            let (fs, data) = (&mount.fs, &Bytes::from(vec![7; 1 << 20]));
            let write = |number| async move {
                fs.write(ino, number * MIB, data.clone()).await.unwrap();
                fs.stats().dirty_bytes
            };
            let dirty = futures_util::future::join_all((0..count).map(write)).await;
            let most = dirty.into_iter().max().unwrap() / MIB;
            assert!(most <= 32, "{most} MiB with {count} writes");
        });
    }
}

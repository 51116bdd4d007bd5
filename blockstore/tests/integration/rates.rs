//! The rates of repair and scrub change while the work runs. Time is virtual.

use std::{sync::Arc, time::Duration};

use blockstore::{
    BLOCK, CHUNK, Durability, Offset, VirtualDisk,
    map::Setting,
    scrub::{Command, ScrubConfig, Scrubber},
};
use bytes::Bytes;
use world::testing::simulate_from;

use crate::cluster::{Cluster, TIMEOUT, Transport, UPTIME};

pub(crate) const BLOCKS: u64 = 200;
const PERIOD: Duration = Duration::from_secs(10);

pub(crate) async fn fill(cluster: &Cluster) {
    let disk = cluster.open(1, TIMEOUT).await;
    let block = Bytes::from(vec![1; BLOCK as usize]);
    for number in 0..BLOCKS {
        disk.write(Offset(number * CHUNK), vec![block.clone()], Durability::Now).await.unwrap();
    }
}

/// Applies `setting`, and returns by how much `blocks` changes in one period.
async fn progress(cluster: &Cluster, setting: Setting, blocks: impl Fn() -> u64) -> u64 {
    cluster.configure(setting).await;
    // Servers learn a rate within one lease.
    cluster.world.clock.sleep(Duration::from_secs(2)).await;
    let before = blocks();
    cluster.world.clock.sleep(PERIOD).await;
    blocks() - before
}

#[test]
fn repair_follows_a_changed_rate() {
    simulate_from(UPTIME, |world| async move {
        let mut cluster = Cluster::start_in(world, Transport::InProcess, 1).await;
        let store = cluster.kill(2);
        fill(&cluster).await;
        cluster.run(2, store).await;
        let copied = || cluster.server(2).status().used_slots;
        let rate = |bytes| Setting::RepairRate(bytes);
        assert_eq!(progress(&cluster, rate(None), copied).await, 0);
        // The rate applies to each of the two sources.
        let slow = progress(&cluster, rate(Some(BLOCK)), copied).await;
        assert!((10..=22).contains(&slow), "{slow} blocks");
        let fast = progress(&cluster, rate(Some(4 * BLOCK)), copied).await;
        assert!((40..=82).contains(&fast), "{fast} blocks");
        assert_eq!(progress(&cluster, rate(None), copied).await, 0);
        assert!(copied() < BLOCKS);
        cluster.configure(rate(Some(0))).await;
        cluster.wait_until_settled(3).await;
        assert_eq!(copied(), BLOCKS);
    });
}

#[test]
fn scrub_follows_a_changed_rate() {
    simulate_from(UPTIME, |world| async move {
        let cluster = Cluster::start_in(world.clone(), Transport::InProcess, 0).await;
        fill(&cluster).await;
        let dir = tempfile::tempdir().unwrap();
        let config =
            ScrubConfig { period: Duration::ZERO, rate: 1, file: dir.path().join("scrub") };
        let scrubber = Scrubber::new(&world, cluster.server(1), config).await;
        scrubber.execute(Command::Start);
        let task = world.spawn("scrub", Arc::clone(&scrubber).run());
        let checked = || {
            let status = scrubber.execute(Command::Status);
            status.running.or(status.last).unwrap().blocks
        };
        let rate = |bytes| Setting::ScrubRate(bytes);
        assert_eq!(progress(&cluster, rate(None), checked).await, 0);
        let slow = progress(&cluster, rate(Some(BLOCK)), checked).await;
        assert!((5..=15).contains(&slow), "{slow} blocks");
        let fast = progress(&cluster, rate(Some(4 * BLOCK)), checked).await;
        assert!((30..=50).contains(&fast), "{fast} blocks");
        assert_eq!(progress(&cluster, rate(None), checked).await, 0);
        assert!(checked() < BLOCKS);
        progress(&cluster, rate(Some(0)), checked).await;
        assert_eq!(scrubber.execute(Command::Status).last.unwrap().blocks, BLOCKS);
        task.abort();
    });
}

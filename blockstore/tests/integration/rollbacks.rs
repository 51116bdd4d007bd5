//! Block servers are restored from images that were taken while they ran. Time is virtual.

use std::time::Duration;

use blockstore::{
    CHUNK, Durability, Offset, PAGE, VirtualDisk,
    ids::ServerId,
    map::{Change, Setting},
    store::{HashRange, Store as _},
    testing::MemStore,
};
use bytes::Bytes;
use world::{World, testing::simulate_from};

use crate::cluster::{Cluster, TIMEOUT, Transport, UPTIME};

const LEASE: Duration = Duration::from_secs(1);
/// Longer than a chain waits for a member that is down.
const LONG_ABSENCE: Duration = Duration::from_secs(10);
/// The first bytes of the two pages, when the images were taken and afterwards.
const OLD: [u8; 2] = [1, 1];
const NEW: [u8; 2] = [2, 0];

async fn write(disk: &dyn VirtualDisk, offset: u64, byte: u8) {
    let page = Bytes::from(vec![byte; PAGE as usize]);
    disk.write(Offset(offset), vec![page], Durability::Now).await.unwrap();
}

async fn read(cluster: &Cluster) -> [u8; 2] {
    let disk = cluster.open(2, TIMEOUT).await;
    let byte = async |offset| disk.read(Offset(offset), PAGE).await.unwrap()[0];
    [byte(0).await, byte(CHUNK).await]
}

/// Returns a cluster whose servers have all crashed, with their images and their current disks.
async fn crashed_cluster(world: World) -> (Cluster, [MemStore; 3], [MemStore; 3]) {
    let mut cluster = Cluster::start_in(world, Transport::InProcess, 0).await;
    let disk = cluster.open(1, TIMEOUT).await;
    write(&*disk, 0, 1).await;
    write(&*disk, CHUNK, 1).await;
    cluster.world.clock.sleep(LEASE * 3).await;
    let images = [1, 2, 3].map(|server| cluster.store(server).image());
    write(&*disk, 0, 2).await;
    disk.discard(Offset(CHUNK), CHUNK).await.unwrap();
    disk.flush().await.unwrap();
    cluster.world.clock.sleep(LEASE / 4).await;
    let disks = [1, 2, 3].map(|server| cluster.kill(server));
    (cluster, images, disks)
}

#[test]
fn chain_waits_for_a_copy_that_is_newer_than_the_image() {
    simulate_from(UPTIME, |world| async move {
        let (mut cluster, [image, ..], [_, second, third]) = crashed_cluster(world).await;
        cluster.run_in_background(1, image);
        cluster.world.clock.sleep(LONG_ABSENCE).await;
        cluster.run(2, second).await;
        cluster.run(3, third).await;
        cluster.wait_until_settled(3).await;
        // The restored server has been repaired.
        cluster.kill(2);
        cluster.kill(3);
        assert_eq!(read(&cluster).await, NEW);
    });
}

#[test]
fn image_revives_no_deleted_block_after_a_power_loss() {
    simulate_from(UPTIME, |world| async move {
        let (mut cluster, [image, ..], [_, second, third]) = crashed_cluster(world).await;
        cluster.run_in_background(1, image);
        cluster.run(2, second).await;
        cluster.run(3, third).await;
        cluster.wait_until_settled(3).await;
        assert_eq!(read(&cluster).await, NEW);
    });
}

#[test]
fn power_loss_is_no_rollback() {
    simulate_from(UPTIME, |world| async move {
        let (cluster, _, [first, ..]) = crashed_cluster(world).await;
        cluster.run_in_background(1, first);
        assert_eq!(read(&cluster).await, NEW);
    });
}

#[test]
fn images_of_all_servers_serve_only_with_consent() {
    simulate_from(UPTIME, |world| async move {
        let (cluster, images, _) = crashed_cluster(world).await;
        (1..).zip(images).for_each(|(server, image)| cluster.run_in_background(server, image));
        cluster.world.clock.sleep(LONG_ABSENCE).await;
        let waiting = cluster.map.status(cluster.world.clock.now() + TIMEOUT).await.unwrap();
        let servers: Vec<ServerId> = waiting.rolled_back.iter().map(|it| it.server).collect();
        assert_eq!(servers, [1, 2, 3].map(ServerId));
        cluster.configure(Setting::AcceptRollback(servers)).await;
        cluster.wait_until_settled(3).await;
        assert_eq!(read(&cluster).await, OLD);
    });
}

#[test]
fn image_drops_the_groups_that_have_moved_away() {
    simulate_from(UPTIME, |world| async move {
        let mut cluster = Cluster::start_in(world, Transport::InProcess, 0).await;
        write(&*cluster.open(1, TIMEOUT).await, 0, 1).await;
        let image = cluster.store(1).image();
        for change in [Change::Replicate(2), Change::Drain(ServerId(1))] {
            cluster.map.change(change, cluster.world.clock.now() + TIMEOUT).await.unwrap();
        }
        cluster.world.clock.sleep(LONG_ABSENCE).await;
        cluster.kill(1);
        let blocks = || image.list(HashRange::ALL, None, 9).unwrap().0.len();
        assert_eq!(blocks(), 1);
        cluster.run(1, image.clone()).await;
        cluster.world.clock.sleep(LEASE).await;
        assert_eq!(blocks(), 0);
    });
}

#[test]
fn idle_servers_record_nothing() {
    simulate_from(UPTIME, |world| async move {
        let cluster = Cluster::start_in(world, Transport::InProcess, 0).await;
        write(&*cluster.open(1, TIMEOUT).await, 0, 1).await;
        let later = async || {
            cluster.world.clock.sleep(LEASE * 3).await;
            let status = cluster.map.status(cluster.world.clock.now() + TIMEOUT).await.unwrap();
            (status.stamp, cluster.store(1).map_stamp())
        };
        assert_eq!(later().await, later().await);
    });
}

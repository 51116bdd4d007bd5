//! Scrubs of three servers, with damaged pages and lost writes.
#![expect(clippy::disallowed_methods, reason = "tests use the real disk")]

use std::{sync::Arc, time::Duration};

use world::testing::{sleep, test_world, virtual_time};

use super::harness::{Cluster, VOLUME, pattern};
use crate::{
    disk::{BLOCK, CHUNK, PAGE},
    ids::{BlockId, ServerId},
    protocol::{message::BlockContent, request::Reply},
    scrub::{Command, DamagedBlock, Pass, ScrubConfig, Scrubber, Status},
    store::{HashRange, SCRUB_REQUIRED, Store},
};

const BLOCKS: u64 = 40;

/// The blocks lie in four chunks.
fn offset(block: u64) -> u64 {
    block % 4 * CHUNK + block * BLOCK
}

async fn filled() -> Cluster {
    let cluster = Cluster::start().await;
    for block in 0..BLOCKS {
        let done =
            cluster.write(block + 1, offset(block), &pattern(BLOCK, block as u8), true).await;
        assert!(matches!(done, Reply::Done { .. }), "{done:?}");
    }
    cluster
}

async fn scrubber(cluster: &Cluster, server: u64, config: ScrubConfig) -> (Arc<Scrubber>, Guard) {
    let scrubber = Scrubber::new(&test_world(), cluster.handle(server), config).await;
    (Arc::clone(&scrubber), Guard(tokio::spawn(scrubber.run())))
}

/// Stops a scrubber's task.
struct Guard(tokio::task::JoinHandle<()>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn await_status(scrubber: &Scrubber, condition: impl Fn(&Status) -> bool) -> Status {
    for _ in 0..30_000 {
        let status = scrubber.execute(Command::Status);
        if condition(&status) {
            return status;
        }
        sleep(Duration::from_millis(2)).await;
    }
    panic!("timed out at {:?}", scrubber.execute(Command::Status));
}

async fn scrub(cluster: &Cluster, server: u64) -> Pass {
    let dir = tempfile::tempdir().unwrap();
    let config = ScrubConfig { period: Duration::ZERO, rate: 0, file: dir.path().join("scrub") };
    let (scrubber, _guard) = scrubber(cluster, server, config).await;
    scrubber.execute(Command::Start);
    await_status(&scrubber, |status| status.last.is_some()).await.last.unwrap()
}

fn copy(cluster: &Cluster, server: u64, block: u64) -> BlockContent {
    cluster.store(server).fetch(BlockId::containing(VOLUME, offset(block))).unwrap()
}

async fn replace(cluster: &Cluster, server: u64, block: u64, content: &BlockContent) {
    let store = cluster.store(server);
    store.install(BlockId::containing(VOLUME, offset(block)), content).unwrap();
    store.commit(vec![HashRange::ALL]).await.unwrap();
}

#[virtual_time]
#[test]
async fn damaged_pages_are_repaired_or_reported() {
    let cluster = filled().await;
    for (server, block, page) in [(1, 3, 0), (1, 3, 5), (2, 3, 0), (3, 3, 5), (1, 38, 15)] {
        assert!(cluster.store(server).damage(VOLUME, offset(block) + page * PAGE));
    }
    for server in 1..=3 {
        assert!(cluster.store(server).damage(VOLUME, offset(9) + 2 * PAGE));
    }
    let pass = scrub(&cluster, 1).await;
    assert_eq!((pass.blocks, pass.repaired_blocks, pass.lost_blocks), (BLOCKS, 2, 1));
    assert_eq!(pass.lost, [DamagedBlock { volume: VOLUME.0, offset: offset(9), pages: 0b100 }]);
    for block in [3, 38] {
        assert_eq!(copy(&cluster, 1, block).body, pattern(BLOCK, block as u8));
    }
    assert_eq!(scrub(&cluster, 1).await.repaired_blocks, 0);
}

#[virtual_time]
#[test]
async fn repaired_damage_is_counted_for_its_own_disk_across_a_crash() {
    let (cluster, dir) = (filled().await, tempfile::tempdir().unwrap());
    let config = |server: u64| ScrubConfig {
        period: Duration::ZERO,
        rate: 0,
        file: dir.path().join(server.to_string()),
    };
    let count = |scrubber: &Scrubber| {
        let mut metrics = metrics::Snapshot::default();
        scrubber.collect_metrics(&mut metrics);
        metrics.number(&metrics::catalog::DISK_DAMAGE, "").unwrap()
    };
    let (rotten, crash) = scrubber(&cluster, 1, config(1)).await;
    let (intact, _guard) = scrubber(&cluster, 2, config(2)).await;
    assert!(cluster.store(1).damage(VOLUME, offset(3)));
    // Like a read, this is no pass of the scrubbers above.
    assert_eq!(scrub(&cluster, 1).await.repaired_blocks, 1);
    await_status(&rotten, |_| count(&rotten) > 0.0).await;
    drop(crash);
    let (restarted, _guard) = scrubber(&cluster, 3, config(1)).await;
    assert!(count(&restarted) > 0.0 && count(&intact) == 0.0);
}

#[virtual_time]
#[test]
async fn lost_writes_are_found_by_comparison() {
    let cluster = filled().await;
    let old = copy(&cluster, 2, 7);
    cluster.write(100, offset(7), &pattern(BLOCK, 77), true).await;
    replace(&cluster, 2, 7, &old).await;
    for (server, block) in [(2, 8), (2, 9), (3, 9)] {
        replace(&cluster, server, block, &BlockContent::default()).await;
    }
    let pass = scrub(&cluster, 2).await;
    assert_eq!(pass.repaired_blocks, 2);
    assert_eq!(copy(&cluster, 2, 7).body, pattern(BLOCK, 77));
    assert_eq!(copy(&cluster, 2, 8), copy(&cluster, 1, 8));
    assert_eq!(pass.conflicts.iter().map(|it| it.offset).collect::<Vec<_>>(), [offset(9)]);
    assert_eq!(scrub(&cluster, 1).await.repaired_blocks, 0);
    assert_eq!(copy(&cluster, 1, 9).body, pattern(BLOCK, 9));
}

#[virtual_time]
#[test]
async fn write_in_flight_is_not_taken_for_a_lost_one() {
    let cluster = filled().await;
    let tail = cluster.member(2, offset(7));
    // A later write has been applied by all members but the tail.
    let mut ahead = copy(&cluster, tail, 3);
    ahead.version = copy(&cluster, tail, 7).version;
    ahead.version.order.0 += 1000;
    for position in 0..2 {
        replace(&cluster, cluster.member(position, offset(7)), 7, &ahead).await;
    }
    let pass = scrub(&cluster, tail).await;
    assert_eq!((pass.repaired_blocks, pass.lost_blocks, pass.conflicts), (0, 0, vec![]));
    assert_eq!(copy(&cluster, tail, 7).body, pattern(BLOCK, 7));
}

#[virtual_time]
#[test]
async fn scheduled_pass_resumes_after_a_restart() {
    let (cluster, dir) = (filled().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("scrub");
    let overdue = Status { period_start: Some(0), ..Status::default() };
    std::fs::write(&file, overdue.encode()).unwrap();
    let config = ScrubConfig { period: Duration::from_secs(3600), rate: 1, file };
    let (slow, guard) = scrubber(&cluster, 1, config.clone()).await;
    let has_begun = |status: &Status| status.running.as_ref().is_some_and(|pass| pass.blocks > 0);
    let before = await_status(&slow, has_begun).await.running.unwrap();
    assert!(before.blocks < BLOCKS && !before.is_requested, "{before:?}");
    drop(guard);
    slow.save().await;

    let (fast, _guard) = scrubber(&cluster, 1, ScrubConfig { rate: 0, ..config }).await;
    let after = await_status(&fast, |status| status.last.is_some()).await.last.unwrap();
    assert_eq!((after.number, after.started), (before.number, before.started));
    assert!(after.blocks >= BLOCKS, "{after:?}");
}

#[virtual_time]
#[test]
async fn progress_is_stored_after_a_minute() {
    let (cluster, dir) = (filled().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("scrub");
    // The pass takes 160 s.
    let config = ScrubConfig { period: Duration::ZERO, rate: BLOCK / 4, file: file.clone() };
    let (scrubber, _guard) = scrubber(&cluster, 1, config).await;
    scrubber.execute(Command::Start);
    let stored = || {
        let status = std::fs::read(&file).ok().and_then(|bytes| Status::decode(&bytes));
        status.and_then(|it| it.running).map_or(0, |pass| pass.blocks)
    };
    sleep(Duration::from_secs(59)).await;
    assert_eq!(stored(), 0);
    sleep(Duration::from_secs(41)).await;
    assert!((15..=25).contains(&stored()), "{} blocks", stored());
}

#[virtual_time]
#[test]
async fn group_is_skipped_after_a_minute_and_a_required_pass_is_repeated() {
    let (cluster, dir) = (filled().await, tempfile::tempdir().unwrap());
    let marker = dir.path().join(SCRUB_REQUIRED);
    std::fs::write(&marker, "").unwrap();
    // The other members keep their leases, but cannot be reached.
    [2, 3].into_iter().for_each(|server| cluster.pool.detach(ServerId(server)));
    let config = ScrubConfig { period: Duration::ZERO, rate: 0, file: dir.path().join("scrub") };
    let (scrubber, _guard) = scrubber(&cluster, 1, config).await;
    let skipped = || scrubber.execute(Command::Status).running.unwrap().skipped_groups;
    sleep(Duration::from_secs(59)).await;
    assert_eq!(skipped(), 0);
    sleep(Duration::from_secs(11)).await;
    assert_eq!(skipped(), 1);

    for server in [2, 3] {
        cluster.pool.attach(ServerId(server), cluster.handle(server));
    }
    sleep(Duration::from_secs(30)).await;
    let last = scrubber.execute(Command::Status).last.unwrap();
    assert_eq!((last.number, last.skipped_groups, last.blocks), (2, 0, BLOCKS));
    assert!(!marker.exists());
}

#[virtual_time]
#[test]
async fn cancelled_required_pass_starts_again_after_a_minute() {
    let (cluster, dir) = (filled().await, tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join(SCRUB_REQUIRED), "").unwrap();
    let config = ScrubConfig { period: Duration::ZERO, rate: 1, file: dir.path().join("scrub") };
    let (scrubber, _guard) = scrubber(&cluster, 1, config).await;
    await_status(&scrubber, |status| status.running.is_some()).await;
    scrubber.execute(Command::Cancel);
    let running = || scrubber.execute(Command::Status).running.map(|pass| pass.number);
    sleep(Duration::from_secs(59)).await;
    assert_eq!(running(), None);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(running(), Some(2));
}

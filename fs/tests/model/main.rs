//! Tests the file system against a reference model, with random operations on one mount, on two
//! mounts that revoke each other's locks, and with mount crashes and power losses. Every result
//! must match the model. A recovery must yield a state that the model passed through, including
//! everything that was synced. The volume must pass fsck.
//!
//! `PLUMERIA_MODEL_RUNS` sets the number of operation sequences per test, and `PLUMERIA_MODEL_SEED`
//! the first seed. A failure prints its seed.

#![expect(clippy::unwrap_used, clippy::print_stderr, reason = "tests may panic and print")]

mod cluster;
mod concurrent;
mod crash;
mod driver;
mod frozen_server;
mod mappings;
mod model;
mod op;
mod read_around;
mod rng;
mod slow_disk;
mod stalls;
mod stream;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use cluster::Cluster;
use crash::History;
use driver::Driver;
use op::Op;
use rng::Rng;
use tokio::runtime::Builder;
use world::{
    Tasks, World,
    testing::{DEADLINE, test_world, timeout, virtual_time},
};

/// With the C library's allocator, these tests spend a fifth of their time on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const OPERATIONS: u32 = 100;

fn seeds(default: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let first = number("PLUMERIA_MODEL_SEED").unwrap_or(0);
    first..first + number("PLUMERIA_MODEL_RUNS").unwrap_or(default)
}

/// Prints the seed of a sequence that panics or hangs.
struct Seed<'a>(&'a str, u64);

impl Drop for Seed<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}: failed with seed {}", self.0, self.1);
        }
    }
}

/// Runs one sequence in virtual time.
fn run_seed(name: &str, seed: u64, sequence: impl Future<Output = ()>) {
    let _seed = Seed(name, seed);
    let mut tasks = None;
    let sequence = async {
        tasks = Some(Arc::downgrade(&test_world().tasks));
        sequence.await;
    };
    world::testing::run_in_virtual_time(false, Box::pin(sequence));
    assert_freed(tasks);
}

/// Like [`world::testing::simulate`], and checks that nothing of the scenario is left.
fn simulate<F: Future<Output = ()>>(scenario: impl FnOnce(World) -> F) {
    let mut tasks = None;
    world::testing::simulate(|world| {
        tasks = Some(Arc::downgrade(&world.tasks));
        scenario(world)
    });
    assert_freed(tasks);
}

/// A mount that is never freed holds the runtime, and with it several descriptors.
fn assert_freed(tasks: Option<Weak<dyn Tasks>>) {
    let owners = tasks.map(|tasks| tasks.strong_count());
    assert_eq!(owners, Some(0), "the scenario has leaked its world");
}

/// Runs one sequence on real threads, whose order differs from run to run.
fn run_seed_on_threads(name: &str, seed: u64, sequence: impl Future<Output = ()>) {
    let _seed = Seed(name, seed);
    // Use a separate runtime, or the cluster's background tasks would keep running during later
    // sequences.
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(timeout(DEADLINE, sequence)).expect("the sequence ends");
}

#[test]
fn one_mount_matches_the_model() {
    for seed in seeds(400) {
        run_seed("one mount", seed, async {
            let cluster = Cluster::new(seed).await;
            let mut driver = Driver::new(vec![cluster.mount("a").await]);
            let mut rng = Rng::new(seed);
            for _ in 0..OPERATIONS {
                let op = Op::random(&mut rng, &driver.model, 1);
                driver.run_op(0, &op).await;
            }
            driver.compare_all().await;
            driver.close().await;
            cluster.check().await;
        });
    }
}

#[test]
fn two_mounts_match_the_model() {
    for seed in seeds(300) {
        run_seed("two mounts", seed, async {
            let cluster = Cluster::new(seed).await;
            let mut driver = Driver::new(vec![cluster.mount("a").await, cluster.mount("b").await]);
            let mut rng = Rng::new(seed ^ 0xabcd);
            for _ in 0..OPERATIONS {
                let mount_index = rng.below(2) as usize;
                let op = Op::random(&mut rng, &driver.model, 2);
                driver.run_op(mount_index, &op).await;
            }
            driver.compare_all().await;
            driver.close().await;
            cluster.check().await;
        });
    }
}

#[test]
fn synced_state_survives_crashes() {
    for seed in seeds(100) {
        run_seed("crash", seed, async {
            let cluster = Cluster::new(seed).await;
            let mut rng = Rng::new(seed ^ 0x1234);
            let mut driver = Driver::new(vec![cluster.mount("a").await]);
            for crash_number in 0..3 {
                driver.history = Some(History::begin(&driver.model, 0));
                for _ in 0..rng.below(u64::from(OPERATIONS)) {
                    let op = Op::random(&mut rng, &driver.model, 1);
                    driver.run_op(0, &op).await;
                }
                let power_loss = rng.below(2) == 0;
                let (mounts, history) = driver.into_crashed();
                let next = cluster.crash(mounts, power_loss.then(|| rng.next_u64())).await;
                let model = history.check_recovery(&next, crash_number).await;
                driver = Driver::with_model(vec![next], model);
            }
            driver.compare_all().await;
            driver.close().await;
            cluster.check().await;
        });
    }
}

#[test]
fn crash_loses_only_own_recent_changes() {
    for seed in seeds(50) {
        run_seed("one of two crashes", seed, async {
            let mut cluster = Cluster::new(seed).await;
            cluster.uses_loans = false;
            let mut rng = Rng::new(seed ^ 0x4321);
            let (a, b) = (cluster.mount("a").await, cluster.mount("b").await);
            let mut driver = Driver::new(vec![a, b]);
            for crash_number in 0..3 {
                driver.history = Some(History::begin(&driver.model, 1));
                for _ in 0..rng.below(u64::from(OPERATIONS)) {
                    let mount_index = rng.below(2) as usize;
                    let op = Op::random(&mut rng, &driver.model, 2);
                    driver.run_op(mount_index, &op).await;
                }
                let (mut mounts, history) = driver.into_crashed();
                let dead = mounts.split_off(1);
                mounts.push(cluster.crash(dead, None).await);
                let model = history
                    .check_recovery(&mounts[(crash_number as usize) % 2], crash_number)
                    .await;
                driver = Driver::with_model(mounts, model);
            }
            driver.compare_all().await;
            driver.close().await;
            cluster.check().await;
        });
    }
}

#[test]
fn disk_failure_leaves_a_model_state() {
    for seed in seeds(120) {
        run_seed("disk failure", seed, async {
            let cluster = Cluster::new(seed).await;
            let mut rng = Rng::new(seed ^ 0x77_1234);
            let mount = cluster.mount_with("a", Duration::from_millis(300)).await;
            let mut driver = Driver::new(vec![mount]);
            driver.history = Some(History::begin(&driver.model, 0));
            driver.disk_may_fail = true;
            cluster.disk.break_after(rng.below(60));
            for _ in 0..OPERATIONS {
                let op = Op::random(&mut rng, &driver.model, 1);
                // An operation that the disk fault fails may or may not have taken effect.
                if !driver.run_op(0, &op).await {
                    break;
                }
            }
            let (mounts, history) = driver.into_crashed();
            let next = cluster.crash(mounts, Some(rng.next_u64())).await;
            let model = history.check_recovery(&next, 0).await;
            let mut driver = Driver::with_model(vec![next], model);
            for _ in 0..OPERATIONS / 4 {
                let op = Op::random(&mut rng, &driver.model, 1);
                driver.run_op(0, &op).await;
            }
            driver.compare_all().await;
            driver.close().await;
            cluster.check().await;
        });
    }
}

#[test]
fn concurrent_mounts_keep_their_names() {
    for seed in seeds(80) {
        run_seed("concurrent", seed, concurrent::run(seed));
    }
}

#[test]
fn read_ahead_sees_concurrent_changes() {
    for seed in seeds(60) {
        run_seed("stream", seed, stream::run(seed));
    }
}

#[test]
#[ignore = "part of the search"]
fn search_races_between_the_threads_of_mounts() {
    for seed in seeds(80) {
        run_seed_on_threads("concurrent", seed, concurrent::run(seed));
        run_seed_on_threads("stream", seed, stream::run(seed));
    }
}

#[virtual_time]
#[test]
async fn long_symlink_is_durable_with_its_name() {
    let cluster = Cluster::new(2).await;
    let mount = cluster.mount("a").await;
    let target = vec![b't'; 3000];
    let link = fs::Node::symlink(target.clone().into());
    let caller = fs::Caller::default();
    let made = mount.fs.make(fs::InodeNo::ROOT, b"link", link, caller).await.unwrap();
    mount.fs.fsyncdir(fs::InodeNo::ROOT).await.unwrap();
    let next = cluster.crash(vec![mount], Some(1)).await;
    let found = next.fs.readlink(made.attributes.ino).await.unwrap();
    assert_eq!(found, target);
    next.fs.close().await.unwrap();
    cluster.check().await;
}

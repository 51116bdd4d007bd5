//! No call stalls while no fault is active. All durations are simulated time.

use std::{
    fmt::Debug,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use fs::{Caller, Config, Error, Fs, InodeNo, SetAttributes};
use world::World;

use crate::{OPERATIONS, cluster::Cluster, driver::Driver, op::Op, rng::Rng, seeds, simulate};

const MIB: u64 = 1 << 20;
/// Shorter than the period of the background tasks, so a call that only their timer wakes fails.
const STALL_LIMIT: Duration = Duration::from_millis(500);

/// Runs calls and fails the test if one fails or exceeds `limit`.
struct Stopwatch {
    world: World,
    limit: Duration,
}

impl Stopwatch {
    async fn time<T, E: Debug>(&self, what: &str, call: impl Future<Output = Result<T, E>>) -> T {
        let began = self.world.clock.now();
        let result = call.await;
        let took = self.world.clock.now().since(began);
        let value = result.unwrap_or_else(|error| panic!("{what} after {took:?}: {error:?}"));
        assert!(took <= self.limit, "{what} at {began:?} took {took:?}");
        value
    }

    async fn create(&self, fs: &Fs, name: &str) -> InodeNo {
        let create = fs.create(InodeNo::ROOT, name.as_bytes(), 0o644, Caller::default());
        self.time("create", create).await.attributes.ino
    }

    /// Writes the first `mebibytes` of a file, one per call.
    async fn fill(&self, fs: &Fs, ino: InodeNo, mebibytes: u64, byte: u8) {
        let block = Bytes::from(vec![byte; MIB as usize]);
        for index in 0..mebibytes {
            self.time("write", fs.write(ino, index * MIB, block.clone())).await;
        }
    }
}

fn cache_of(cache_bytes: u64) -> Config {
    Config { cache_bytes, ..Config::default() }
}

#[test]
fn rewriting_a_large_file_does_not_stall() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 1000 * MIB).await;
        let fs = cluster.mount_configured("a", cache_of(64 * MIB)).await.fs;
        let watch = Stopwatch { world, limit: STALL_LIMIT };
        for round in 1..=2 {
            let ino = watch.create(&fs, "large").await;
            watch.fill(&fs, ino, 128, round).await;
            watch.time("fsync", fs.fsync(ino)).await;
            watch.time("unlink", fs.unlink(InodeNo::ROOT, b"large")).await;
            fs.release(ino);
        }
        fs.close().await.unwrap();
        cluster.check().await;
    });
}

#[test]
fn growing_file_is_written_back_early() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 1000 * MIB).await;
        let fs = cluster.mount_configured("a", Config::default()).await.fs;
        let watch = Stopwatch { world: world.clone(), limit: STALL_LIMIT };
        let (small, large) = (watch.create(&fs, "small").await, watch.create(&fs, "large").await);
        watch.fill(&fs, small, 1, 1).await;
        watch.fill(&fs, large, 4, 1).await;
        world.clock.sleep(STALL_LIMIT).await;
        assert_eq!(fs.stats().dirty_bytes / MIB, 1);
    });
}

#[test]
fn read_ahead_covers_a_long_latency() {
    const DELAY: Duration = Duration::from_millis(30);
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 1000 * MIB).await;
        let writer = cluster.mount_configured("a", Config::default()).await.fs;
        let watch = Stopwatch { world: world.clone(), limit: STALL_LIMIT };
        let ino = watch.create(&writer, "large").await;
        watch.fill(&writer, ino, 128, 1).await;
        writer.close().await.unwrap();
        *cluster.device.as_ref().unwrap().read_delay.lock() = DELAY;
        let reader = cluster.mount_configured("b", Config::default()).await.fs;
        let began = world.clock.now();
        for index in 0..128 {
            watch.time("read", reader.read(ino, index * MIB, MIB)).await;
        }
        // A read-ahead distance of 8 MiB would need at least 15 round trips.
        let took = world.clock.now().since(began);
        assert!(took < 10 * DELAY, "{took:?}");
    });
}

/// Writes `ino` from start to end again and again, until `stop` is set.
async fn keep_writing(watch: &Stopwatch, fs: &Fs, ino: InodeNo, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        watch.fill(fs, ino, 64, 7).await;
    }
}

#[test]
fn slow_disk_throttles_writers_smoothly() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 5 * MIB).await;
        let fs = cluster.mount_configured("a", Config::default()).await.fs;
        let writes = Stopwatch { world: world.clone(), limit: Duration::from_secs(2) };
        let (first, second) = (writes.create(&fs, "1").await, writes.create(&fs, "2").await);
        tokio::join!(writes.fill(&fs, first, 220, 1), writes.fill(&fs, second, 220, 2));
        // The dirty data has shrunk to what this disk writes in a few seconds.
        Stopwatch { world, limit: Duration::from_secs(4) }.time("sync", fs.sync()).await;
        assert!(fs.read(second, 219 * MIB, MIB).await.unwrap().concat() == vec![2; MIB as usize]);
    });
}

#[test]
fn write_back_progress_extends_timeout() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), MIB / 2).await;
        let config = Config::default();
        let timeout = config.patience;
        let fs = cluster.mount_configured("a", config).await.fs;
        let watch = Stopwatch { world: world.clone(), limit: 3 * timeout };
        let ino = watch.create(&fs, "large").await;
        watch.fill(&fs, ino, 48, 1).await;
        watch.time("fsync", fs.fsync(ino)).await;
        assert!(world.clock.now().as_duration() > timeout);
    });
}

#[test]
fn stopped_disk_still_times_out() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 10 * MIB).await;
        let fs = cluster.mount_configured("a", Config::default()).await.fs;
        let watch = Stopwatch { world: world.clone(), limit: STALL_LIMIT };
        let ino = watch.create(&fs, "large").await;
        watch.fill(&fs, ino, 32, 1).await;
        cluster.disk.break_after(20);
        assert!(matches!(fs.fsync(ino).await, Err(Error::Late(_))));
        assert!(world.clock.now().as_duration() < 2 * Config::default().patience);
    });
}

#[test]
fn busy_file_does_not_starve_calls() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 20 * MIB).await;
        let a = cluster.mount_configured("a", Config::default()).await.fs;
        let b = cluster.mount_configured("b", Config::default()).await.fs;
        let watch = Stopwatch { world: world.clone(), limit: Duration::from_secs(3) };
        let (ino, stop) = (watch.create(&a, "large").await, AtomicBool::new(false));
        // Larger than the initial limit, so the speed of the disk is known afterwards.
        watch.fill(&a, ino, 256, 1).await;
        let calls = async {
            let pause = || world.clock.sleep(Duration::from_millis(1300));
            for _ in 0..2 {
                pause().await;
                watch.time("fsync", a.fsync(ino)).await;
                pause().await;
                let truncate = SetAttributes { size: Some(0), ..SetAttributes::default() };
                watch.time("truncate", a.setattr(ino, truncate)).await;
                pause().await;
                watch.time("stat on another mount", b.getattr(ino)).await;
            }
            stop.store(true, Ordering::Relaxed);
        };
        tokio::join!(keep_writing(&watch, &a, ino, &stop), calls);
    });
}

#[test]
fn busy_file_does_not_starve_write_back() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 100 * MIB).await;
        let second = Duration::from_secs(1);
        let config =
            Config { data_push_after: second, log_push_after: second, ..Config::default() };
        let mount = cluster.mount_configured("a", config).await;
        let watch = Stopwatch { world: world.clone(), limit: 5 * second };
        let large = watch.create(&mount.fs, "large").await;
        let small = watch.create(&mount.fs, "small").await;
        watch.fill(&mount.fs, large, 64, 1).await;
        watch.fill(&mount.fs, small, 1, 2).await;
        let block = Bytes::from(vec![1; MIB as usize]);
        for index in 0..400 {
            mount.fs.write(large, index % 64 * MIB, block.clone()).await.unwrap();
            world.clock.sleep(Duration::from_millis(10)).await;
        }
        let next = cluster.crash(vec![mount], None).await;
        assert_eq!(next.fs.getattr(small).await.unwrap().attributes.size, MIB);
    });
}

#[test]
fn writes_larger_than_the_cache_complete() {
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 1000 * MIB).await;
        let fs = cluster.mount_configured("a", cache_of(MIB / 4)).await.fs;
        let watch = Stopwatch { world, limit: STALL_LIMIT };
        let ino = watch.create(&fs, "large").await;
        watch.fill(&fs, ino, 8, 3).await;
        let read = watch.time("read", fs.read(ino, 7 * MIB, MIB)).await;
        assert!(read.concat() == vec![3; MIB as usize]);
    });
}

#[test]
fn open_files_relock_in_batches() {
    const FILES: u64 = 1500;
    simulate(|world| async move {
        let cluster = Cluster::slow(world.clone(), 1000 * MIB).await;
        let a = cluster.mount_configured("a", Config::default()).await.fs;
        let b = cluster.mount_configured("b", Config::default()).await.fs;
        let watch = Stopwatch { world: world.clone(), limit: STALL_LIMIT };
        let mut files = Vec::new();
        for number in 0..FILES {
            let ino = watch.create(&a, &number.to_string()).await;
            a.write(ino, 0, Bytes::from_static(b"start")).await.unwrap();
            files.push(ino);
        }
        b.readdir(InodeNo::ROOT, 0, 2 * FILES as usize, true).await.unwrap();
        for number in (0..FILES).step_by(2) {
            b.unlink(InodeNo::ROOT, number.to_string().as_bytes()).await.unwrap();
        }
        let before = a.stats().revocations + b.stats().revocations;
        for ino in files {
            watch.time("append", a.append(ino, Bytes::from_static(b" end"))).await;
            assert_eq!(a.read(ino, 0, 100).await.unwrap().concat(), b"start end");
            a.release(ino);
        }
        // `a` requests no more locks. What `b` counts from here on are its own downgrades.
        let taken_from_b = b.stats().revocations;
        // The other mount frees the files that it unlinked.
        world.clock.sleep(Duration::from_secs(10)).await;
        let taken = a.stats().revocations + taken_from_b - before;
        assert!(taken < FILES / 10, "{taken} revocations for {FILES} files");
        a.close().await.unwrap();
        b.close().await.unwrap();
        cluster.check().await;
    });
}

/// Random operations of two mounts, with caches down to a small fraction of the data.
#[test]
fn no_operation_waits_for_a_timer() {
    for seed in seeds(24) {
        eprintln!("seed {seed}");
        simulate(|world| async move {
            let cluster = Cluster::slow(world.clone(), 1000 * MIB).await;
            let config = cache_of([32 << 10, 128 << 10, 512 << 10][seed as usize % 3]);
            let a = cluster.mount_configured("a", config.clone()).await;
            let mut driver = Driver::new(vec![a, cluster.mount_configured("b", config).await]);
            let mut rng = Rng::new(seed ^ 0x57a1);
            for _ in 0..OPERATIONS {
                let mount_index = rng.below(2) as usize;
                let op = Op::random(&mut rng, &driver.model, 2);
                let began = world.clock.now();
                driver.run_op(mount_index, &op).await;
                let took = world.clock.now().since(began);
                assert!(took < STALL_LIMIT || matches!(op, Op::Many { .. }), "{took:?}: {op:?}");
            }
            driver.compare_all().await;
            driver.close().await;
            cluster.check().await;
        });
    }
}

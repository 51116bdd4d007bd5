//! Snapshots, clones and backups beside a writable export.

use std::{
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

use client::config::Client;
use fs::{freeze::Freeze, layout::geometry::LOCK_BARRIER};
use launcher::Process;
use lockservice::{Locks as _, Mode, Span, clerk::NoopHolder};
use runtime::{snapshots::Target, writer_lock::WriterLock};
use world::World;

use super::{Connection, Export, cluster_with_disk, cluster_with_disk_of};
use crate::{
    harness::{Cluster, Frozen, assert_rejected, eventually, kill, program},
    timers::DEADLINE,
};

/// Each slot is in a chunk of its own, so the slots are spread over the chains.
const SLOTS: u64 = 64;
const CHUNK: u64 = 64 << 20;

/// Writes the numbers from 1 on into the slots in turn, each after the previous one is acknowledged.
struct Counter {
    acknowledged: Arc<AtomicU64>,
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl Counter {
    fn start(cluster: &Cluster) -> Self {
        let mut connection = Connection::open(cluster, "disk.sock");
        let (acknowledged, is_stopping) =
            (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (last, stop) = (acknowledged.clone(), is_stopping.clone());
        let thread = std::thread::spawn(move || {
            for number in (1..u64::MAX).take_while(|_| !stop.load(Ordering::SeqCst)) {
                connection.write(number % SLOTS * CHUNK, &number.to_le_bytes().repeat(64))?;
                last.store(number, Ordering::SeqCst);
            }
            Ok(())
        });
        Self { acknowledged, is_stopping, thread }
    }

    fn last(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Waits until every slot has been written again. Returns the last number.
    fn advance(&self) -> u64 {
        let goal = self.last() + SLOTS;
        eventually(|| {
            assert!(!self.thread.is_finished(), "a write has failed");
            Some(self.last()).filter(|last| *last >= goal).ok_or("the writes are stuck".into())
        })
    }

    fn stop(self) -> std::io::Result<()> {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.thread.join().unwrap()
    }
}

/// Checks that a view has the writes up to some number and no later one. Returns that number.
fn moment(cluster: &Cluster, volume: &str, flags: &[&str]) -> u64 {
    let flags = [&["--read-only", "--listen", "unix:view.sock"], flags].concat();
    let export = Export::of_volume(cluster, volume, &flags);
    let mut connection = Connection::open(cluster, "view.sock");
    let read = |slot| u64::from_le_bytes(connection.read(slot * CHUNK, 8).try_into().unwrap());
    let mut numbers: Vec<u64> = (0..SLOTS).map(read).collect();
    export.stop();
    numbers.sort_unstable();
    assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{flags:?}: {numbers:?}");
    numbers[numbers.len() - 1]
}

fn take(cluster: &Cluster, name: &str) {
    cluster.run(&["snapshot", "create", &cluster.text("data"), name, "--volume", "disk"]);
}

async fn target<'a>(world: &'a World, cluster: &Cluster) -> Target<'a> {
    let client = Client::find(cluster.path("data")).unwrap().on_volume(Some("disk"));
    Target::open(world, client, DEADLINE).await.unwrap()
}

#[test]
fn snapshots_clones_and_backups_have_the_disk_at_one_moment() {
    let cluster = cluster_with_disk_of("4GiB", &[]);
    let [data, repo, key] = ["data", "repo", "key"].map(|name| cluster.text(name));
    let backup = |arguments: &[&str]| {
        cluster.run(&[&["backup"], arguments, &["--key-file", &key]].concat());
    };
    backup(&["init", &repo]);
    let export = Export::start(&cluster, &[]);
    let counter = Counter::start(&cluster);
    for name in ["a", "b", "c", "d", "e", "f"] {
        let before = counter.advance();
        take(&cluster, name);
        let after = counter.last() + 1;
        counter.advance();
        assert!((before..=after).contains(&moment(&cluster, "disk", &["--snapshot", name])));
    }
    let before = counter.advance();
    cluster.run(&["volume", "clone", &data, "disk", "clone"]);
    assert!(moment(&cluster, "clone", &[]) >= before);
    // The second backup is incremental.
    for copy in ["first", "second"] {
        let before = counter.advance();
        backup(&["create", &data, &repo, "--volume", "disk"]);
        backup(&["restore", &repo, &data, "--volume", copy]);
        assert!(moment(&cluster, copy, &[]) >= before);
    }
    counter.stop().unwrap();
    export.stop();
}

/// The chains begin an epoch at nearly the same moment, so a snapshot without a pause is rarely torn.
#[tokio::test(flavor = "multi_thread")]
async fn changes_wait_at_the_barrier_and_reads_do_not() {
    let (cluster, world) = (cluster_with_disk_of("4GiB", &[]), World::real());
    let _export = Export::start(&cluster, &[]);
    let [mut reader, mut trimmer] = [(); 2].map(|()| Connection::open(&cluster, "disk.sock"));
    trimmer.write(CHUNK / 2, &[1]).unwrap();
    let counter = Counter::start(&cluster);
    counter.advance();

    let (clerk, _) = target(&world, &cluster).await.connector.open_tool().await.unwrap();
    clerk.attach(Arc::new(NoopHolder), None);
    let mut freeze = Freeze::prepare(&world, &*clerk).await.unwrap();
    freeze.stop_writers().await.unwrap();
    let trim = std::thread::spawn(move || trimmer.trim(CHUNK / 2, 4096));
    let paused_at = moment(&cluster, "disk", &[]);
    assert_eq!(moment(&cluster, "disk", &[]), paused_at);
    assert_eq!(reader.read(CHUNK / 2, 1), [1]);

    freeze.release().await.unwrap();
    trim.join().unwrap();
    assert_eq!(reader.read(CHUNK / 2, 1), [0]);
    counter.advance();
    counter.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn real_time_export_outlasts_a_snapshot_command_that_stops() {
    let (cluster, world) = (cluster_with_disk_of("4GiB", &["--lease", "4s"]), World::real());
    let data = cluster.text("data");
    let export = Export::start(&cluster, &[]);
    let counter = Counter::start(&cluster);
    for is_killed in [true, false] {
        counter.advance();
        // This pin keeps the command waiting, so that it is stopped when it gets the barrier.
        let (clerk, _) = target(&world, &cluster).await.connector.open_tool().await.unwrap();
        clerk.attach(Arc::new(NoopHolder), None);
        let barrier = Span::one(LOCK_BARRIER);
        let pin = clerk.acquire(barrier, barrier, Mode::Shared).await.unwrap();
        let mut command = Command::new(program());
        command.args(["snapshot", "create", &data, "lost", "--volume", "disk"]);
        let mut command = Process::spawn(command.stderr(Stdio::null())).unwrap();
        eventually(|| {
            let locks = cluster.json(&["locks", &data, "--ranges"]).remove(0);
            let is_paused = locks["waiters"].as_array().unwrap().len() == 2;
            is_paused.then_some(()).ok_or_else(|| locks.to_string())
        });
        let frozen = Frozen::new(command.id());
        drop(pin);
        clerk.close().await.unwrap();
        if is_killed {
            kill(command.id());
        }
        counter.advance();
        drop(frozen);
        assert!(!command.wait_for_exit(DEADLINE).unwrap().success());
    }
    take(&cluster, "later");
    moment(&cluster, "disk", &["--snapshot", "later"]);
    counter.stop().unwrap();
    export.stop();
}

#[test]
fn real_time_stopped_export_is_fenced_before_the_snapshot() {
    let cluster = cluster_with_disk_of("4GiB", &["--lease", "3s"]);
    for name in ["killed", "frozen"] {
        let mut export = Export::start(&cluster, &[]);
        let counter = Counter::start(&cluster);
        let before = counter.advance();
        let frozen = Frozen::new(export.process.id());
        if name == "killed" {
            kill(export.process.id());
        }
        take(&cluster, name);
        let taken = moment(&cluster, "disk", &["--snapshot", name]);
        assert!(taken >= before);
        drop(frozen);
        assert_eq!(export.exit_code(), (name == "frozen").then_some(1));
        assert_eq!(moment(&cluster, "disk", &["--snapshot", name]), taken);
        assert_eq!(moment(&cluster, "disk", &[]), taken);
    }
}

/// An export of an earlier release locks the volume in this way.
#[tokio::test(flavor = "multi_thread")]
async fn writer_that_cannot_pause_excludes_snapshots_and_exports() {
    let (cluster, world) = (cluster_with_disk(&[]), World::real());
    let data = cluster.text("data");
    let Target { client, connector, .. } = target(&world, &cluster).await;
    let lock = WriterLock::acquire(&world, &client, &connector, DEADLINE).await.unwrap();
    assert_rejected(&["snapshot", "create", &data, "torn", "--volume", "disk"], 1, "cannot pause");
    assert_rejected(&["volume", "export", &data, "disk"], 1, "has a writer");
    lock.release(&world, DEADLINE).await;

    let _export = Export::start(&cluster, &[]);
    let refused = WriterLock::acquire(&world, &client, &connector, DEADLINE).await;
    assert!(refused.is_err_and(|failure| failure.to_string().contains("has a writer")));
}

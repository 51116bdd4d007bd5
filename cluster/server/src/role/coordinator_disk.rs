//! Watches the disk of a running coordinator: its progress, its free space, and its files.
//!
//! Each probe writes the time into the `lock` file, so the next run knows when this one has ended.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use metrics::{Snapshot, catalog};
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use world::{File, Time, UsedFiles, World, background, disk::Space};

use crate::inodes::Inodes;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a coordinator that stops waits for its last probe.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// A probe writes one of these marks, and the time in 20 digits. Earlier releases write another mark.
const RUNNING: char = 'r';
const STOPPED: char = 's';
const PROBE_BYTES: usize = 21;

/// The results of the probes. Reading them never waits for the disk.
pub(super) struct DiskWatch {
    world: World,
    dir: PathBuf,
    /// The start of the probe in flight.
    probing_since: Mutex<Option<Time>>,
    space: Mutex<Option<Space>>,
    inodes: Mutex<Option<Inodes>>,
    files: Arc<UsedFiles>,
    failure: SetOnce<String>,
    /// In seconds since 1970.
    started: i64,
    /// How the previous run has ended, and when.
    last_run: Option<(&'static str, i64)>,
    /// The mark of the next probe. It is locked during a write, so that the last one stays.
    mark: Mutex<char>,
}

impl DiskWatch {
    /// Probes `dir` through its `lock` file, until that is closed. Call this before the log is opened.
    pub(super) fn start(world: &World, dir: &Path, lock: &Arc<dyn File>) -> Arc<Self> {
        let watch = Arc::new(Self {
            world: world.clone(),
            dir: dir.to_owned(),
            probing_since: Mutex::default(),
            space: Mutex::default(),
            inodes: Mutex::default(),
            files: UsedFiles::watch(dir.join(super::disk::COORDINATOR_STATE)),
            failure: SetOnce::new(),
            started: world.clock.wall().seconds,
            last_run: read_last_run(&**lock),
            mark: Mutex::new(RUNNING),
        });
        background::spawn(world, "coordinator disk", watch.clone().run(Arc::downgrade(lock)));
        watch
    }

    async fn run(self: Arc<Self>, lock: Weak<dyn File>) {
        while let Some(lock) = lock.upgrade() {
            let watch = self.clone();
            self.world.blocking(move || watch.probe(&*lock)).await;
            self.world.clock.sleep(PROBE_INTERVAL).await;
        }
    }

    fn probe(&self, lock: &dyn File) {
        let World { clock, disk, .. } = &self.world;
        *self.probing_since.lock() = Some(clock.now());
        let space = disk.space(&self.dir).ok();
        *self.space.lock() = space;
        let inodes = Inodes::of(&self.dir);
        *self.inodes.lock() = inodes;
        let written = {
            let mark = self.mark.lock();
            lock.write_all_at(format!("{mark}{:020}", clock.wall().seconds).as_bytes(), 0)
        };
        let failure = match written.and_then(|()| lock.sync()) {
            // The log is preallocated, and may still have room.
            Err(error)
                if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                Some(format!("cannot write to {}: {error}", self.dir.display()))
            }
            _ => self
                .files
                .find_deleted()
                .map(|path| format!("{} was deleted, or the disk was unmounted", path.display())),
        };
        if let Some(failure) = failure {
            // The first cause stays.
            let _ = self.failure.set(failure);
        }
        *self.probing_since.lock() = None;
    }

    /// Records that the coordinator was stopped on purpose.
    pub(super) async fn note_stop(self: Arc<Self>, lock: Arc<dyn File>) {
        let world = self.world.clone();
        let probe = world.blocking(move || {
            *self.mark.lock() = STOPPED;
            self.probe(&*lock);
        });
        let _ = world.until(world.clock.now() + STOP_TIMEOUT, probe).await;
    }

    /// Completes with the reason when the disk can no longer keep votes and entries.
    pub(super) async fn failure(&self) -> String {
        self.failure.wait().await.clone()
    }

    pub(super) fn collect_metrics(&self, into: &mut Snapshot) {
        let (dir, now) = (self.dir.display().to_string(), self.world.clock.now());
        let stall = self.probing_since.lock().map_or(0, |since| now.since(since).as_secs());
        into.set_labeled(&catalog::DISK_STALL, &dir, stall);
        into.set_seconds(&catalog::COORDINATOR_STARTED, self.started as f64);
        if let Some((end, time)) = self.last_run {
            into.set_labeled(&catalog::COORDINATOR_LAST_RUN, end, time.unsigned_abs());
        }
        if let Some(inodes) = *self.inodes.lock() {
            inodes.collect_metrics(&self.dir, into);
        }
        if let Some(Space { total, free }) = *self.space.lock() {
            into.set_labeled(&catalog::COORDINATOR_DISK_SIZE, &dir, total);
            into.set_labeled(&catalog::COORDINATOR_DISK_FREE, &dir, free);
        }
    }
}

fn read_last_run(lock: &dyn File) -> Option<(&'static str, i64)> {
    let mut bytes = [0; PROBE_BYTES];
    lock.read_exact_at(&mut bytes, 0).ok()?;
    let text = str::from_utf8(&bytes).ok()?;
    let crash = text.strip_prefix(RUNNING).map(|time| ("crash", time));
    let (end, time) = crash.or(text.strip_prefix(STOPPED).map(|time| ("stop", time)))?;
    Some((end, time.parse().ok()?))
}

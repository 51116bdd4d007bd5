//! The log writer thread and the timer that all groups of a process share.
//!
//! The thread takes all queued persists, makes them durable with one write and one sync, and
//! reports each group's last one. Persists that arrive during a sync share the next one (group
//! commit). A failed write or sync stops all groups and is never retried.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::{Histogram, Snapshot, catalog};
use parking_lot::{Condvar, Mutex};
use raft::{Checkpoint, HardState, Index, Persist, Position, Sequence};
use tokio::sync::{Notify, oneshot};
use wire::{Identity, NodeId};
use world::{Disk, File, OpenMode, Time, World, background};

use crate::{
    config::GroupId,
    error::Error,
    net::send_queue::BatchScope,
    storage::{
        checkpoint::CheckpointStore,
        log::{Log, Owner, Recovered},
    },
};

/// The callbacks from the writer thread and the timer into a group.
pub(crate) trait GroupCallbacks: Send + Sync {
    /// All persists up to `sequence` are durable.
    fn persisted(&self, sequence: Sequence);
    /// A completely received checkpoint has the wrong digest.
    fn damaged(&self, checkpoint: Checkpoint);
    /// A write or sync failed.
    fn failed(&self, error: &Error);
    /// The group pins old log segments and should take a checkpoint.
    fn request_checkpoint(&self);
    /// The group's wake-up time has come.
    fn wake(&self);
}

/// A job for the writer thread.
pub(crate) enum Work {
    Persist(Persist),
    /// The Raft node no longer needs the entries up to this index.
    Trim(Index),
    /// A durable checkpoint covers the entries up to this index.
    Cover(Index),
    /// Records a group's initial voters and hard state.
    Bootstrap(Vec<NodeId>, HardState, oneshot::Sender<Result<(), Error>>),
    /// Removes a group's entries, which conflict with its checkpoint.
    Reset(Position, oneshot::Sender<Result<(), Error>>),
}

/// A group that is attached to the runtime.
struct GroupSlot {
    callbacks: Weak<dyn GroupCallbacks>,
    checkpoints: CheckpointStore,
    /// The group's next wake-up time.
    due: Arc<AtomicU64>,
}

#[derive(Default)]
struct Jobs {
    waiting: Vec<(GroupId, Work)>,
    stop: bool,
}

/// The log and the timer of one process, for any number of groups. Cheap to clone. The writer
/// thread exits when the last clone and the last [`crate::Host`] that uses it are dropped.
#[derive(Clone)]
pub struct Runtime(Arc<Handle>);

struct Handle(Arc<Inner>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.stop();
    }
}

struct Inner {
    world: World,
    owner: Owner,
    dir: PathBuf,
    slots: Mutex<BTreeMap<GroupId, GroupSlot>>,
    /// The recovered state of the groups that have not been opened yet.
    recovered: Mutex<BTreeMap<GroupId, Recovered>>,
    opened: Mutex<BTreeSet<GroupId>>,
    /// Why the log was quarantined at start, if it was.
    damage: Option<String>,
    jobs: Mutex<Jobs>,
    jobs_ready: Condvar,
    /// The size of the log on disk.
    bytes: AtomicU64,
    /// The time for which the timer is set.
    armed: AtomicU64,
    /// Wakes the timer task early.
    rearm: Notify,
    /// Set once the writer thread has closed its files.
    ended: AtomicBool,
    closed: Notify,
    /// The duration of each append to the log.
    syncs: Histogram,
}

impl Runtime {
    /// Opens the log of node `me` in `dir`, which is created if missing. If `peers` is set, a
    /// corrupt log is quarantined so that the peers can rebuild the node.
    ///
    /// # Errors
    /// [`Error::Damaged`] and [`Error::File`] name the file. [`Error::Refused`] means an
    /// unsupported version.
    #[world::compile_once]
    pub async fn open(world: &World, me: Identity, dir: &Path, peers: bool) -> Result<Self, Error> {
        let owner = Owner { cluster: me.cluster, node: me.node, versions: me.versions };
        let lock = lock(world, dir).await?;
        let (disk, path) = (world.disk.clone(), dir.to_owned());
        let opened = world.blocking(move || open(&disk, &path, owner, peers)).await?;
        let (log, recovered, damage) = opened;
        let inner = Arc::new(Inner {
            world: world.clone(),
            owner,
            dir: dir.to_owned(),
            slots: Mutex::default(),
            recovered: Mutex::new(recovered),
            opened: Mutex::default(),
            damage,
            jobs: Mutex::default(),
            jobs_ready: Condvar::new(),
            bytes: AtomicU64::new(log.bytes()),
            armed: AtomicU64::new(0),
            rearm: Notify::new(),
            ended: AtomicBool::new(false),
            closed: Notify::new(),
            syncs: Histogram::default(),
        });
        let thread = inner.clone();
        world.tasks.thread("raft log", Box::new(move || thread.run(log, lock)));
        let timer = inner.clone();
        background::spawn(world, "raft timer", async move { timer.run_timer().await });
        Ok(Self(Arc::new(Handle(inner))))
    }

    /// Adds the metrics of the log.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        into.set(&catalog::RAFT_LOG_BYTES, self.bytes());
        into.set_histogram(&catalog::RAFT_SYNC_DURATION, "", &self.0.0.syncs);
    }

    /// Stops the writer thread and waits until the files are closed. The groups must be stopped
    /// first.
    pub async fn stop(&self) {
        let inner = &self.0.0;
        inner.stop();
        loop {
            let closed = inner.closed.notified();
            if inner.ended.load(Ordering::Acquire) {
                return;
            }
            // The thread may exit between the check and the wait, so poll.
            let soon = inner.world.clock.now() + Duration::from_millis(20);
            let _ = inner.world.until(soon, closed).await;
        }
    }

    /// Returns why the log was quarantined at start, if it was. Every group must then be rebuilt.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.0.0.damage.as_deref()
    }

    /// Returns the size of the log on disk.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.0.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.0.0.dir
    }

    pub(crate) fn owner(&self) -> Owner {
        self.0.0.owner
    }

    /// Takes the recovered state of a group.
    ///
    /// # Errors
    /// If the group was opened before.
    pub(crate) fn take(&self, group: GroupId) -> Result<Recovered, Error> {
        if !self.0.0.opened.lock().insert(group) {
            return Err(Error::Refused(format!(
                "group {group} was already opened on this runtime: reopen the directory first"
            )));
        }
        Ok(self.0.0.recovered.lock().remove(&group).unwrap_or_default())
    }

    /// Runs a job for a group, which need not be attached, and waits for its result.
    ///
    /// # Errors
    /// Any disk error.
    pub(crate) async fn prepare(
        &self,
        group: GroupId,
        work: impl FnOnce(oneshot::Sender<Result<(), Error>>) -> Work,
    ) -> Result<(), Error> {
        let (reply, receiver) = oneshot::channel();
        self.push(group, work(reply));
        let ended = || Err(Error::Stopped("the log writer has exited".to_owned()));
        receiver.await.unwrap_or_else(|_| ended())
    }

    /// Attaches a group. Returns the cell in which the group stores its next wake-up time.
    pub(crate) fn attach(
        &self,
        group: GroupId,
        callbacks: Weak<dyn GroupCallbacks>,
        checkpoints: CheckpointStore,
    ) -> Arc<AtomicU64> {
        let due = Arc::new(AtomicU64::new(Time::NEVER.0));
        self.0.0.slots.lock().insert(group, GroupSlot { callbacks, checkpoints, due: due.clone() });
        due
    }

    /// Detaches a group. Its queued persists are dropped; they were not acknowledged, so this is
    /// equivalent to a crash.
    pub(crate) fn detach(&self, group: GroupId) {
        self.0.0.slots.lock().remove(&group);
    }

    pub(crate) fn push(&self, group: GroupId, work: Work) {
        self.0.0.jobs.lock().waiting.push((group, work));
        self.0.0.jobs_ready.notify_one();
    }

    /// Advances the timer if `due`, which the group has already stored, is earlier than its
    /// setting.
    pub(crate) fn arm(&self, due: Time) {
        if due.0 < self.0.0.armed.load(Ordering::SeqCst) {
            self.0.0.rearm.notify_one();
        }
    }
}

impl Inner {
    fn stop(&self) {
        self.jobs.lock().stop = true;
        self.jobs_ready.notify_one();
        self.rearm.notify_one();
    }

    /// Waits for queued jobs. Returns `None` on shutdown.
    fn take(&self) -> Option<Vec<(GroupId, Work)>> {
        let mut jobs = self.jobs.lock();
        loop {
            if jobs.stop {
                return None;
            }
            if !jobs.waiting.is_empty() {
                return Some(std::mem::take(&mut jobs.waiting));
            }
            self.jobs_ready.wait(&mut jobs);
        }
    }

    /// The writer thread's main loop.
    fn run(self: Arc<Self>, mut log: Log, lock: Arc<dyn File>) {
        while let Some(jobs) = self.take() {
            let written = self.write(&mut log, jobs);
            self.bytes.store(log.bytes(), Ordering::Relaxed);
            if let Err(error) = written {
                tracing::error!(%error, "cannot write the Raft log; stopping all groups");
                let slots = std::mem::take(&mut *self.slots.lock());
                for callbacks in slots.values().filter_map(|slot| slot.callbacks.upgrade()) {
                    callbacks.failed(&error);
                }
                self.jobs.lock().stop = true;
            }
        }
        // Close the files before announcing the exit, so that the directory can be reopened.
        drop((log, lock));
        self.jobs.lock().waiting.clear();
        self.ended.store(true, Ordering::Release);
        self.closed.notify_waiters();
        self.rearm.notify_one();
    }

    fn write(&self, log: &mut Log, jobs: Vec<(GroupId, Work)>) -> Result<(), Error> {
        let mut batch = Batch::default();
        let mut retention_changed = false;
        for (group, work) in jobs {
            match work {
                Work::Trim(index) => {
                    log.trim(group, index);
                    retention_changed = true;
                }
                Work::Cover(index) => {
                    log.cover(group, index);
                    retention_changed = true;
                }
                Work::Bootstrap(voters, hard, reply) => {
                    batch.flush(self, log)?;
                    // Sending fails if the opener was cancelled.
                    let _ = reply.send(log.bootstrap(group, voters, hard));
                }
                Work::Reset(position, reply) => {
                    batch.flush(self, log)?;
                    let _ = reply.send(log.reset(group, position));
                }
                Work::Persist(persist) => self.persist(log, &mut batch, group, persist)?,
            }
        }
        batch.flush(self, log)?;
        for (group, sequence) in batch.done {
            if let Some(callbacks) = self.callbacks(group) {
                callbacks.persisted(sequence);
            }
        }
        if retention_changed {
            for group in log.delete_unused_segments()? {
                if let Some(callbacks) = self.callbacks(group) {
                    callbacks.request_checkpoint();
                }
            }
        }
        Ok(())
    }

    /// Adds a persist to the batch. Parts reach the disk in the required order: term and vote,
    /// chunks, the checkpoint, then the log record that resets the entries.
    fn persist(
        &self,
        log: &mut Log,
        batch: &mut Batch,
        group: GroupId,
        mut persist: Persist,
    ) -> Result<(), Error> {
        let Some((callbacks, checkpoints)) = self.slot(group) else { return Ok(()) };
        if !persist.chunks.is_empty() || persist.checkpoint.is_some() {
            let hard = persist.hard.take();
            batch.waiting.push((group, Persist { hard, ..Persist::default() }));
            batch.flush(self, log)?;
            let chunks = std::mem::take(&mut persist.chunks);
            if !checkpoints.receive(&chunks)?
                && let Some(chunk) = chunks.last()
            {
                tracing::error!(
                    %group,
                    "received checkpoint has the wrong digest; restarting the transfer"
                );
                callbacks.damaged(chunk.checkpoint.clone());
            }
            if let Some(checkpoint) = &persist.checkpoint {
                checkpoints.install(checkpoint)?;
                log.cover(group, checkpoint.last.index);
            }
        }
        batch.done.insert(group, persist.sequence);
        batch.waiting.push((group, persist));
        Ok(())
    }

    fn slot(&self, group: GroupId) -> Option<(Arc<dyn GroupCallbacks>, CheckpointStore)> {
        let slots = self.slots.lock();
        let slot = slots.get(&group)?;
        Some((slot.callbacks.upgrade()?, slot.checkpoints.clone()))
    }

    fn callbacks(&self, group: GroupId) -> Option<Arc<dyn GroupCallbacks>> {
        self.slot(group).map(|(callbacks, _)| callbacks)
    }

    /// The timer task: wakes each group at its wake-up time, until shutdown.
    async fn run_timer(&self) {
        loop {
            if self.jobs.lock().stop {
                return;
            }
            self.armed.store(Time::NEVER.0, Ordering::SeqCst);
            let due = self.earliest();
            self.armed.store(due, Ordering::SeqCst);
            if self.earliest() < due {
                continue;
            }
            let sleep = self.world.clock.sleep_until(Time(due));
            let rearm = std::pin::pin!(self.rearm.notified());
            futures_util::future::select(sleep, rearm).await;
            let now = self.world.clock.now();
            let _batch = BatchScope::begin();
            for callbacks in self.due(now) {
                callbacks.wake();
            }
        }
    }

    fn earliest(&self) -> u64 {
        let slots = self.slots.lock();
        let dues = slots.values().map(|slot| slot.due.load(Ordering::SeqCst));
        dues.min().unwrap_or(Time::NEVER.0)
    }

    fn due(&self, now: Time) -> Vec<Arc<dyn GroupCallbacks>> {
        let slots = self.slots.lock();
        let due = slots.values().filter(|slot| slot.due.load(Ordering::SeqCst) <= now.0);
        due.filter_map(|slot| slot.callbacks.upgrade()).collect()
    }
}

/// Persists that share a write and a sync.
#[derive(Default)]
struct Batch {
    waiting: Vec<(GroupId, Persist)>,
    /// Each group's last persist.
    done: BTreeMap<GroupId, Sequence>,
}

impl Batch {
    fn flush(&mut self, runtime: &Inner, log: &mut Log) -> Result<(), Error> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let started = runtime.world.clock.now();
        log.append(self.waiting.iter().map(|(group, persist)| (*group, persist)))?;
        runtime.syncs.record(runtime.world.clock.now().since(started));
        self.waiting.clear();
        Ok(())
    }
}

/// Locks the directory. Waits briefly for the writer thread of a runtime that was just dropped.
async fn lock(world: &World, dir: &Path) -> Result<Arc<dyn File>, Error> {
    let deadline = world.clock.now() + Duration::from_secs(2);
    let (disk, made) = (world.disk.clone(), dir.to_owned());
    let made = world.blocking(move || disk.create_dir_all(&made)).await;
    made.map_err(|error| Error::file(dir, &error))?;
    let path = dir.join("lock");
    let lock = world.disk.open(&path, OpenMode::Create);
    let lock = lock.map_err(|error| Error::file(&path, &error))?;
    while let Err(error) = lock.lock() {
        if error.kind() != io::ErrorKind::WouldBlock || world.clock.now() > deadline {
            let reason = format!("{error}: another process uses this directory; stop it first");
            return Err(Error::File { path: path.display().to_string(), reason });
        }
        world.clock.sleep(Duration::from_millis(10)).await;
    }
    Ok(lock)
}

type Opened = (Log, BTreeMap<GroupId, Recovered>, Option<String>);

fn open(disk: &Arc<dyn Disk>, dir: &Path, owner: Owner, peers: bool) -> Result<Opened, Error> {
    match Log::open(disk, dir, owner) {
        Ok((log, recovered)) => Ok((log, recovered, None)),
        Err(error @ Error::Damaged { .. }) if peers => {
            tracing::error!(
                %error,
                "Raft log is corrupt; quarantining it and rebuilding from the peers"
            );
            quarantine(disk.as_ref(), dir).map_err(|error| Error::file(dir, &error))?;
            let (log, recovered) = Log::open(disk, dir, owner)?;
            Ok((log, recovered, Some(error.to_string())))
        }
        Err(error) => Err(error),
    }
}

/// Moves all segments into a subdirectory, newest first, so that a restart finds the corruption
/// again until the oldest has been moved.
fn quarantine(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let number = (0..).find(|number| !disk.exists(&dir.join(format!("damaged-{number}"))));
    let quarantine_dir = dir.join(format!("damaged-{}", number.unwrap_or_default()));
    disk.create_dir_all(&quarantine_dir)?;
    for path in disk.list(dir)?.iter().rev() {
        let name = path.file_name().unwrap_or_default();
        if name.to_string_lossy().starts_with("log-") {
            disk.rename(path, &quarantine_dir.join(name))?;
        }
    }
    disk.sync_dir(&quarantine_dir)?;
    disk.sync_dir(dir)
}

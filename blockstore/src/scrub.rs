//! Scrubbing: a block server regularly reads all of its data, compares it with the other replicas,
//! and repairs it, so that damage is found while good copies still exist.

pub mod rpc;
mod status;

use std::{
    path::PathBuf,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{join, select};
use metrics::{Counter, Snapshot, catalog};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use world::{Time, World, background};

pub use self::status::{Command, DamagedBlock, Pass, Status};
use crate::{
    disk::BLOCK,
    server::{Batch, Defect, Server},
    store::SCRUB_REQUIRED,
};

/// A scheduled pass is not slower than this, in bytes per second, unless its limit is.
const MIN_RATE: u64 = 1 << 20;
/// How often the progress is stored, and how often an idle scrubber reads the wall clock.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// A group that cannot be verified for this long is skipped. That outlasts a dead member's lease.
const GROUP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between the starts of two passes for [`SCRUB_REQUIRED`].
const REQUIRED_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The least time between two records of new damage.
const DAMAGE_SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of a [`Scrubber`].
#[derive(Clone, Debug)]
pub struct ScrubConfig {
    /// The time from the start of one pass to that of the next. Zero turns the schedule off.
    pub period: Duration,
    /// The most bytes per second to read, unless the cluster has a limit. Zero means no limit.
    pub rate: u64,
    /// The file that keeps the progress and the results across restarts.
    pub file: PathBuf,
}

impl ScrubConfig {
    /// The time that reading `bytes` should take in a pass over `total_bytes`. A scheduled pass is
    /// spread over half of the period.
    fn duration_of(&self, bytes: u64, total_bytes: u64, is_requested: bool) -> Duration {
        let spread = (total_bytes / (self.period.as_secs() / 2).max(1)).max(MIN_RATE);
        let limit = if self.rate == 0 { u64::MAX } else { self.rate };
        let rate = if is_requested { limit } else { spread.min(limit) };
        Duration::from_secs_f64(bytes as f64 / rate as f64)
    }
}

/// The contents of [`ScrubConfig::file`].
#[derive(Default, Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    status: Status,
    #[serde(default)]
    unrepaired_reads: u64,
    #[serde(default)]
    damage: Damage,
}

/// The checksum errors of a disk since it was formatted.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Damage {
    count: u64,
    /// When the last was found, in seconds since 1970.
    time: u64,
}

/// Scrubs one block server.
pub struct Scrubber {
    world: World,
    config: ScrubConfig,
    server: Arc<Server>,
    status: Mutex<Status>,
    /// Notified when a command has started or cancelled a pass.
    changed: Notify,
    checked_bytes: Counter,
    /// The server's failed read repairs from before the last complete pass began. That pass has
    /// repaired their blocks, or counted them as lost.
    covered_failures: AtomicU64,
    /// The failed read repairs of earlier runs of the server that no pass has covered.
    inherited_failures: u64,
    /// Whether the file [`SCRUB_REQUIRED`] exists.
    is_required: AtomicBool,
    /// The last attempt to store the status has failed.
    is_unsaved: AtomicBool,
    /// The checksum errors of earlier runs of the server.
    inherited_errors: u64,
    /// As of the last attempt to store it, so that a crash does not take back a report.
    damage: Mutex<Damage>,
    /// Held while the file is written.
    saving: tokio::sync::Mutex<()>,
}

impl Scrubber {
    /// Loads the stored status. Without a readable one, the first pass is due after one period.
    pub async fn new(world: &World, server: Arc<Server>, config: ScrubConfig) -> Arc<Self> {
        let (disk, file) = (Arc::clone(&world.disk), config.file.clone());
        let read = move || (disk.read(&file), disk.exists(&file.with_file_name(SCRUB_REQUIRED)));
        let (stored, is_required) = world.blocking(read).await;
        let stored = stored.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let Stored { mut status, unrepaired_reads, damage } = stored.unwrap_or_default();
        // An interrupted pass may have read blocks before they were lost.
        status.running.take_if(|_| is_required);
        Arc::new(Self {
            world: world.clone(),
            config,
            server,
            status: Mutex::new(status),
            changed: Notify::new(),
            checked_bytes: Counter::default(),
            covered_failures: AtomicU64::new(0),
            inherited_failures: unrepaired_reads,
            is_required: is_required.into(),
            is_unsaved: false.into(),
            inherited_errors: damage.count,
            damage: Mutex::new(damage),
            saving: tokio::sync::Mutex::default(),
        })
    }

    /// Executes `command`, and returns the resulting status.
    pub fn execute(&self, command: Command) -> Status {
        let stored_blocks = self.server.status().used_slots;
        let mut status = self.status.lock();
        if status.execute(command, self.now()) {
            self.changed.notify_one();
        }
        Status { stored_blocks, ..status.clone() }
    }

    /// Adds the scrubber's metrics.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        into.set(&catalog::SCRUB_BYTES, self.checked_bytes.get());
        let Damage { count, time } = *self.damage.lock();
        into.set(&catalog::DISK_DAMAGE, count);
        if count > 0 {
            into.set_seconds(&catalog::DISK_DAMAGE_TIME, time as f64);
        }
        let status = self.status.lock();
        into.set(&catalog::UNREPAIRED_READS, self.unrepaired_reads());
        into.set(&catalog::SCRUB_REQUIRED, self.is_required.load(Relaxed).into());
        into.set(&catalog::SCRUB_LOST_BLOCKS, status.lost_blocks());
        if let Some(finished) = status.last.as_ref().and_then(|pass| pass.finished) {
            into.set_seconds(&catalog::SCRUB_FINISHED, finished as f64);
        }
    }

    fn failed_repairs(&self) -> u64 {
        self.server.failed_repairs().saturating_add(self.inherited_failures)
    }

    fn unrepaired_reads(&self) -> u64 {
        self.failed_repairs().saturating_sub(self.covered_failures.load(Relaxed))
    }

    /// Runs the scheduled and the requested passes, and records damage. Never returns.
    #[world::compile_once]
    pub async fn run(self: Arc<Self>) {
        join(self.run_passes(), self.record_damage()).await;
    }

    async fn record_damage(&self) {
        loop {
            self.server.damage_found().await;
            self.save().await;
            self.world.clock.sleep(DAMAGE_SAVE_INTERVAL).await;
        }
    }

    async fn run_passes(&self) {
        let mut next_required = Time::ZERO;
        loop {
            let (is_required, now) = (self.is_required.load(Relaxed), self.world.clock.now());
            // A pass would skip the chains that the server does not join soon.
            if is_required && now >= next_required && self.server.has_caught_up() {
                next_required = now + REQUIRED_RETRY_INTERVAL;
                self.execute(Command::Start);
            }
            if !is_required && self.status.lock().start_if_due(self.config.period, self.now()) {
                self.save().await;
            }
            let running =
                self.status.lock().running.as_ref().map(|pass| (pass.number, pass.cursor));
            match running {
                Some((number, cursor)) => self.run_pass(number, cursor).await,
                None if is_required => {
                    self.pause_until(now + RETRY_INTERVAL).await;
                    continue;
                }
                None if self.pause_until(self.world.clock.now() + SAVE_INTERVAL).await => {}
                None if self.unrepaired_reads() > 0 || self.is_unsaved.load(Relaxed) => {}
                None => continue,
            }
            self.save().await;
        }
    }

    /// Verifies the groups from the hash `cursor` on, unless a command ends the pass.
    async fn run_pass(&self, number: u64, mut cursor: u64) {
        let (server, clock) = (self.server.id().0, &self.world.clock);
        tracing::info!(server, pass = number, is_resumed = cursor > 0, "scrub started");
        let (mut progressed, mut saved) = (clock.now(), clock.now());
        let mut verifier = None;
        let earlier_failures = (cursor == 0).then(|| self.failed_repairs());
        let member =
            (cursor == 0 && self.server.has_caught_up()).then(|| self.server.incarnation());
        while self.update(number, |pass| pass.cursor = cursor).is_some() {
            if clock.now().since(saved) > SAVE_INTERVAL {
                self.save().await;
                saved = clock.now();
            }
            // A server without a lease may not know all of its groups.
            if !self.server.has_lease() {
                self.pause_until(clock.now() + RETRY_INTERVAL).await;
                progressed = clock.now();
                continue;
            }
            verifier = verifier.or_else(|| self.server.verifier(cursor));
            let Some(group) = &mut verifier else { break };
            let started = clock.now();
            match group.next_batch().await {
                Ok(Some(batch)) => {
                    cursor = batch.hash;
                    self.pause_until(started + self.record(number, &batch)).await;
                    progressed = clock.now();
                    continue;
                }
                Ok(None) => {}
                Err(refusal) if clock.now().since(progressed) > GROUP_TIMEOUT => {
                    background::failed(&format_args!("skipped a group: {refusal}"));
                    tracing::warn!(server, %refusal, "scrub skips a group");
                    self.update(number, |pass| pass.skipped_groups += 1);
                }
                Err(_) => {
                    verifier = None;
                    self.pause_until(clock.now() + RETRY_INTERVAL).await;
                    continue;
                }
            }
            let Some(next) = group.hashes().last.checked_add(1) else { break };
            (cursor, verifier, progressed) = (next, None, clock.now());
        }
        let mut is_complete = false;
        if let Some(pass) = self.status.lock().finish(number, self.now()) {
            is_complete = pass.skipped_groups == 0;
            let (bytes, repaired, lost) = (pass.bytes, pass.repaired_blocks, pass.lost_blocks);
            if let Some(failures) = earlier_failures.filter(|_| is_complete) {
                self.covered_failures.store(failures, Relaxed);
            }
            tracing::info!(server, pass = number, bytes, repaired, lost, "scrub finished");
        }
        if is_complete
            && member == Some(self.server.incarnation())
            && self.is_required.swap(false, Relaxed)
        {
            self.save().await;
            let (disk, file) =
                (Arc::clone(&self.world.disk), self.config.file.with_file_name(SCRUB_REQUIRED));
            // After a failure, the next start scrubs again.
            let _ = self.world.blocking(move || disk.remove(&file)).await;
        }
    }

    /// Adds a batch to the pass, and returns the time that the rate allows for it.
    fn record(&self, number: u64, batch: &Batch) -> Duration {
        let server = self.server.id().0;
        for (block, defect) in &batch.defects {
            let at = block.start();
            match defect {
                Defect::Repaired => tracing::warn!(server, at, "scrub repaired a block"),
                Defect::Lost(_) => tracing::error!(server, at, "a block has no intact copy"),
                Defect::Conflict => tracing::error!(server, at, "replicas disagree on a block"),
            }
        }
        self.checked_bytes.add(batch.bytes);
        let total_bytes = self.server.status().used_slots * BLOCK;
        let is_requested = self.update(number, |pass| {
            pass.add(batch);
            pass.is_requested
        });
        let rate = self.server.scrub_rate().borrow().unwrap_or(self.config.rate);
        let config = ScrubConfig { rate, ..self.config.clone() };
        is_requested.map_or(Duration::ZERO, |is_requested| {
            config.duration_of(batch.blocks * BLOCK, total_bytes, is_requested)
        })
    }

    /// Changes pass `number`. Returns `None` if that is no longer running.
    fn update<T>(&self, number: u64, change: impl FnOnce(&mut Pass) -> T) -> Option<T> {
        self.status.lock().running.as_mut().filter(|pass| pass.number == number).map(change)
    }

    /// Returns whether a command or a new rate ended the pause early.
    async fn pause_until(&self, deadline: Time) -> bool {
        let mut rate = self.server.scrub_rate();
        let (command, new_rate) = (pin!(self.changed.notified()), pin!(rate.changed()));
        self.world.until(deadline, select(command, new_rate)).await.is_ok()
    }

    /// The wall time in seconds since 1970.
    fn now(&self) -> u64 {
        u64::try_from(self.world.clock.wall().seconds).unwrap_or(0)
    }

    /// Stores the status. After a failure, as on a full disk, a restart repeats some work.
    pub async fn save(&self) {
        let (disk, file) = (self.world.with_private_files().disk, self.config.file.clone());
        let _saving = self.saving.lock().await;
        let status = self.status.lock().clone();
        let count = self.inherited_errors.saturating_add(self.server.checksum_errors());
        let known = Some(*self.damage.lock()).filter(|it| it.count == count);
        let damage = known.unwrap_or_else(|| Damage { count, time: self.now() });
        let stored = Stored { status, unrepaired_reads: self.unrepaired_reads(), damage };
        let bytes = serde_json::to_vec(&stored).unwrap_or_default();
        let saved = self.world.blocking(move || disk.replace(&file, &bytes)).await;
        *self.damage.lock() = damage;
        self.is_unsaved.store(saved.is_err(), Relaxed);
        if let Err(error) = saved {
            background::failed(&format_args!(
                "cannot write {}: {error}",
                self.config.file.display()
            ));
            tracing::warn!(%error, file = ?self.config.file, "cannot store the scrub's progress");
        } else {
            background::succeeded();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_pass_is_spread_within_the_limit() {
        let period = Duration::from_secs(2000);
        let config = ScrubConfig { period, rate: 10 << 20, file: PathBuf::new() };
        let seconds = |mib: u64, is_requested| {
            config.duration_of(mib << 20, mib << 20, is_requested).as_secs()
        };
        assert_eq!([100, 4000, 50_000].map(|mib| seconds(mib, false)), [100, 1000, 5000]);
        assert_eq!(seconds(4000, true), 400);
    }
}

//! Keeps a read replica on the newest published snapshot of its volume. That needs no session.

use std::{sync::Arc, time::Duration};

use blockstore::{client::Client, ids::Volume, map::MapError};
use fs::{Fs, follow::Follower, handover::FsState};
use tokio::sync::Mutex;
use world::{Time, watch};

use crate::{
    connect::Connector,
    error::{Context as _, Error},
    handover::{CurrentSnapshot, Outgoing},
    restore_mark, volume,
};

/// Snapshots are requested this many times within the bound on the lag, which leaves time for a slow
/// write-back or a change of leader.
pub(crate) const INTERVALS_PER_MAX_LAG: u32 = 6;
/// An overdue snapshot is polled for this many times in each interval.
const POLLS_PER_INTERVAL: u32 = 10;
/// The leader forgets a replica after a minute.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(15);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// A read-only file system that follows a volume.
pub struct ReadReplica {
    source: Source,
    follower: Follower,
    disk: Arc<Client>,
    current: watch::Sender<Volume>,
    /// The same snapshot, for a handover, which must not overlap a step.
    steady: CurrentSnapshot,
}

/// Asks the volume map for published snapshots.
struct Source {
    connector: Connector,
    max_lag: Duration,
    /// Why the newest snapshot may be old.
    problem: Option<String>,
}

impl Source {
    fn interval(&self) -> Duration {
        self.max_lag / INTERVALS_PER_MAX_LAG
    }

    /// The newest snapshot and the time at which it reaches the bound on the lag, unless it has.
    async fn poll(&mut self) -> Result<Option<(Volume, Time)>, MapError> {
        let Connector { world, cluster, volume, .. } = &self.connector;
        let asked = world.clock.now();
        let reply = cluster.map.follow(volume.handle, self.interval(), asked + POLL_TIMEOUT).await;
        let reply = reply.inspect_err(|error| self.problem = Some(error.to_string()))?;
        self.problem = reply.problem;
        let snapshot = reply.snapshot.filter(|_| reply.age < self.max_lag);
        Ok(snapshot.map(|snapshot| (snapshot, asked + self.max_lag.saturating_sub(reply.age))))
    }

    async fn first_snapshot(&mut self) -> Result<(Volume, Time), Error> {
        let clock = Arc::clone(&self.connector.world.clock);
        let deadline = clock.now() + self.connector.config.timeout;
        while clock.now() < deadline {
            match self.poll().await {
                Ok(Some(found)) => return Ok(found),
                Err(MapError::Refused(reason)) => return Err(Error::Refused(reason)),
                Ok(None) | Err(_) => clock.sleep(FIRST_POLL_INTERVAL).await,
            }
        }
        Err(self.problem()).or_unreachable("no snapshot was published for this read replica")
    }

    fn problem(&self) -> &str {
        let unknown = "a mount may be slow to write back or dead: see `plumeria status`";
        self.problem.as_deref().unwrap_or(unknown)
    }
}

impl Connector {
    /// Starts a read replica that is never more than `max_lag` behind. The caller must
    /// [run](ReadReplica::run) it.
    ///
    /// # Errors
    /// [`Error::Refused`] if the volume has no file system or may not be read; otherwise the step that
    /// failed or timed out.
    #[world::compile_once]
    pub async fn follow(&self, max_lag: Duration) -> Result<ReadReplica, Error> {
        self.volume.require_file_system()?;
        let disk = self.open_waiting_reader(self.volume.handle).await?;
        let is_unformatted = async {
            // During a restore, a replica reads the last snapshot that was published before it.
            Ok(!restore_mark::is_set(&self.volume, &*disk).await?
                && volume::is_blank(&(disk.clone() as _)).await?)
        };
        if self.start_reader(is_unformatted).await? {
            let remedy = "first mount it without the option follow";
            return Err(Error::Refused(format!("the volume has no file system yet: {remedy}")));
        }
        let mut source = Source { connector: self.clone(), max_lag, problem: None };
        let (current, expiry) = source.first_snapshot().await?;
        let first = (disk.view_snapshot(current), expiry);
        let follower = Follower::start(self.world.clone(), first, self.config.fs.clone(), max_lag);
        let start = async { follower.await.or_failed("cannot open the published snapshot") };
        let mut follower = self.start_reader(start).await?;
        if let Some(policy) = self.outage_policy {
            follower.fs().set_outage_timeout(policy.timeout);
        }
        follower.set_handle(current);
        follower.fs().show_snapshots(Arc::new(self.clone()));
        let steady = Arc::new(Mutex::new(current));
        Ok(ReadReplica { source, follower, disk, current: watch::Sender::new(current), steady })
    }
}

impl ReadReplica {
    /// The file system.
    #[must_use]
    pub const fn fs(&self) -> &Arc<Fs> {
        self.follower.fs()
    }

    /// Sets how long an open file stays readable after the replica has seen its deletion.
    pub fn keep_deleted(&self, keep: Duration) {
        self.follower.keep_deleted(keep);
    }

    /// This replica as the source of a handover.
    #[must_use]
    pub fn outgoing(&self) -> Outgoing {
        Outgoing::of_replica(Arc::clone(self.fs()), Arc::clone(&self.steady))
    }

    /// Continues on the snapshot of a replica that is being handed over, with its open files. Call
    /// this before the first call, and before [`ReadReplica::run`].
    ///
    /// # Errors
    /// If that snapshot cannot be read.
    pub async fn take_over(&mut self, saved: &FsState) -> Result<(), Error> {
        let current = self.follower.continue_from(saved, |it| self.disk.view_snapshot(it)).await;
        let current = current.or_failed("cannot open the snapshot of the running read replica")?;
        self.current.send_replace(current);
        *self.steady.lock().await = current;
        Ok(())
    }

    /// Follows the volume, and never returns. Drop the future only after unmounting.
    #[world::compile_once]
    pub async fn run(mut self) {
        let (connector, fs) = (self.source.connector.clone(), Arc::clone(self.fs()));
        // Beside the steps, because one can take longer than a report lasts.
        let reports = connector.send_replica_reports(&fs, self.current.subscribe());
        tokio::select! {
            biased;
            () = reports => {}
            () = self.step_until_deleted() => self.follower.fail("the volume was deleted"),
        }
        std::future::pending::<()>().await;
    }

    async fn step_until_deleted(&mut self) {
        let clock = Arc::clone(&self.source.connector.world.clock);
        let (interval, mut was_behind) = (self.source.interval(), false);
        loop {
            let until_due = interval.saturating_sub(self.lag());
            clock.sleep((until_due + interval / POLLS_PER_INTERVAL).min(MAX_POLL_INTERVAL)).await;
            match self.source.poll().await {
                Ok(Some((snapshot, expiry))) => self.advance(snapshot, expiry).await,
                Err(MapError::Refused(_)) if self.source.connector.is_volume_deleted().await => {
                    return;
                }
                Ok(None) | Err(_) => {}
            }
            let is_behind = self.lag() >= self.source.max_lag;
            match (std::mem::replace(&mut was_behind, is_behind), is_behind) {
                (false, true) => {
                    let (max_lag, reason) = (self.source.max_lag, self.source.problem());
                    tracing::warn!(
                        ?max_lag,
                        reason,
                        "the read replica is too far behind; calls wait"
                    );
                }
                (true, false) => tracing::info!("the read replica has caught up"),
                _ => {}
            }
        }
    }

    fn lag(&self) -> Duration {
        self.fs().lag().unwrap_or_default()
    }

    async fn advance(&mut self, snapshot: Volume, expiry: Time) {
        // Later snapshots have higher numbers. A former leader may still announce an earlier one.
        if snapshot <= *self.current.borrow() {
            return self.follower.renew(expiry);
        }
        let mut steady = self.steady.lock().await;
        match self.follower.step(self.disk.view_snapshot(snapshot), expiry).await {
            Ok(()) => {
                self.follower.set_handle(snapshot);
                self.current.send_replace(snapshot);
                *steady = snapshot;
            }
            Err(error) => self.source.problem = Some(error.to_string()),
        }
    }
}

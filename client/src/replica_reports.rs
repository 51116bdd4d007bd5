//! The reports with which a read replica tells the map's leader that it exists, and which snapshots
//! it reads.

use std::time::Duration;

use blockstore::{ids::Volume, map::ReplicaReport};
use fs::Fs;
use world::watch;

use crate::{
    connect::Connector,
    error::{Error, map_error},
};

/// Far below the 30 s for which the leader keeps a reported snapshot.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// A volume counts as having no replica after this time without a report.
const MAX_QUIET: Duration = REPORT_INTERVAL.saturating_mul(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl Connector {
    /// Reports for the replica `fs`, whose snapshot is `current`. Never returns.
    pub(crate) async fn send_replica_reports(&self, fs: &Fs, current: watch::Receiver<Volume>) {
        let (clock, session) = (&self.world.clock, &self.config.session);
        let client = format!("{} on {}", session.owner, session.host);
        let mut has_warned = false;
        loop {
            // In this order, because a step in between moves the current snapshot into the list.
            let current = *current.borrow();
            let mut snapshots = fs.snapshots_of_deleted_files();
            let has_deleted_files = !snapshots.is_empty();
            snapshots.push(current);
            let report = ReplicaReport::new(client.clone(), snapshots);
            let next = clock.now() + REPORT_INTERVAL;
            match self.cluster.map.replicas(self.volume.handle, Some(&report), next).await {
                Err(error) if has_deleted_files && !has_warned => {
                    has_warned = true;
                    tracing::warn!(
                        %error,
                        "the read replica cannot keep the snapshots of deleted open files; they \
                         become unreadable in 30 s unless a current coordinator answers"
                    );
                }
                Err(_) => {}
                Ok(_) => has_warned = false,
            }
            clock.sleep_until(next).await;
        }
    }

    /// Fails if a read replica of the volume is mounted. Waits for the next report if there was a
    /// recent one, because its sender may have been unmounted since.
    pub(crate) async fn refuse_read_replicas(&self) -> Result<(), Error> {
        let (clock, volume) = (&self.world.clock, self.volume.handle);
        let started = clock.now();
        loop {
            let asked = clock.now();
            let deadline = asked + self.config.timeout;
            let activity =
                self.cluster.map.replicas(volume, None, deadline).await.map_err(map_error)?;
            match activity.client {
                Some(client) if activity.quiet_for < asked.since(started) => {
                    return Err(Error::Refused(format!(
                        "the volume is in use by the read replica {client:?}; unmount it first"
                    )));
                }
                _ if activity.quiet_for >= MAX_QUIET => return Ok(()),
                _ => clock.sleep(CHECK_INTERVAL).await,
            }
        }
    }
}

//! The leader's side of read replicas. A publisher in the same process takes the snapshots, and the
//! leader announces them and deletes the old ones.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::MapServer;
use crate::{
    ids::Volume,
    map::{
        api::{MapError, MapService as _, Publication},
        machine,
        replicas::{ReplicaActivity, ReplicaReport},
    },
    snapshot::{Command, Snapshot},
};

/// For how many seconds a snapshot stays after the next one, so that replicas can leave it.
const RETENTION_SECONDS: u64 = 30;

impl MapServer {
    /// The volumes that have read replicas, each with the interval at which they want a snapshot.
    /// Empty unless this coordinator leads.
    #[must_use]
    pub fn followed_volumes(&self) -> BTreeMap<Volume, Duration> {
        let term = self.map.log.lead().ok();
        let mut leader = self.leader.lock();
        match term == Some(leader.term) {
            true => leader.followers.intervals(self.world.clock.now()),
            false => BTreeMap::new(),
        }
    }

    /// Announces a published snapshot of `volume` and the time up to which it has all changes, or
    /// why there is none.
    pub fn announce(&self, volume: Volume, outcome: Result<(Volume, Time), String>) {
        self.leader.lock().followers.record(volume, outcome);
    }

    pub(super) async fn serve_follower(
        &self,
        volume: Volume,
        interval: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        self.check_followable(volume, deadline).await?;
        Ok(self.leader.lock().followers.request(volume, interval, self.world.clock.now()))
    }

    pub(super) async fn serve_reader(
        &self,
        volume: Volume,
        max_age: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        self.check_followable(volume, deadline).await?;
        Ok(self.leader.lock().followers.request_one(volume, max_age, self.world.clock.now()))
    }

    pub(super) async fn serve_replicas(
        &self,
        volume: Volume,
        report: Option<ReplicaReport>,
        deadline: Time,
    ) -> Result<ReplicaActivity, MapError> {
        self.check_followable(volume, deadline).await?;
        let (catalog, now) = (self.local_catalog(), self.world.clock.now());
        let followers = &mut self.leader.lock().followers;
        if let Some(mut report) = report {
            let published = catalog.published(volume);
            report.snapshots.retain(|handle| published.iter().any(|it| it.handle == *handle));
            followers.report(volume, &report, now);
        }
        Ok(followers.activity(volume, now))
    }

    async fn check_followable(&self, volume: Volume, deadline: Time) -> Result<(), MapError> {
        self.check_leader_or_refuse(deadline).await?;
        if self.local_catalog().name_of(volume).is_none()
            && self.read_catalog(deadline).await?.name_of(volume).is_none()
        {
            return Err(MapError::Refused("the volume was deleted".to_owned()));
        }
        Ok(())
    }

    pub(super) async fn delete_expired_publications(&self, deadline: Time) -> Result<(), MapError> {
        let catalog = self.local_catalog();
        // This also drops the requests that have expired.
        drop(self.followed_volumes());
        for volume in catalog.publishing_volumes() {
            let published = catalog.published(volume);
            let now = self.world.clock.now();
            let expired = match self.leader.lock().followers.is_unfollowed(volume, now) {
                true => published,
                false => superseded(published, self.world.clock.wall().seconds),
            };
            for snapshot in expired {
                let now = self.world.clock.now();
                if self.leader.lock().followers.may_be_held(volume, snapshot.handle, now) {
                    continue;
                }
                let delete =
                    machine::Command::Snapshot(volume, Command::Delete { id: snapshot.id });
                self.propose(&delete, deadline).await?;
            }
        }
        Ok(())
    }
}

/// The snapshots whose successor has been complete for the retention time.
fn superseded(published: &[Snapshot], now: i64) -> &[Snapshot] {
    let is_settled =
        |it: &Snapshot| it.is_complete && it.created.abs_diff(now) >= RETENTION_SECONDS;
    &published[..published.iter().rposition(is_settled).unwrap_or(0)]
}

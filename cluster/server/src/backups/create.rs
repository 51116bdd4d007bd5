//! The cluster's side of a backup: takes and deletes its snapshots, and records its outcome.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use backup::{BackupSession, Created, Meter, Place, Repository};
use blockstore::snapshot::Snapshot;
use client::failure::Outcome;
use runtime::signals::Shutdown;

use super::{
    failure, origin,
    record::Recorder,
    source::{self, Snapshots},
    until_signal,
};
use crate::session::{backup_source::BackupSource, snapshots::Target};

/// How a backup is made.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// Back up this snapshot, instead of taking one.
    pub snapshot: Option<String>,
    /// Use nothing of the earlier backups.
    pub is_full: bool,
    /// The cluster counts as degraded if the last good backup is older.
    pub max_age: Option<Duration>,
    /// How long to wait for the repository's lock.
    pub wait: Duration,
}

/// Records that a backup of the volume of `target` could not open the repository at `place`, so that
/// it becomes overdue even if none ever does.
pub async fn record_unopened(target: &Target<'_>, place: &Place, options: &Options) -> Outcome {
    Recorder::new(target, &place.absolute_name(), options.max_age).record_unopened().await
}

/// Backs up the volume of `target` to `repository`, which is at `place`.
#[world::internal::compile_once]
pub async fn create(
    target: &Target<'_>,
    place: &Place,
    repository: &Repository,
    options: &Options,
    meter: &Meter,
) -> Outcome<Created> {
    let origin = origin(target.client.cluster, target.connector.volume());
    let run = Run { target, source: BackupSource::new(target), repository, options };
    let recorder = Recorder::new(target, &place.absolute_name(), options.max_age);
    // Before anything else can fail, so that a backup that never succeeds has an age too.
    recorder.record_start(repository.id()).await?;
    let session = repository.begin_backup(origin, options.is_full, options.wait).await;
    let session = session.map_err(failure)?;
    let created = run.copy(&session, meter).await;
    session.close().await;
    let created = created?;
    let (time, is_chosen) = (created.backup.summary.snapshot.created, options.snapshot.is_some());
    let recorded = recorder.record_success(repository.id(), time, is_chosen).await;
    let step = || format!("backup {} is finished, but its time is not recorded", created.backup.id);
    recorded.map_err(|failure| failure.context(step()))?;
    Ok(created)
}

struct Run<'a> {
    target: &'a Target<'a>,
    source: BackupSource<'a>,
    repository: &'a Repository,
    options: &'a Options,
}

impl Run<'_> {
    async fn copy(&self, session: &BackupSession, meter: &Meter) -> Outcome<Created> {
        let (connector, mut shutdown) = (&self.target.connector, Shutdown::listen()?);
        let names = session.snapshot_names();
        let mut used = source::by_identity(connector, |name| names.contains(name)).await?;
        let needed = session.needed_snapshots(|it| used.contains_key(&it.identity));
        used.retain(|identity, _| needed.iter().any(|it| it.identity == *identity));

        let snapshot = self.snapshot(&used).await?;
        let info = source::describe(connector, &snapshot).await?;
        let earlier: Vec<Snapshot> = used.values().filter(|it| self.is_own(it)).cloned().collect();
        used.insert(info.identity.clone(), snapshot);
        let snapshots = Arc::new(Snapshots::open(connector, used).await?);
        let copy = async { session.copy(snapshots, info, meter).await.map_err(failure) };
        let created = until_signal(&mut shutdown, copy).await?;

        // The user may delete a snapshot of their own, so the earlier one stays in that case.
        for snapshot in earlier.iter().filter(|_| self.options.snapshot.is_none()) {
            if let Err(failure) = self.source.delete_snapshot(snapshot).await {
                let (snapshot, error) = (&snapshot.name, format!("{failure:#}"));
                tracing::warn!(snapshot, error, "cannot delete a snapshot; the next backup does");
            }
        }
        Ok(created)
    }

    /// The snapshot to back up. Before it takes one, deletes those that failed backups have left.
    async fn snapshot(&self, used: &BTreeMap<String, Snapshot>) -> Outcome<Snapshot> {
        let Target { world, connector, .. } = self.target;
        let (catalog, volume) = (connector.catalog().await?, connector.volume().handle);
        if let Some(name) = &self.options.snapshot {
            return Ok(client::find_snapshot(&catalog, volume, name)?.clone());
        }
        for snapshot in catalog.snapshots(volume) {
            let is_used = used.values().any(|it| it.id == snapshot.id);
            if snapshot.is_complete && self.is_own(snapshot) && !is_used {
                self.source.delete_snapshot(snapshot).await?;
            }
        }
        let name =
            client::unused_name(&catalog, volume, &self.prefix(), world.clock.wall().seconds);
        self.source.create_snapshot(&name).await
    }

    fn prefix(&self) -> String {
        format!("backup-{}", self.repository.id())
    }

    fn is_own(&self, snapshot: &Snapshot) -> bool {
        snapshot.name.strip_prefix(&self.prefix()).is_some_and(|rest| rest.starts_with('-'))
    }
}

//! The cluster's side of a backup: supplies its snapshots, and records its outcome.

pub(super) mod run;

use std::time::Duration;

use backup::{Created, Meter, Place, Repository};
use blockstore::snapshot::Snapshot;
use client::failure::{Kind, Outcome};
use runtime::{signals::Shutdown, snapshots::Target};

use self::run::{Run, Site};
use super::record::Recorder;
use crate::backup_source::BackupSource;

/// How a backup is made.
#[derive(Clone, Debug, Default)]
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
    let error = "the repository cannot be opened";
    Recorder::new(target, place).record_unopened(options.max_age, error).await
}

/// Backs up the volume of `target` to `repository`, which is at `place`.
#[world::compile_once]
pub async fn create(
    target: &Target<'_>,
    place: &Place,
    repository: &Repository,
    options: &Options,
    meter: &Meter,
) -> Outcome<Created> {
    let (recorder, id) = (Recorder::new(target, place), repository.id());
    // Before anything else can fail, so that a backup that never succeeds has an age too.
    let last = recorder.record_start(id, options.max_age).await?;
    let (connector, cluster, mut shutdown) =
        (&target.connector, target.client.cluster, Shutdown::listen()?);
    let site = BackupSource::new(target);
    let run =
        Run { world: target.world, connector, cluster, site: &site, repository, options, last };
    let result = run.back_up(meter, shutdown.requested()).await;
    if let Err(failure) = &result
        && failure.kind != Kind::Interrupted
        && let Err(error) = recorder.record_failure(id, &format!("{failure:#}")).await
    {
        tracing::warn!("cannot record the failed backup in the cluster: {error:#}");
    }
    let (created, last) = result?;
    let (summary, is_chosen) = (&created.backup.summary, options.snapshot.is_some());
    let time = (summary.unreadable_bytes == 0).then_some(summary.snapshot.created);
    let recorded = recorder.record_success(id, (time, is_chosen), last).await;
    let step = || format!("backup {} is finished, but its time is not recorded", created.backup.id);
    recorded.map_err(|failure| failure.context(step()))?;
    Ok(created)
}

impl Site for BackupSource<'_> {
    async fn take_snapshot(&self, name: &str) -> Outcome<Snapshot> {
        self.create_snapshot(name).await
    }

    async fn remove_snapshot(&self, snapshot: &Snapshot) -> Outcome {
        self.delete_snapshot(snapshot).await
    }
}

//! The cluster's side of a restore: finds out what the volume holds already, and writes the rest.

use std::sync::Arc;

use async_trait::async_trait;
use backup::{Backup, BackupId, Error, Listing, Meter, Repository, Target, TargetState};
use blockstore::{Offset, snapshot::Snapshot};
use bytes::Bytes;
use client::{
    Connector,
    failure::{Failure, Kind, Outcome},
    restore::{Restore, RestoreRequest, RestoreStart},
};
use runtime::signals::Shutdown;
use tokio::sync::RwLock;

use super::{failure, source, until_signal, volume_error};

/// What a restore has done.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The name of the snapshot that equals the backup.
    pub snapshot: String,
    /// The name of the snapshot that keeps what was overwritten.
    pub saved: Option<String>,
    /// The volume held an earlier backup, or this one.
    pub is_incremental: bool,
    /// The writes and discards.
    pub written: backup::Restored,
}

/// A restore that tasks share. Taking it back waits for those that are being cancelled.
struct Shared(RwLock<Option<Box<Restore>>>);

fn ended() -> Error {
    Error::Volume("the restore has ended".into())
}

#[async_trait]
impl Target for Shared {
    async fn write(&self, offset: u64, pages: Bytes) -> Result<(), Error> {
        let restore = self.0.read().await;
        let restore = restore.as_ref().ok_or_else(ended)?;
        restore.write(Offset(offset), pages).await.map_err(volume_error)
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), Error> {
        let restore = self.0.read().await;
        let restore = restore.as_ref().ok_or_else(ended)?;
        restore.discard(Offset(offset), length).await.map_err(volume_error)
    }

    async fn save_progress(&self, offset: u64) -> Result<(), Error> {
        let restore = self.0.read().await;
        restore.as_ref().ok_or_else(ended)?.save_progress(offset).await.map_err(volume_error)
    }
}

/// What is restored, and where.
#[non_exhaustive]
pub struct Request<'a> {
    /// The backup.
    pub backup: &'a Backup,
    /// The name of the volume to write.
    pub volume: &'a str,
    /// The volume may have other content.
    pub overwrite: bool,
    /// The damaged parts of the backup may become zeros.
    pub accepts_loss: bool,
}

impl<'a> Request<'a> {
    /// A request with both flags off.
    pub const fn new(backup: &'a Backup, volume: &'a str) -> Self {
        Self { backup, volume, overwrite: false, accepts_loss: false }
    }
}

/// Restores a backup in the cluster of `connector`. `listing` has the backups of `repository`.
#[world::internal::compile_once]
pub async fn restore(
    connector: &Connector,
    repository: &Repository,
    listing: &Listing,
    request: &Request<'_>,
    meter: &Meter,
) -> Outcome<Restored> {
    let Request { backup, volume, overwrite, accepts_loss } = *request;
    // A damaged manifest must not leave the volume half restored.
    repository.open_disk(backup).await.map_err(failure)?;
    let mut shutdown = Shutdown::listen()?;
    // A volume that may differ from its backup must not be the base of a later restore.
    let label = format!("{}{}", backup.id, if accepts_loss { "partial" } else { "" });
    let begin =
        RestoreRequest::new(volume, backup.summary.volume.raw_bytes, &label).overwrite(overwrite);
    let restore = match connector.begin_restore(&begin).await? {
        RestoreStart::Started(restore) => restore,
        RestoreStart::UpToDate(snapshot) => {
            let written = backup::Restored::default();
            return Ok(Restored {
                snapshot: snapshot.name,
                saved: None,
                is_incremental: true,
                written,
            });
        }
    };
    let saved = restore.saved().map(|snapshot| snapshot.name.clone());
    let saved_or_earlier = saved.clone().or(restore.previous().map(|(_, it)| it.name.clone()));
    let state = until_signal(&mut shutdown, survey(connector, repository, listing, &restore)).await;
    let shared = Arc::new(Shared(RwLock::new(Some(restore))));
    let write = async {
        let mut state = state?;
        state.accepts_loss = accepts_loss;
        // The losses of an interrupted run are not known any more.
        if accepts_loss {
            state.resume_at = 0;
        }
        let is_incremental = state.base.is_some();
        let written = repository.restore(backup, state, shared.clone(), meter).await;
        Ok((is_incremental, written.map_err(failure)?))
    };
    let written = until_signal(&mut shutdown, write).await;

    let taken = shared.0.write().await.take();
    let mut restore = taken.ok_or_else(|| failure(ended()))?;
    let finish = async {
        let (is_incremental, written) = written?;
        Ok(Restored { snapshot: restore.finish().await?.name, saved, is_incremental, written })
    };
    let result: Outcome<Restored> = finish.await;
    restore.close().await;
    result.map_err(|failure| unfinished(&failure, volume, saved_or_earlier.as_deref()))
}

/// Adds what the user can do with a half-restored volume.
fn unfinished(failure: &Failure, volume: &str, snapshot: Option<&str>) -> Failure {
    let mut message = format!("{failure:#}. Volume {volume} is unusable until a restore finishes");
    if let Some(snapshot) = snapshot {
        message += &format!(", or until `plumeria snapshot revert` returns it to {snapshot}");
    }
    if failure.kind == Kind::Damage {
        message += ". --accept-data-loss restores all that is intact";
    }
    Failure::new(failure.kind, message)
}

async fn survey(
    connector: &Connector,
    repository: &Repository,
    listing: &Listing,
    restore: &Restore,
) -> Outcome<TargetState> {
    let mut base = find_base(connector, listing, restore).await?;
    if let Some((backup, _)) = &base {
        match repository.open_disk(backup).await {
            Err(Error::Damaged(_) | Error::Removed(_)) => base = None,
            opened => drop(opened.map_err(failure)?),
        }
    }
    let mut state = TargetState::default();
    state.differences = restore.differences(base.as_ref().map(|(_, snapshot)| snapshot)).await?;
    state.base = base.map(|(backup, _)| backup);
    state.resume_at = restore.resume_at();
    Ok(state)
}

/// The newest snapshot of the volume that equals a backup: the one that a restore has ended with, or
/// one that was backed up.
async fn find_base(
    connector: &Connector,
    listing: &Listing,
    restore: &Restore,
) -> Outcome<Option<(Backup, Snapshot)>> {
    let restored = restore.previous().and_then(|(label, snapshot)| {
        let backup = listing.backups.iter().find(|it| Some(it.id) == BackupId::parse(label))?;
        Some((backup.clone(), snapshot.clone()))
    });
    let is_backed_up =
        |name: &str| listing.backups.iter().any(|it| it.summary.snapshot.name == name);
    let connector = connector.clone().with_volume(restore.volume().clone());
    let snapshots = source::by_identity(&connector, is_backed_up).await?;
    let backed_up = listing.backups.iter().filter_map(|backup| {
        Some((backup.clone(), snapshots.get(&backup.summary.snapshot.identity)?.clone()))
    });
    Ok(backed_up.chain(restored).max_by_key(|(_, snapshot)| snapshot.id))
}

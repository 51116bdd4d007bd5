//! The steps of a restore, from the operator's request to the last snapshot.

use std::sync::Arc;

use async_trait::async_trait;
use backup::{Backup, Damage, Error, Listing, Losses, Meter, Repository, Target};
use blockstore::{BLOCK, Offset, PAGE};
use bytes::Bytes;
use client::{
    Connector, VolumeRef,
    failure::{Failure, Kind, Outcome},
    restore::{Earlier, MAX_REPORT_BYTES, Restore, RestoreRequest, RestoreStart, write_report},
};
use futures_util::future::BoxFuture;
use tokio::sync::RwLock;

use super::{
    Request, Restored,
    base::{self, Base},
    consent,
    space::{Content, require_space},
};
use crate::{
    failure,
    held::{self, PARTIAL, note_for, note_of},
    losses, until, volume_error,
};

/// A restore that tasks share. Taking it back waits for those that are being cancelled.
struct Shared(RwLock<Option<Box<Restore>>>);

fn ended() -> Error {
    Error::Volume("the restore has ended".into())
}

impl Shared {
    /// Names what the restored volume lacks, and leaves that list in it.
    async fn report(&self, backup: &Backup, lost: &Damage) -> Outcome<Losses> {
        if lost.bytes == 0 {
            return Ok(Losses::default());
        }
        let restore = self.0.read().await;
        let restore = restore.as_ref().ok_or_else(|| failure(ended()))?;
        let losses = losses::trace(&restore.disk(), backup, lost).await?;
        write_report(restore, &losses.clone().encode(MAX_REPORT_BYTES)).await?;
        Ok(losses)
    }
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

    /// The next restore relies on what it reads, and not on a record.
    async fn save_progress(&self, _: u64) -> Result<(), Error> {
        Ok(())
    }
}

/// As [`super::restore`], and ends early when `stop` does.
#[world::compile_once]
pub async fn run(
    connector: &Connector,
    source: (&Repository, &Listing),
    request: &Request<'_>,
    meter: &Meter,
    stop: BoxFuture<'_, ()>,
) -> Outcome<Restored> {
    let (Request { backup, volume, overwrite, .. }, (repository, listing)) = (request, source);
    let mut stop = stop;
    let (earlier, base) = until(&mut stop, prepare(connector, source, request, meter)).await?;
    if base.as_ref().is_none_or(|it| it.backup.id != backup.id) {
        until(&mut stop, require_superblock(repository, request)).await?;
    }
    until(&mut stop, require_fit(connector, repository, request, (&earlier, base.as_ref()), meter))
        .await?;
    let label = match base.as_ref().filter(|it| it.backup.id == backup.id) {
        Some(same) => same.restored.record.label.clone(),
        None => backup.id.to_string(),
    };
    let begin = RestoreRequest::new(volume, backup.summary.volume.raw_bytes, &label);
    let mut note = note_for(backup);
    note.ancestry.is_step_back = consent::is_step_back(backup, listing);
    let begin = begin.overwrite(*overwrite).with_note(note.encode(), base.is_none());
    let (previous, written) = (earlier.snapshots.last(), backup::Restored::default());
    let is_repeated = previous.is_some();
    let restore = match connector.begin_restore(&begin).await? {
        RestoreStart::Started(restore) => restore,
        RestoreStart::UpToDate(snapshot) => {
            let snapshot = snapshot.name;
            return Ok(Restored {
                snapshot,
                saved: None,
                is_incremental: true,
                is_repeated,
                written,
                losses: Losses::default(),
            });
        }
    };
    let saved = restore.saved().map(|snapshot| snapshot.name.clone());
    let way_back = saved.clone().or(previous.map(|it| it.snapshot.name.clone()));
    let shared = Arc::new(Shared(RwLock::new(Some(restore))));
    let write = async {
        let mut state = {
            let restore = shared.0.read().await;
            let restore = restore.as_ref().ok_or_else(|| failure(ended()))?;
            base::survey(restore, base, (repository, backup), meter).await?
        };
        state.accepts_loss = request.accepts_loss;
        let has_base = state.base.is_some();
        let written =
            repository.restore(backup, state, shared.clone(), meter).await.map_err(failure)?;
        let is_partial = is_repeated || written.written_bytes < backup.summary.size_bytes;
        let losses = shared.report(backup, &written.lost).await?;
        Ok((has_base && is_partial, written, losses))
    };
    let written = until(stop, write).await;

    let taken = shared.0.write().await.take();
    let mut restore = taken.ok_or_else(|| failure(ended()))?;
    let finish = async {
        let (is_incremental, written, losses) = written?;
        note.is_whole = written.lost.bytes == 0;
        if !note.is_whole {
            restore.relabel(format!("{}{PARTIAL}", backup.id), note.encode());
        }
        // Only a whole copy of the same or a later state replaces an earlier restore.
        let kept = restore.keep_snapshots(|it| {
            let old = note_of(&it.record, &listing.backups);
            !(note.is_whole
                && old.is_some_and(|old| note.ancestry.descends_from(old.ancestry.point)))
        });
        let is_previous = |id| previous.is_some_and(|it| it.snapshot.id == id);
        let saved = saved.or(kept.into_iter().find(|it| is_previous(it.id)).map(|it| it.name));
        let snapshot = restore.finish().await?.name;
        Ok(Restored { snapshot, saved, is_incremental, is_repeated, written, losses })
    };
    let result: Outcome<Restored> = finish.await;
    restore.close().await;
    result.map_err(|failure| unfinished(&failure, volume, way_back.as_deref()))
}

/// The steps that leave the volume usable.
async fn prepare(
    connector: &Connector,
    source: (&Repository, &Listing),
    request: &Request<'_>,
    meter: &Meter,
) -> Outcome<(Earlier, Option<Base>)> {
    let (repository, listing) = source;
    consent::require_complete(request, listing)?;
    // A damaged manifest must not leave the volume half restored.
    repository.open_disk(request.backup).await.map_err(failure)?;
    let Ok(volume) = VolumeRef::find(&*connector.catalog().await?, request.volume) else {
        return consent::check(request, None, listing).map(|()| (Earlier::default(), None));
    };
    let volume = connector.clone().with_volume(volume);
    let earlier = Earlier::read(&volume).await?;
    consent::check(request, held::held(&earlier, &listing.backups).as_ref(), listing)?;
    let base = if request.overwrite { None } else { Base::find(&volume, source, &earlier).await? };
    let Some(base) = base else { return Ok((earlier, None)) };
    if !request.accepts_loss {
        base.require_difference(repository, request.backup, meter).await?;
    }
    if request.is_quick || base.is_intact(&volume, repository, meter).await? {
        return Ok((earlier, Some(base)));
    }
    let snapshot = &base.restored.snapshot.name;
    tracing::warn!("snapshot {snapshot} or its backup is damaged; comparing all of the volume");
    Ok((earlier, None))
}

async fn require_fit(
    connector: &Connector,
    repository: &Repository,
    request: &Request<'_>,
    (earlier, base): (&Earlier, Option<&Base>),
    meter: &Meter,
) -> Outcome {
    let volume = VolumeRef::find(&*connector.catalog().await?, request.volume).ok();
    let content = match base {
        _ if volume.is_none() => Content::Nothing,
        Some(base) => Content::Backup(&base.backup),
        None if earlier.record.as_ref().is_some_and(|it| it.done_below.is_some()) => {
            Content::Unfinished
        }
        None => Content::Other,
    };
    let connector =
        connector.clone().with_volume(volume.unwrap_or_else(|| connector.volume().clone()));
    require_space(&connector, (repository, request.backup), content, meter).await
}

/// Fails if the restore could not finish for lack of a superblock.
async fn require_superblock(repository: &Repository, request: &Request<'_>) -> Outcome {
    let Request { backup, accepts_loss, .. } = *request;
    let has_copy = backup.summary.has_first_block();
    if backup.summary.volume.raw_bytes.is_some() || (has_copy && accepts_loss) {
        return Ok(());
    }
    let disk = repository.open_disk(backup).await.map_err(failure)?;
    // The copy stands in for the first block, but not for the index of its chunk.
    let start = Offset(if has_copy { BLOCK } else { 0 });
    let Err(blockstore::Error::Damaged { .. }) = disk.read(start, PAGE).await else {
        return Ok(());
    };
    let remedy = match has_copy {
        true => "--accept-data-loss restores all that is intact",
        false => "No file can be restored from it until it is repaired",
    };
    let message = format!(
        "the start of backup {} is damaged, so the volume was left as it is: see `plumeria backup \
         verify`. {remedy}",
        backup.id
    );
    Err(Failure::new(Kind::Damage, message))
}

/// Adds what the user can do with a half-restored volume.
fn unfinished(failure: &Failure, volume: &str, snapshot: Option<&str>) -> Failure {
    let mut message = format!("{failure:#}. Volume {volume} is unusable until a restore finishes");
    if let Some(snapshot) = snapshot {
        message += &format!(", or until `plumeria snapshot revert` returns it to {snapshot}");
    } else if volume != blockstore::snapshot::MAIN_VOLUME {
        message += ". `plumeria volume delete` frees its space";
    }
    if failure.kind == Kind::Damage {
        message += ". --accept-data-loss restores all that is intact";
    }
    Failure::new(failure.kind, message)
}

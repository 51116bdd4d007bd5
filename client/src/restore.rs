//! Writes the blocks of a backup into a volume. See `docs/internals/snapshots.md#a-restore`.
//!
//! A *label* identifies a backup. Each restore ends with the snapshot `restore-LABEL`, so the next
//! one can find out in which blocks the volume differs from that backup.

mod credit;
mod earlier;
mod present;
mod report;
mod start;
mod survey;

use std::{ops::Range, sync::Arc, time::Duration};

use blockstore::{
    BLOCK, CHUNK, Durability, Offset, PAGE,
    snapshot::{Command, MAX_SNAPSHOTS, Snapshot},
};
use bytes::Bytes;
use fs::{RestoreEvidence, freeze::Freeze};
use lockservice::Pin;
use parking_lot::Mutex;

pub use self::start::{RestoreRequest, RestoreStart};
use self::{
    credit::Credit,
    earlier::{finished_name, pending_name},
};
pub use self::{
    earlier::{Earlier, Restored},
    present::Present,
    report::{MAX_REPORT_BYTES, read_report, write_report},
    survey::has_same_files,
};
pub use crate::restore_mark::Record;
use crate::{
    changes::changed_blocks,
    connect::Connector,
    error::{Context as _, Error},
    history::History,
    restore_mark,
    snapshots::{NOT_STOPPED, SnapshotSession, fs_error},
    volume_ref::VolumeRef,
};
use blockstore::VirtualDisk;

/// How long closing waits for the writes in flight.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CANNOT_WRITE: &str = "cannot write to the volume";

/// A restore in progress. Until it is [finished](Self::finish), the volume cannot be used.
pub struct Restore {
    /// Works on the volume that is restored.
    connector: Connector,
    session: SnapshotSession,
    writer_lock: Pin,
    label: String,
    history: History,
    evidence: RestoreEvidence,
    /// The snapshots of the earlier restores that this one replaces. The last is the volume's origin.
    earlier: Vec<Restored>,
    /// The differences from the last of those, if they are known already.
    listed: Mutex<Option<Vec<Range<u64>>>>,
    saved: Option<Snapshot>,
    resume_at: u64,
    credit: Credit,
}

impl Restore {
    /// The volume that is restored.
    #[must_use]
    pub const fn volume(&self) -> &VolumeRef {
        &self.connector.volume
    }

    /// The label and the snapshot of the last restore whose blocks were all written, unless the
    /// cluster may have lost data since.
    #[must_use]
    pub fn previous(&self) -> Option<(&str, &Snapshot)> {
        let last = self.earlier.last().filter(|it| it.record.is_from(self.history))?;
        Some((&last.record.label, &last.snapshot))
    }

    /// The snapshot that keeps the content which this restore overwrites, if there was any.
    #[must_use]
    pub const fn saved(&self) -> Option<&Snapshot> {
        self.saved.as_ref()
    }

    /// The offset below which an interrupted restore of the same label has left nothing to do.
    #[must_use]
    pub const fn resume_at(&self) -> u64 {
        self.resume_at
    }

    /// The ascending ranges of whole blocks in which the volume may differ from `base`, or with `None`
    /// from zeros. Call this before the first write. Each range lies within one chunk.
    ///
    /// # Errors
    /// [`Error::Refused`] if `base` was deleted; [`Error::Unreachable`] if a chain does not answer.
    #[world::compile_once]
    pub async fn differences(&self, base: Option<&Snapshot>) -> Result<Vec<Range<u64>>, Error> {
        let (volume, from) = (self.volume(), base.map(|it| it.handle));
        let is_previous = from == self.earlier.last().map(|it| it.snapshot.handle);
        let listed = self.listed.lock().take().filter(|_| is_previous);
        let mut ranges = match listed {
            Some(ranges) => ranges,
            None => changed_blocks(&self.session.disk, volume, from, volume.handle).await?,
        };
        // The superblock has been marked since.
        if volume.size.is_none() && ranges.first().is_none_or(|first| first.start > 0) {
            ranges.insert(0, 0..BLOCK);
        }
        Ok(ranges)
    }

    /// Writes whole pages of the backup. Calls may be concurrent.
    ///
    /// # Errors
    /// [`Error::Refused`] if the cluster is full; otherwise the step that failed.
    #[world::compile_once]
    pub async fn write(&self, at: Offset, data: Bytes) -> Result<(), Error> {
        self.check_range(at, data.len() as u64)?;
        let data = match self.volume().size {
            Some(_) => data,
            None => fs::restore::convert(at, data).or_failed("cannot restore this file system")?,
        };
        let (disk, end) = (&self.session.disk, at.0 + data.len() as u64);
        // A block takes its whole size, however few pages it has.
        let space = (end.div_ceil(BLOCK) - at.0 / BLOCK) * BLOCK;
        self.credit.charge(&self.connector.world, disk, space).await?;
        disk.write(at, vec![data], Durability::Later).await.or_failed(CANNOT_WRITE)
    }

    /// Makes whole pages read as zeros.
    ///
    /// # Errors
    /// If the range is not part of a backup, or the disk fails.
    pub async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        self.check_range(at, length)?;
        // The superblock keeps clients out.
        let kept = if at.0 == 0 && self.volume().size.is_none() { PAGE.min(length) } else { 0 };
        self.session.disk.discard(Offset(at.0 + kept), length - kept).await.or_failed(CANNOT_WRITE)
    }

    fn check_range(&self, Offset(start): Offset, length: u64) -> Result<(), Error> {
        let is_included = |end: u64| match self.volume().size {
            // A caller that knows nothing about a chunk discards all of it.
            Some(size) => end <= size.next_multiple_of(CHUNK),
            None => (start / CHUNK..end.div_ceil(CHUNK)).all(fs::restore::is_backed_up),
        };
        if (start | length).is_multiple_of(PAGE)
            && start.checked_add(length).is_some_and(is_included)
        {
            return Ok(());
        }
        Err(Error::Refused(format!("{length} bytes at {start} cannot be a part of this volume")))
    }

    /// Records that all writes and discards below `offset` have returned.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn save_progress(&self, offset: u64) -> Result<(), Error> {
        let disk = &*self.session.disk;
        disk.flush().await.or_failed(CANNOT_WRITE)?;
        restore_mark::write_record(
            disk,
            (&self.label, &self.evidence),
            Some(offset.max(self.resume_at)),
        )
        .await
    }

    /// Makes the volume usable, and returns the snapshot of its content. Deletes those of earlier
    /// restores. All writes and discards must have returned.
    ///
    /// # Errors
    /// The step that failed or timed out. The next restore then completes the remaining steps.
    #[world::compile_once]
    pub async fn finish(&mut self) -> Result<Snapshot, Error> {
        let (world, is_file_system) = (self.connector.world.clone(), self.volume().size.is_none());
        let (clerk, disk) = (Arc::clone(&self.session.clerk), Arc::clone(&self.session.disk));
        if is_file_system {
            fs::restore::seal(&world, &*disk).await.or_failed(CANNOT_WRITE)?;
        }
        self.choose_label().await?;
        self.save_progress(u64::MAX).await?;
        self.history.confirm(&self.connector).await?;
        let stop = async {
            let mut freeze = Freeze::prepare(&world, &*clerk).await?;
            freeze.stop_writers().await.map(|()| freeze)
        };
        let stopped = world.until(self.session.pause_deadline(), stop).await;
        let freeze = stopped.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;

        // Clients may change the volume as soon as the mark is gone. Should the last snapshot fail,
        // the next restore compares the volume with this one.
        let pending = self.replace_snapshot(&freeze, pending_name(&self.label)).await?;
        world.fault_point("restore: written").await;
        restore_mark::write_record(&*disk, (&self.label, &self.evidence), None).await?;
        if is_file_system {
            fs::restore::finish(&*disk).await.or_failed(CANNOT_WRITE)?;
        }
        world.fault_point("restore: unmarked").await;
        let snapshot = self.replace_snapshot(&freeze, finished_name(&self.label)).await?;
        freeze.release().await.map_err(fs_error)?;

        let earlier: Vec<u32> = self.earlier.iter().map(|it| it.snapshot.id).collect();
        for id in earlier.into_iter().chain([pending.id]) {
            self.connector.change_catalog(Command::Delete { id }).await?;
        }
        Ok(snapshot)
    }

    /// Numbers the label if a snapshot that must stay has one of its names.
    async fn choose_label(&mut self) -> Result<(), Error> {
        let (catalog, volume) = (self.connector.catalog().await?, self.volume().handle);
        let is_replaced = |id| self.earlier.iter().any(|it| it.snapshot.id == id);
        let is_free = |label: &String| {
            let names = [pending_name(label), finished_name(label)];
            names.iter().filter_map(|name| catalog.find(volume, name)).all(|it| is_replaced(it.id))
        };
        let numbered = (2..=MAX_SNAPSHOTS).map(|number| format!("{:.26}v{number}", self.label));
        if let Some(label) = std::iter::once(self.label.clone()).chain(numbered).find(is_free) {
            self.label = label;
        }
        Ok(())
    }

    /// Takes the snapshot `name`, in place of that of an earlier restore of the same label.
    async fn replace_snapshot(
        &mut self,
        freeze: &Freeze<'_>,
        name: String,
    ) -> Result<Snapshot, Error> {
        let same = self.earlier.iter().find(|it| it.snapshot.name == name).map(|it| it.snapshot.id);
        if let Some(id) = same {
            self.connector.change_catalog(Command::Delete { id }).await?;
        }
        self.session.take(freeze, &name).await
    }

    /// Ends the session. If writes may still be in flight, it is left to expire instead, so that it
    /// is fenced before the next restore starts.
    pub async fn close(self) {
        let Self { connector, session, writer_lock, credit, .. } = self;
        let (world, disk) = (&connector.world, Arc::clone(&session.disk));
        let settled = world.until(world.clock.now() + CLOSE_TIMEOUT, credit.give_back(&disk)).await;
        if !matches!(settled, Ok(Ok(()))) {
            return session.clerk.abandon();
        }
        drop(writer_lock);
        session.close().await;
    }

    /// Changes what the finished restore records.
    pub fn relabel(&mut self, label: String, note: Vec<u8>) {
        (self.label, self.evidence.note) = (label, note);
    }

    /// Exempts snapshots of earlier restores from their deletion, and returns them.
    pub fn keep_snapshots(&mut self, stays: impl Fn(&Restored) -> bool) -> Vec<Snapshot> {
        self.listed.lock().take();
        self.earlier.extract_if(.., |it| stays(it)).map(|it| it.snapshot).collect()
    }

    /// The content that the restore is replacing, for reading.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn VirtualDisk> {
        self.session.disk.clone()
    }
}

impl Connector {
    /// Checks that the volume is not half restored.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is; otherwise the step that failed.
    pub async fn require_not_restoring(&self) -> Result<(), Error> {
        restore_mark::require_unset(&self.volume, &*self.open_reader().await?).await
    }

    /// What `snapshot` has recorded about the last restore before it.
    ///
    /// # Errors
    /// If the cluster is unreachable.
    pub async fn restore_record(&self, snapshot: &Snapshot) -> Result<Option<Record>, Error> {
        restore_mark::read_record(&*self.open_snapshot_disk(snapshot).await?).await
    }
}

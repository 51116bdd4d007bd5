//! Finds the backup that a snapshot has grown from.
//!
//! All evidence is in the cluster, so it returns to an old image together with the data: the
//! snapshots of backups, the record of the last one, and the volume's record of its last restore.
//! None counts after an accepted loss, which may have mixed older data in.

use backup::{Backup, Descent, Origin, Point, RestoreNote};
use blockstore::snapshot::Snapshot;
use client::{
    Connector, History,
    failure::Outcome,
    restore::{self as restore, Earlier, Record},
};

use super::{held::note_of, source};
use crate::backup_record::LastBackup;

/// What is known when a backup begins.
pub(super) struct Evidence<'a> {
    pub(super) connector: &'a Connector,
    pub(super) history: History,
    pub(super) volume: &'a Origin,
    pub(super) backups: &'a [Backup],
    /// The volume's snapshots.
    pub(super) snapshots: &'a [Snapshot],
    pub(super) last: Option<&'a LastBackup>,
}

impl Evidence<'_> {
    pub(super) async fn descent_of(&self, snapshot: &Snapshot) -> Outcome<Descent> {
        let earlier = Earlier::read(self.connector).await?;
        let revision = |record: &Record| {
            let taken = earlier.snapshots.iter().find(|it| it.record.label == record.label);
            let recorded = record.evidence.as_ref().map(|it| it.revision);
            recorded.or(taken.map(|it| it.snapshot.id)).unwrap_or(0)
        };
        // The backups of the volume between the restores before and after the snapshot.
        let before = self.connector.restore_record(snapshot).await?;
        let start = before.as_ref().map_or(0, revision);
        let end = earlier.record.as_ref().map(revision).filter(|it| *it >= snapshot.id);
        let is_between =
            |step: u32| (start == 0 || step > start) && end.is_none_or(|end| step <= end);
        let own = self.own_points().filter(|(step, _)| is_between(*step)).max().map(|it| it.1);
        // Release 0.3.0 has not recorded that a backup was only a copy.
        if let Some(point) = own.filter(|point| point.step > 0) {
            return Ok(Descent::Own(point));
        }
        Ok(match (self.restored_origin(snapshot, before, &earlier).await?, own) {
            (copy @ Descent::Unchanged(_), _) => copy,
            (origin, own) => own.map_or(origin, Descent::Own),
        })
    }

    /// What the `record` in `snapshot` says about its origin.
    async fn restored_origin(
        &self,
        snapshot: &Snapshot,
        record: Option<Record>,
        earlier: &Earlier,
    ) -> Outcome<Descent> {
        let is_valid = |it: &Record| match it.evidence {
            Some(_) => it.is_from(self.history),
            None => self.history.is_first(),
        };
        let Some(record) = record.filter(is_valid) else { return Ok(Descent::Unknown) };
        // A backup of what a lossy restore has left must not make the whole ones expire.
        let note = note_of(&record, self.backups).filter(|note| note.is_whole);
        let Some(RestoreNote { ancestry, .. }) = note else {
            return Ok(Descent::Unknown);
        };
        // A copy never counts as the newest backup, so the volume that has made that one makes none.
        let is_own_and_later = |Backup { summary, .. }: &Backup| {
            let own = summary.ancestry();
            summary.volume.identity == self.volume.identity
                && !own.is_copy
                && own.point.step > 0
                && own.point.sequence >= ancestry.point.sequence
        };
        if !self.backups.iter().any(is_own_and_later)
            && let Some(base) = earlier.snapshots.iter().rfind(|it| it.record.label == record.label)
            && restore::has_same_files(self.connector, &base.snapshot, snapshot).await?
        {
            return Ok(Descent::Unchanged(ancestry));
        }
        Ok(Descent::Restored(ancestry))
    }

    /// The states that this volume has backed up, each with the number of its snapshot.
    fn own_points(&self) -> impl Iterator<Item = (u32, Point)> {
        let recorded = match self.last {
            Some(LastBackup::Known { point, volume, history })
                if *volume == self.volume.identity && *history == self.history.to_string() =>
            {
                Some((point.step, *point))
            }
            _ => None,
        };
        let own =
            self.backups.iter().filter(|it| it.summary.volume.identity == self.volume.identity);
        let proven = own.filter_map(|Backup { summary, .. }| {
            let point = Some(summary.ancestry()).filter(|it| !it.is_copy)?.point;
            let is_recorded =
                self.history.is_first() && self.last == Some(&LastBackup::At(point.time));
            let snapshot = source::find(self.snapshots, self.history, &summary.snapshot);
            Some((snapshot.map(|it| it.id).or(is_recorded.then_some(point.step))?, point))
        });
        proven.chain(recorded)
    }
}

//! The catalog of snapshots and named volumes, which is part of the volume map.
//!
//! A volume's history is divided into *epochs*, and a store keeps one version of a block for each
//! epoch in which the block was changed. A snapshot ends the current epoch, so nothing changes the
//! versions that it reads. A *view* is a snapshot or the volume's current content, and reads the
//! newest version in its *lineage*.
//!
//! A *family* is a base volume and its *branches*. A branch is a writable volume with epochs of its
//! own, on the lineage of a snapshot (a clone) or of an empty base (a new volume).

mod codec;
mod commands;
mod differences;
mod family;
mod limits;
mod lineage;
mod published;
pub(crate) mod readers;
mod schedule;
pub(crate) mod shared_bounds;
#[cfg(test)]
mod tests;
pub(crate) mod undo;
pub(crate) mod visibility;
mod volumes;

use std::{collections::BTreeMap, ops::Range};

pub use commands::{Command, MAX_SNAPSHOTS, check_name};
pub(crate) use differences::EpochSet;
pub(crate) use family::Family;
pub(crate) use lineage::Lineage;
pub use published::published_name;
pub use schedule::{Period, Schedule, Series};
pub use volumes::{MAX_VOLUMES, NamedVolume, VolumeCommand};
pub use wire::rights::MAIN_VOLUME;

use crate::{
    disk::Fence,
    ids::{Target, Volume},
};

/// The snapshots of all volumes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Catalog {
    /// Incremented by every change.
    revision: u32,
    /// The version of the map that made the last change.
    pub(crate) changed: u64,
    /// Incremented whenever the end of a view may leave unread blocks anywhere in the volume. It is
    /// part of the stored state, and has no reader.
    removals: u64,
    /// Each base that has had a snapshot or a branch, and each branch.
    volumes: BTreeMap<Volume, History>,
    /// For each base that has left its first epoch, the first epoch that is not reserved.
    reserved_epochs: BTreeMap<Volume, u32>,
    /// Each branch.
    named: BTreeMap<Volume, NamedVolume>,
}

/// The views of one volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct History {
    /// The current content. Its last epoch is the newest of the volume.
    live: Lineage,
    /// The snapshots of users, then the published ones, each oldest first.
    snapshots: Vec<Snapshot>,
    schedule: Schedule,
    /// How many snapshots of [`Series::QuarterHourly`] are kept.
    quarter_hourly: u32,
    /// How many [snapshots for undoing](undo) there may be, if an operator has set that.
    undo_limit: Option<u32>,
    /// The session of the last revert, to recognize a retry.
    reverted_by: Fence,
    /// Whole ranges of epochs that are reserved for this volume, and follow its current range.
    spare_epochs: Range<u32>,
}

/// A read-only image of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The revision of the catalog that added the snapshot. Never reused.
    pub id: u32,
    /// Unique within the volume.
    pub name: String,
    /// Seconds since 1970.
    pub created: i64,
    /// Set for an hourly, daily or weekly snapshot; see [`Snapshot::series`].
    pub period: Option<Period>,
    is_quarter_hourly: bool,
    /// Whether it was taken before files were restored, and expires.
    pub is_undo: bool,
    /// The content is final and durable. An incomplete snapshot must not be read.
    pub is_complete: bool,
    /// The volume number with which a client reads the snapshot.
    pub handle: Volume,
    /// The session that took the snapshot.
    session: Fence,
    lineage: Lineage,
}

impl Snapshot {
    /// Set if the schedule took the snapshot and will delete it.
    #[must_use]
    pub fn series(&self) -> Option<Series> {
        self.period.map(Series::of).or(self.is_quarter_hourly.then_some(Series::QuarterHourly))
    }

    /// The session that took the snapshot.
    #[must_use]
    pub const fn session(&self) -> Fence {
        self.session
    }
}

/// Why a volume number names no view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NoView {
    /// The snapshot or branch may be in a later revision.
    NotYet,
    /// The snapshot or branch was deleted, or the number cannot be read.
    Gone,
}

impl Catalog {
    /// Increases with every change.
    #[must_use]
    pub const fn revision(&self) -> u32 {
        self.revision
    }

    /// The snapshots of `volume`, oldest first, including incomplete ones but no
    /// [published](Self::published) ones.
    #[must_use]
    pub fn snapshots(&self, volume: Volume) -> &[Snapshot] {
        self.volumes.get(&volume).map_or(&[], |history| history.by_kind().0)
    }

    /// The session that has last reverted `volume`, or zero.
    pub fn last_revert(&self, volume: Volume) -> Fence {
        self.volumes.get(&volume).map_or_else(Fence::default, |history| history.reverted_by)
    }

    /// The complete snapshot with this name.
    #[must_use]
    pub fn find(&self, volume: Volume, name: &str) -> Option<&Snapshot> {
        self.snapshots(volume).iter().find(|it| it.name == name && it.is_complete)
    }

    /// The schedule of `volume`.
    #[must_use]
    pub fn schedule(&self, volume: Volume) -> Schedule {
        self.volumes.get(&volume).map(|history| history.schedule).unwrap_or_default()
    }

    /// How many snapshots of `series` the schedule of `volume` keeps.
    #[must_use]
    pub fn kept(&self, volume: Volume, series: Series) -> u32 {
        self.volumes.get(&volume).map_or(0, |history| history.kept(series))
    }

    /// Whether the schedule wants a snapshot of `series` at `now`, in seconds since 1970.
    #[must_use]
    pub fn wants(&self, volume: Volume, series: Series, now: i64) -> bool {
        let covers = |it: &Snapshot| {
            it.is_complete
                && it.series() == Some(series)
                && series.start(it.created) == series.start(now)
        };
        self.kept(volume, series) > 0 && !self.snapshots(volume).iter().any(covers)
    }

    /// As [`Self::wants`], for the series of `period`.
    #[must_use]
    pub fn is_due(&self, volume: Volume, period: Period, now: i64) -> bool {
        self.wants(volume, Series::of(period), now)
    }

    /// Whether any volume has ever had a snapshot or a branch.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.reserved_epochs.is_empty()
    }

    /// The number under which a client's mutation of `volume` is ordered now.
    pub(crate) fn stamp(&self, volume: Volume) -> Result<Volume, NoView> {
        match volume.target() {
            Target::Base | Target::Branch(_) => {
                Ok(self.view(volume)?.map_or(volume, |live| volume.in_epoch(live.last())))
            }
            _ => Ok(volume),
        }
    }

    /// The epochs that a client reads through `volume`; `None` if that is only the first.
    pub(crate) fn view(&self, volume: Volume) -> Result<Option<&Lineage>, NoView> {
        let live = || self.volumes.get(&volume).map(|history| &history.live);
        match volume.target() {
            Target::Base => Ok(live().filter(|live| live.last() > 0)),
            Target::Snapshot(id) | Target::Branch(id) if id > self.revision => Err(NoView::NotYet),
            Target::Branch(_) => live().map(Some).ok_or(NoView::Gone),
            Target::Snapshot(_) => {
                let found = self.snapshot_at(volume).map(|(_, snapshot)| &snapshot.lineage);
                found.map(Some).ok_or(NoView::Gone)
            }
            _ => Err(NoView::Gone),
        }
    }

    /// The snapshot that `handle` addresses, and its volume.
    fn snapshot_at(&self, handle: Volume) -> Option<(Volume, &Snapshot)> {
        self.family(handle)?.members().find_map(|(volume, history)| {
            Some((volume, history.snapshots.iter().find(|it| it.handle == handle)?))
        })
    }
}

impl History {
    fn kept(&self, series: Series) -> u32 {
        series.period().map_or(self.quarter_hourly, |period| self.schedule.keep(period))
    }

    /// The lineages of all views, each with the id of its snapshot. The current content has none.
    fn views(&self) -> impl Iterator<Item = (Option<u32>, &Lineage)> {
        let snapshots = self.snapshots.iter().map(|it| (Some(it.id), &it.lineage));
        std::iter::once((None, &self.live)).chain(snapshots)
    }
}

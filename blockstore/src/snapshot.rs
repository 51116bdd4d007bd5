//! The catalog of snapshots, which is part of the volume map.
//!
//! A volume's history is divided into *epochs*, and a store keeps one version of a block for each
//! epoch in which the block was changed. A snapshot ends the current epoch, so nothing changes the
//! versions that it reads. A *view* is a snapshot or the volume's current content, and reads the
//! newest version in its *lineage*.

mod codec;
mod commands;
mod lineage;
mod schedule;
#[cfg(test)]
mod tests;
pub(crate) mod visibility;

use std::collections::BTreeMap;

pub use commands::{Command, MAX_SNAPSHOTS, check_name};
pub(crate) use lineage::Lineage;
pub use schedule::{Period, Schedule};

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
    /// Incremented whenever a view ends, which may leave blocks that nothing reads.
    removals: u64,
    volumes: BTreeMap<Volume, History>,
}

/// The views of one volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct History {
    /// The current content. Its last epoch is the newest of the volume.
    live: Lineage,
    /// Oldest first.
    snapshots: Vec<Snapshot>,
    schedule: Schedule,
    /// The session of the last revert, to recognize a retry.
    reverted_by: Fence,
}

/// A read-only image of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Snapshot {
    /// The revision of the catalog that added the snapshot. Never reused.
    pub id: u32,
    /// Unique within the volume.
    pub name: String,
    /// Seconds since 1970.
    pub created: i64,
    /// Set if the schedule took the snapshot and will delete it.
    pub period: Option<Period>,
    /// The content is final and durable. An incomplete snapshot must not be read.
    pub is_complete: bool,
    /// The volume number with which a client reads the snapshot.
    pub handle: Volume,
    /// The session that took the snapshot.
    session: Fence,
    lineage: Lineage,
}

/// Why a volume number names no view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NoView {
    /// The snapshot may be in a later revision.
    NotYet,
    /// The snapshot was deleted, or the number cannot be read.
    Gone,
}

impl Catalog {
    /// Increases with every change.
    #[must_use]
    pub const fn revision(&self) -> u32 {
        self.revision
    }

    /// The snapshots of `volume`, oldest first, including incomplete ones.
    #[must_use]
    pub fn snapshots(&self, volume: Volume) -> &[Snapshot] {
        self.volumes.get(&volume).map_or(&[], |history| &history.snapshots)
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

    /// Whether the schedule wants a snapshot for `period` at `now`, in seconds since 1970.
    #[must_use]
    pub fn is_due(&self, volume: Volume, period: Period, now: i64) -> bool {
        let covers = |it: &Snapshot| {
            it.is_complete
                && it.period == Some(period)
                && period.start(it.created) == period.start(now)
        };
        self.schedule(volume).keep(period) > 0 && !self.snapshots(volume).iter().any(covers)
    }

    /// Whether any volume has ever had a snapshot.
    pub(crate) fn is_in_use(&self) -> bool {
        self.volumes.keys().any(|volume| self.history(*volume).is_some())
    }

    pub(crate) const fn removals(&self) -> u64 {
        self.removals
    }

    /// The views of the base of `volume`; `None` while it is in its first epoch.
    pub(crate) fn history(&self, volume: Volume) -> Option<&History> {
        self.volumes.get(&volume.base()).filter(|history| history.live.last() > 0)
    }

    /// The number under which a client's mutation of `volume` is ordered now.
    pub(crate) fn stamp(&self, volume: Volume) -> Volume {
        match (volume.target(), self.history(volume)) {
            (Target::Base, Some(history)) => volume.in_epoch(history.live.last()),
            _ => volume,
        }
    }

    /// The epochs that a client reads through `volume`; `None` if that is only the first.
    pub(crate) fn view(&self, volume: Volume) -> Result<Option<&Lineage>, NoView> {
        match volume.target() {
            Target::Base => Ok(self.history(volume).map(|history| &history.live)),
            Target::Snapshot(id) if id > self.revision => Err(NoView::NotYet),
            Target::Snapshot(id) => {
                let found = self.snapshots(volume.base()).iter().find(|it| it.id == id);
                found.map(|it| Some(&it.lineage)).ok_or(NoView::Gone)
            }
            _ => Err(NoView::Gone),
        }
    }
}

impl History {
    /// The lineages of all views, the current content first.
    fn views(&self) -> impl Iterator<Item = &Lineage> {
        std::iter::once(&self.live).chain(self.snapshots.iter().map(|it| &it.lineage))
    }

    /// The epochs that `epoch` builds on, and `epoch` itself; `None` if it is in a later revision.
    pub(crate) fn lineage_of(&self, epoch: u32) -> Option<Lineage> {
        let view = self.views().find(|view| view.contains(epoch));
        // No view reads an epoch that a revert has left behind, so any lineage will do for it.
        (epoch <= self.live.last()).then(|| view.unwrap_or(&self.live).up_to(epoch))
    }

    /// Whether a snapshot reads every older version that the current content does. A write then
    /// leaves nothing to collect.
    pub(crate) fn keeps_overwritten_blocks(&self) -> bool {
        let parent = self.live.parent();
        self.snapshots.iter().any(|it| Some(it.lineage.last()) == parent)
    }
}

//! Snapshots for undoing: any writer may take one before it restores files over others.
//!
//! They expire by age, and none displaces another. A user can thus use up their number, but can take
//! nobody's way back.

use super::{Catalog, History, MAX_SNAPSHOTS, Series, Snapshot};
use crate::ids::Volume;

/// How many a volume may have, unless an operator has set another limit.
pub const DEFAULT_UNDO_LIMIT: u32 = 64;
/// How long each is kept. That covers a weekend.
pub const UNDO_LIFETIME_SECONDS: u64 = 3 * 24 * 3600;
/// The least time between two, because each stops the writers for a moment.
const MIN_SPACING_SECONDS: u64 = 5;

/// Why a volume gets no snapshot for undoing now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoUndo {
    /// The last one is too recent.
    #[error("it is too soon after the last one")]
    TooSoon,
    /// The limit is zero.
    #[error("an administrator has turned them off")]
    TurnedOff,
    /// Nothing can have been restored from this volume, so it is spared the cost of snapshots.
    #[error("the volume has no other snapshots")]
    NoOthers,
    /// The volume has all that it may have.
    #[error("the volume has too many; an administrator can delete some, or raise the limit")]
    TooMany,
}

impl History {
    fn undo_limit(&self) -> u32 {
        self.undo_limit.unwrap_or(DEFAULT_UNDO_LIMIT)
    }

    fn check_undo(&self, now: i64) -> Result<(), NoUndo> {
        let complete = || self.by_kind().0.iter().filter(|it| it.is_complete);
        let taken = || complete().filter(|it| it.is_undo);
        // The schedule must keep room for its own, and for the one that it takes before a deletion.
        let scheduled: usize = Series::ALL.iter().map(|it| self.kept(*it) as usize).sum();
        let unscheduled = complete().filter(|it| it.series().is_none()).count();
        if self.undo_limit() == 0 {
            Err(NoUndo::TurnedOff)
        } else if complete().all(|it| it.is_undo) {
            Err(NoUndo::NoOthers)
        } else if taken().count() >= self.undo_limit() as usize
            || (unscheduled + scheduled).max(complete().count()) + 2 > MAX_SNAPSHOTS
        {
            Err(NoUndo::TooMany)
        } else if taken().any(|it| it.created.abs_diff(now) < MIN_SPACING_SECONDS) {
            Err(NoUndo::TooSoon)
        } else {
            Ok(())
        }
    }
}

impl Catalog {
    /// How many snapshots for undoing `volume` may have.
    pub fn undo_limit(&self, volume: Volume) -> u32 {
        self.volumes.get(&volume).map_or(DEFAULT_UNDO_LIMIT, History::undo_limit)
    }

    /// Checks that `volume` may get such a snapshot at `now`, in seconds since 1970.
    ///
    /// # Errors
    /// Why it may not.
    pub fn check_undo(&self, volume: Volume, now: i64) -> Result<(), NoUndo> {
        self.volumes.get(&volume).map_or(Err(NoUndo::NoOthers), |history| history.check_undo(now))
    }

    /// The snapshots for undoing whose time is over at `now`, with their volumes.
    pub(crate) fn expired_undo(&self, now: i64) -> impl Iterator<Item = (Volume, &Snapshot)> {
        let all = self.volumes.iter();
        let all = all.flat_map(|(volume, it)| it.snapshots.iter().map(move |it| (*volume, it)));
        all.filter(move |(_, it)| it.is_undo && it.created.abs_diff(now) >= UNDO_LIFETIME_SECONDS)
    }
}

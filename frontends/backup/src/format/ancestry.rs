//! Which earlier backups the data of a backup has grown from.
//!
//! A *lineage* is a series of backups of one volume, each a later state of the one before. No
//! number in a cluster can tell it from its copy, so a lineage is named at random, and a volume
//! that cannot prove to have made its last backup begins a new one.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// Limit on the earlier lineages that a backup names, so that they fit a volume's restore record.
const MAX_FORKS: usize = 24;

/// A state of a volume. The order is meaningful only within one lineage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Point {
    /// The lineage.
    pub lineage: u64,
    /// The number of the snapshot, which grows whatever the clocks say. Zero if it is not known.
    pub step: u32,
    /// The time of the snapshot, in seconds since 1970.
    pub time: i64,
    /// The sequence number of the backup that has recorded this state first.
    pub sequence: u64,
}

impl Point {
    /// Orders the points of different lineages.
    pub(crate) const fn moment(self) -> (i64, u64) {
        (self.time, self.sequence)
    }
}

/// The place of a backup among the others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ancestry {
    /// The state that the backup holds.
    pub point: Point,
    /// The first state of its lineage; `None` if release 0.3.0 has begun that.
    pub(crate) first: Option<Point>,
    /// Where its lineage has left an earlier one, and so on.
    pub(crate) forks: Vec<Point>,
    /// The backup is of a volume into which `point` was restored, and that has not changed since.
    pub is_copy: bool,
    /// For a copy: the operator has restored `point` although the repository had newer data.
    pub is_step_back: bool,
}

impl Ancestry {
    /// The start of a lineage, which continues `parent` if there is one.
    pub(crate) fn begin(point: Point, parent: Option<&Self>) -> Self {
        let forks = parent.into_iter().flat_map(Self::points).take(MAX_FORKS).collect();
        Self::new(point, Some(point), forks)
    }

    pub(crate) const fn new(point: Point, first: Option<Point>, forks: Vec<Point>) -> Self {
        Self { point, first, forks, is_copy: false, is_step_back: false }
    }

    /// Whether the backup holds the state `earlier`, or one that has grown from it.
    #[must_use]
    pub fn descends_from(&self, earlier: Point) -> bool {
        self.points().any(|it| it.lineage == earlier.lineage && it >= earlier)
    }

    /// Whether both have a common ancestor.
    #[must_use]
    pub fn is_related_to(&self, other: &Self) -> bool {
        self.points().any(|own| other.points().any(|it| it.lineage == own.lineage))
    }

    /// The ancestry of this backup's last ancestor in `lineage`, as far as it is recorded here.
    pub(crate) fn within(mut self, lineage: u64) -> Option<Self> {
        if self.point.lineage == lineage {
            return Some(self);
        }
        let position = self.forks.iter().position(|fork| fork.lineage == lineage)?;
        let forks = self.forks.split_off(position + 1);
        Some(Self::new(self.forks.pop()?, None, forks))
    }

    /// The positions of those of `all` that this one descends from, the newest first.
    pub(crate) fn ancestors(&self, all: &[Self]) -> Vec<usize> {
        let mut found: Vec<usize> = (0..all.len()).rev().collect();
        found.retain(|it| self.descends_from(all[*it].point));
        found.sort_by_key(|it| {
            let point = all[*it].point;
            (self.points().position(|own| own.lineage == point.lineage), Reverse(point))
        });
        found
    }

    fn points(&self) -> impl Iterator<Item = Point> {
        std::iter::once(self.point).chain(self.forks.iter().copied())
    }
}

/// What a restored volume remembers of its backup, which may be pruned later.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreNote {
    /// The ID of the backup.
    pub backup: String,
    /// Its ancestry.
    pub ancestry: Ancestry,
    /// No part of it was replaced with zeros.
    pub is_whole: bool,
}

impl RestoreNote {
    /// Encodes the note.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns `None` unless `bytes` are a note.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

//! What the registry records about the backups of a volume in one repository.

use std::collections::BTreeMap;

use backup::Point;
use serde::{Deserialize, Serialize};

/// The record of one volume in one repository. Times are in seconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The repository's URL or path.
    pub repository: String,
    /// The first attempt to make a backup.
    pub since: Option<i64>,
    /// The snapshot of the last good backup.
    pub good: Option<i64>,
    pub max_age: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<LastBackup>,
    /// The backups since the last good one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Attempt>,
    /// The number of damaged backups that the last check has found.
    pub damaged: u64,
    /// That check could not mark the damage in the repository.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unmarked: bool,
    /// The chores whose last runs have not succeeded.
    pub unfinished: BTreeMap<Chore, Unfinished>,
    /// Set while the volume follows the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<Standby>,
}

/// Backups that have not succeeded. Releases before 0.6.0 would not read them as a [`Chore`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attempt {
    /// The last failure, or else the first start. A killed run reports nothing else.
    pub time: i64,
    /// The start of that failure's text.
    pub error: Option<String>,
}

/// A command that looks after a repository or a standby.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Chore {
    /// `backup prune`.
    Prune,
    /// `backup verify`.
    Verify,
    /// `backup restore` into a standby.
    Restore,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unfinished {
    /// The first run after the last successful one. A killed run reports nothing else.
    pub since: i64,
    pub has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Standby {
    /// The snapshot of the backup that the volume holds.
    pub time: i64,
    pub max_age: Option<u64>,
}

/// The last backup that a volume has made in a repository.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastBackup {
    /// Its state, with the identity of the volume and the cluster's history at that time.
    Known {
        /// The state.
        point: Point,
        /// The identity.
        volume: String,
        /// The history.
        history: String,
    },
    /// Release 0.3.0 has recorded only the time of its snapshot.
    At(i64),
}

impl LastBackup {
    /// Whether both have the same volume and history, and this one is of a later snapshot.
    pub(crate) fn is_later_than(&self, other: &Self) -> bool {
        let place = |it: &Self| match it {
            Self::Known { point, volume, history } => {
                Some(([volume.clone(), history.clone()], point.step))
            }
            Self::At(_) => None,
        };
        place(self)
            .zip(place(other))
            .is_some_and(|(own, other)| own.0 == other.0 && own.1 > other.1)
    }
}

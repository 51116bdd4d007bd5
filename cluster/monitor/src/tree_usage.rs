//! The space and the files of a volume by directory, user, group and age, as `plumeria usage` has
//! stored them for the dashboard.

use serde::{Deserialize, Serialize};

/// The stored report on a volume. The JSON form travels between releases, so fields may only be added.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TreeUsage {
    /// The volume's name.
    pub volume: String,
    /// The volume's number, which a later volume of that name does not have.
    pub handle: u64,
    /// When the report was made, in seconds since 1970.
    pub measured: i64,
    /// All files, without a name.
    pub total: Share,
    /// Each way to divide the total, such as `user`, with its largest shares.
    pub divisions: Vec<(String, Vec<Share>)>,
}

/// The files of one directory, user, group or age.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Share {
    /// What the files have in common.
    pub name: String,
    /// The space that they take, counting one copy.
    pub bytes: u64,
    /// The number of inodes, directories too.
    pub files: u64,
}

//! What a mount loses when its session ends.

use std::collections::{BTreeMap, BTreeSet};

use crate::layout::geometry::InodeNo;

/// The files that a failed file system could not save or keep locked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The files and directories with changes that may not be durable, each with its generation if
    /// that is known.
    pub changes: BTreeMap<InodeNo, Option<u64>>,
    /// The files on which the mount held or awaited advisory locks.
    pub locks: BTreeSet<InodeNo>,
}

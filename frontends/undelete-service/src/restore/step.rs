//! Decides what a restore does with one name.

use std::io;

use crate::{node::Node, versions::is_copy};

pub(super) const CONFLICT: &str =
    "it is a directory where the snapshot has a file, or the reverse; move it away";

pub(super) enum Step {
    /// Restore the entries of a directory, which may not exist yet.
    Enter,
    /// Copy a file that is no directory.
    Copy,
    /// The file is there already.
    Skip,
    /// Another file has the name, and stays.
    Keep,
    /// Only the user can make space for the file.
    Conflict,
}

impl Step {
    pub(super) fn of(old: &Node, existing: Option<&Node>, replaces: bool) -> io::Result<Self> {
        let Some(existing) = existing else {
            return Ok(if old.metadata.is_dir() { Self::Enter } else { Self::Copy });
        };
        Ok(match (old.metadata.is_dir(), existing.metadata.is_dir()) {
            (true, true) => Self::Enter,
            (true, false) => Self::Conflict,
            (false, false) if is_copy(old, existing, replaces)? => Self::Skip,
            (false, _) if !replaces => Self::Keep,
            (false, false) => Self::Copy,
            (false, true) => Self::Conflict,
        })
    }
}

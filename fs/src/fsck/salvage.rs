//! Brings a volume back after its lock service was lost, and names the files that damage affects.
//!
//! Nothing here takes locks. To replay the journals, the caller must have fenced every session, and
//! must admit no new one meanwhile.

mod contents;
mod journals;
pub(crate) mod losses;
mod names;
mod walk;

pub use contents::find_unreadable_files;
pub use journals::{Journals, ReplayedJournal, replay_all_journals, replay_all_journals_without};
pub use names::{damaged_inodes, find_damaged_paths, find_files, find_files_with_pages};

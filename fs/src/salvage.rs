//! Brings a volume back after its lock service was lost, and names the files that may be affected.
//!
//! Nothing here takes locks. The caller must have fenced every session, and must admit no new one
//! until the journals are replayed.

mod journals;
mod names;

pub use journals::{Journals, ReplayedJournal, replay_all_journals};
pub use names::{damaged_inodes, find_files};

//! The invariants of a whole cluster, one per file.
//!
//! L1, L4 and L5 are in [`crate::targets::locks::check`]; B1, B3 and B5 in
//! [`crate::targets::blocks`]; and Raft's in [`crate::targets::raft::check`].

use std::collections::BTreeMap;

pub(super) mod atomic;
pub(super) mod backups;
pub(super) mod clean;
pub(super) mod cloned_server;
pub(super) mod disk_history;
pub(super) mod disk_read;
pub(super) mod empty_disk;
pub(super) mod fenced;
pub(super) mod foreign;
pub(super) mod fsck;
pub(super) mod history;
pub(super) mod latest;
pub(super) mod loans;
pub(super) mod lock_held;
pub(super) mod maintenance;
pub(super) mod open_file;
pub(super) mod quorum;
pub(super) mod quota;
pub(super) mod replica_reads;
mod sector_read;
pub(super) mod session_state;
pub(super) mod space;
pub(super) mod synced;
pub(super) mod write_once;

/// The results of the checks that run during a schedule: their counts and the first violation.
#[derive(Default)]
pub(super) struct CheckResults {
    pub(super) check_counts: BTreeMap<&'static str, u64>,
    pub(super) violation: Option<(&'static str, String)>,
    /// When a replay last began or ended.
    pub(super) last_replay: Option<std::time::Duration>,
}

impl CheckResults {
    /// Counts one check of the invariant `name`, and records its violation if there is one.
    pub(super) fn record(&mut self, name: &'static str, violation: Option<String>) {
        *self.check_counts.entry(name).or_default() += 1;
        if let Some(what) = violation {
            self.violation.get_or_insert((name, what));
        }
    }
}

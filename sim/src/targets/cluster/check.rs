//! What must hold of a whole cluster, one invariant a file: when it is judged, and how. L4 and L5 are judged with the lock
//! table ([`crate::targets::locks::check`]), B1, B3 and B5 with the block servers ([`crate::targets::blocks`]), Raft's in
//! [`crate::targets::raft::check`]. Where histories come from is not known here.

use std::collections::BTreeMap;

pub(super) mod atomic;
pub(super) mod clean;
pub(super) mod disk_history;
pub(super) mod disk_read;
pub(super) mod fenced;
pub(super) mod foreign;
pub(super) mod fsck;
pub(super) mod latest;
pub(super) mod lock_held;
pub(super) mod synced;
pub(super) mod write_once;

/// What is judged while a schedule runs: how often, and the first violation.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) judged: BTreeMap<&'static str, u64>,
    pub(super) found: Option<(&'static str, String)>,
}

impl Findings {
    /// An invariant was looked at; `wrong` says how it is violated, if it is.
    pub(super) fn judge(&mut self, name: &'static str, wrong: Option<String>) {
        *self.judged.entry(name).or_default() += 1;
        if let Some(what) = wrong {
            self.found.get_or_insert((name, what));
        }
    }
}

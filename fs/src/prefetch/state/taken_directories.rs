//! The directories whose exclusive locks a mount had to request, and may give back.
//!
//! Such a directory can lie on the paths of other mounts. If this mount fell silent with its lock, any
//! of their lookups would end its session. Giving the lock back costs a checkpoint, so a directory that
//! is changed again soon afterwards is kept for longer.

use std::collections::{BTreeMap, BTreeSet};

use world::Time;

use crate::{layout::geometry::InodeNo, timing::RELEASE_BARRIER_AFTER};

/// Further directories stay exclusive. A walk begins at the top of its tree, which others need most.
const MAX_TAKEN: usize = 1024;

#[derive(Default)]
pub(crate) struct TakenDirectories {
    /// Each with whether it is in use. Some may turn out to be no directories.
    taken: BTreeMap<InodeNo, bool>,
    /// The latest ones that were given back, and when.
    returned: BTreeSet<InodeNo>,
    returned_at: Time,
}

impl TakenDirectories {
    pub(crate) fn on_request(&mut self, ino: InodeNo, now: Time) {
        if self.taken.len() < MAX_TAKEN {
            let is_recent = now.since(self.returned_at) < RELEASE_BARRIER_AFTER;
            self.taken.entry(ino).or_insert(is_recent && self.returned.contains(&ino));
        }
    }

    /// Takes those to give back, in order: the ones that are not in use, or `all`.
    pub(crate) fn take(&mut self, all: bool, now: Time) -> Vec<InodeNo> {
        let due = self.taken.extract_if(.., |_, is_in_use| all || !*is_in_use);
        let due: Vec<InodeNo> = due.map(|(ino, _)| ino).collect();
        if !due.is_empty() {
            if now.since(self.returned_at) >= RELEASE_BARRIER_AFTER {
                self.returned.clear();
            }
            self.returned.extend(due.iter().take(MAX_TAKEN.saturating_sub(self.returned.len())));
            self.returned_at = now;
        }
        due
    }
}

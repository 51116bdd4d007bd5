//! L5: at most one unfenced session replays a journal at a time.

use std::collections::{BTreeMap, BTreeSet};

use lockservice::SessionId;

use crate::targets::locks::store::Store;

/// The invariant's name in reports.
pub(crate) const NAME: &str = "L5: one replays a log at a time";

/// For each dead session, the sessions that are replaying its journal.
#[derive(Default)]
pub(super) struct Replaying(BTreeMap<SessionId, BTreeSet<SessionId>>);

impl Replaying {
    /// Records that `by` starts a replay, and describes any concurrent one. A fenced recoverer does
    /// not count, because it cannot write.
    pub(super) fn begin(
        &mut self,
        store: &Store,
        (dead, by): (SessionId, SessionId),
    ) -> Option<String> {
        if store.is_fenced(by) {
            return None;
        }
        let recoverers = self.0.entry(dead).or_default();
        recoverers.insert(by);
        let other = recoverers.iter().find(|other| **other != by && !store.is_fenced(**other))?;
        Some(format!("{by:?} and {other:?} both replay the journal of {dead:?}"))
    }

    /// Records that `by` finished or abandoned its replay.
    pub(super) fn end(&mut self, dead: SessionId, by: SessionId) {
        if let Some(recoverers) = self.0.get_mut(&dead) {
            recoverers.remove(&by);
        }
    }
}

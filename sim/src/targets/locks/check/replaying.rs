//! L5: one session at a time replays a log, counting those whose writes are not fenced.

use std::collections::{BTreeMap, BTreeSet};

use lockservice::SessionId;

use crate::targets::locks::store::Store;

/// Its name.
pub(crate) const NAME: &str = "L5: one replays a log at a time";

/// Who is at the log of whom.
#[derive(Default)]
pub(super) struct Replaying(BTreeMap<SessionId, BTreeSet<SessionId>>);

impl Replaying {
    /// `by` begins; says who else is at it. One that was frozen when it was to begin, and fenced, writes nothing.
    pub(super) fn begin(
        &mut self,
        store: &Store,
        (dead, by): (SessionId, SessionId),
    ) -> Option<String> {
        if store.is_fenced(by) {
            return None;
        }
        let at_it = self.0.entry(dead).or_default();
        at_it.insert(by);
        let other = at_it.iter().find(|other| **other != by && !store.is_fenced(**other))?;
        Some(format!("{by:?} and {other:?} replay {dead:?}"))
    }

    /// `by` is done, or gave it up.
    pub(super) fn end(&mut self, dead: SessionId, by: SessionId) {
        if let Some(at_it) = self.0.get_mut(&dead) {
            at_it.remove(&by);
        }
    }
}

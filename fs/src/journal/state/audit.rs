//! Asserts the invariants that relate the journal to the whole cache.

use crate::{cache::state::Cache, journal::state::JournalState};

impl JournalState {
    /// Called after a record has taken all changes. A walk of the cache takes place only after as
    /// many changes as the cache has entries, so its cost for each change is constant.
    pub(crate) fn audit(&mut self, cache: &Cache) {
        assert!(self.committed <= self.last_change, "a change was committed before it was made");
        if self.last_change - self.last_audit < cache.metadata_entries() {
            return;
        }
        self.last_audit = self.last_change;
        for (ino, cached) in cache.inodes_in(..) {
            assert!(!cached.changed, "the record lacks the change of inode {ino}");
        }
        self.ledger.audit(cache.inodes_in(..).map(|(_, cached)| cached));
        for (at, page) in cache.pages_in(..) {
            assert!(!page.changed, "the record lacks the change of the page at {}", at.0);
        }
    }
}

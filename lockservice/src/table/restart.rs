//! The home shard's table after a disaster recovery.

use super::Table;
use crate::protocol::{message::registry::Revision, name::Grant};

impl Table {
    /// A table without sessions and locks that keeps the persistent registry nodes of `self`.
    /// Session IDs, grant numbers and revisions continue above `floor`, which must exceed all that
    /// the cluster has used. The other shards start empty and learn these numbers.
    #[must_use]
    pub fn restarted_above(&self, floor: u64) -> Self {
        let mut tree = self.tree.clone();
        for session in self.sessions.keys() {
            tree.remove_ephemeral_nodes(*session);
        }
        tree.raise_revision(Revision(floor));
        Self { next_session: floor, newest: Grant(floor), tree, ..Self::default() }
    }

    /// The highest session ID, grant number or revision in this table.
    #[must_use]
    pub fn highest_number(&self) -> u64 {
        self.next_session.max(self.newest.0).max(self.tree.revision().0)
    }
}

//! Handles a split of the groups. Each new group starts with a copy of its parent's chain state.

use std::{collections::BTreeMap, sync::Arc};

use super::{ChainReplica, ServerCore};
use crate::ids::GroupBits;

impl ServerCore {
    /// Switches to `bits`. Requests in the old groups are aborted, and the new groups serve once
    /// their configurations arrive.
    pub(super) fn apply_split(&self, bits: GroupBits) {
        let before = *self.bits.read();
        if before == bits {
            return;
        }
        let whole: Vec<Arc<ChainReplica>> = self.replicas.read().values().cloned().collect();
        let mut parts = BTreeMap::new();
        for replica in &whole {
            let machine = replica.machine.lock().split();
            for group in before.parts(replica.group, bits) {
                parts.insert(group, Arc::new(ChainReplica::new(group, bits, machine.clone())));
            }
            replica.wake_all();
        }
        self.reports.resynced.lock().clear();
        self.reports.ready.lock().clear();
        *self.replicas.write() = parts;
        *self.bits.write() = bits;
    }
}

//! Handles a split of the groups. Each new group starts with a copy of its parent's chain state.

use std::{collections::BTreeMap, sync::Arc};

use super::{Inner, Seat};
use crate::ids::GroupBits;

impl Inner {
    /// Switches to `bits`. Requests in the old groups are aborted, and the new groups serve once
    /// their configurations arrive.
    pub(super) fn count_groups(&self, bits: GroupBits) {
        let before = *self.bits.read();
        if before == bits {
            return;
        }
        let whole: Vec<Arc<Seat>> = self.seats.read().values().cloned().collect();
        let mut parts = BTreeMap::new();
        for seat in &whole {
            let machine = seat.machine.lock().split();
            for group in before.parts(seat.group, bits) {
                parts.insert(group, Arc::new(Seat::new(group, bits, machine.clone())));
            }
            seat.moved();
        }
        self.reports.resynced.lock().clear();
        self.reports.ready.lock().clear();
        *self.seats.write() = parts;
        *self.bits.write() = bits;
    }
}

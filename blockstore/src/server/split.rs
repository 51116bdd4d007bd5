//! What a server does when the groups are split: each of its chains becomes several, and they go on with what it knew of
//! the whole. When groups are split is the map's business.

use std::{collections::BTreeMap, sync::Arc};

use super::{Inner, Seat};
use crate::ids::GroupBits;

impl Inner {
    /// There are so many groups now. Nothing is served before the rows of the new ones are there, and whatever was under
    /// way in the old ones is told that they are over.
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
        self.equal.lock().clear();
        self.ready.lock().clear();
        *self.seats.write() = parts;
        *self.bits.write() = bits;
    }
}

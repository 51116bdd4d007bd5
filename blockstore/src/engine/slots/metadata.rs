//! The allocator of the slots that lie beside the index, for the metadata of file systems.
//!
//! These slots are on an SSD, so their order does not matter. Their units are preallocated whole and
//! never punched, so each free slot is spare. A block that gets none takes a slot of the disk.

use std::collections::{BTreeMap, BTreeSet};

use super::bitmap::{Bitmap, EMPTY, FULL, bit_of, ranges, union, unit_of, without};
use crate::engine::{
    files::Files,
    rows::{FIRST_METADATA_UNIT, Slot},
};

/// Which of these slots are taken.
#[derive(Default)]
pub(super) struct MetadataSlots {
    units: BTreeMap<u32, Bitmap>,
    with_free_slot: BTreeSet<u32>,
}

impl MetadataSlots {
    pub(super) fn taken(&self, unit: u32) -> Bitmap {
        self.units.get(&unit).copied().unwrap_or(EMPTY)
    }

    pub(super) fn set_taken(&mut self, unit: u32, slots: Bitmap) {
        self.units.insert(unit, slots);
        super::set_member(&mut self.with_free_slot, unit, slots != FULL);
    }

    pub(super) fn used_units(&self) -> impl Iterator<Item = u32> {
        self.units.iter().filter(|(_, slots)| **slots != EMPTY).map(|(unit, _)| *unit)
    }

    /// Takes the lowest free slot. Adds a unit only if `may_grow` says so.
    pub(super) fn take(&mut self, files: &Files, may_grow: impl FnOnce() -> bool) -> Option<Slot> {
        if self.with_free_slot.is_empty() && may_grow() {
            let last = self.units.last_key_value();
            let unit = last.map_or(Some(FIRST_METADATA_UNIT), |(unit, _)| unit.checked_add(1))?;
            ranges(unit, FULL).try_for_each(|slots| files.allocate(slots)).ok()?;
            self.set_taken(unit, EMPTY);
        }
        let unit = *self.with_free_slot.first()?;
        let slot = ranges(unit, without(FULL, self.taken(unit))).next()?.start;
        self.set_taken(unit, union(self.taken(unit), bit_of(slot)));
        Some(slot)
    }

    pub(super) fn release(&mut self, slot: Slot) {
        self.set_taken(unit_of(slot), without(self.taken(unit_of(slot)), bit_of(slot)));
    }
}

//! Sets of slots within one unit.

use std::ops::Range;

use crate::engine::rows::{Slot, UNIT_SLOTS};

/// One bit for each slot of a unit.
pub(super) type Bitmap = [u64; 4];

pub(super) const EMPTY: Bitmap = [0; 4];
pub(super) const FULL: Bitmap = [u64::MAX; 4];
/// The slots of a run.
pub(in crate::engine) const RUN_SLOTS: u64 = 16;

pub(super) fn count(bits: &Bitmap) -> u64 {
    bits.iter().map(|word| u64::from(word.count_ones())).sum()
}

pub(super) fn union(one: Bitmap, other: Bitmap) -> Bitmap {
    std::array::from_fn(|word| one[word] | other[word])
}

pub(super) fn without(bits: Bitmap, removed: Bitmap) -> Bitmap {
    std::array::from_fn(|word| bits[word] & !removed[word])
}

/// The runs in which all bits are set.
pub(super) fn whole_runs(bits: Bitmap) -> Bitmap {
    let runs = (0..64 / RUN_SLOTS).map(|run| ((1 << RUN_SLOTS) - 1) << (run * RUN_SLOTS));
    bits.map(|word| runs.clone().filter(|run: &u64| word & run == *run).sum())
}

/// The lowest `limit` of the bits that are set.
pub(super) fn lowest(mut bits: Bitmap, limit: u64) -> Bitmap {
    for _ in limit..count(&bits) {
        if let Some(word) = bits.iter_mut().rfind(|word| **word != 0) {
            *word &= !(1 << word.ilog2());
        }
    }
    bits
}

/// The contiguous ranges of slots whose bits are set.
pub(super) fn ranges(unit: u32, bits: Bitmap) -> impl Iterator<Item = Range<Slot>> {
    let is_set = move |index: &u64| bits[(index / 64) as usize] & (1 << (index % 64)) != 0;
    let (base, mut end) = (u64::from(unit) * UNIT_SLOTS, 0);
    std::iter::from_fn(move || {
        let start = (end..UNIT_SLOTS).find(is_set)?;
        end = (start..UNIT_SLOTS).find(|index| !is_set(index)).unwrap_or(UNIT_SLOTS);
        Some(Slot(base + start)..Slot(base + end))
    })
}

pub(super) fn unit_of(slot: Slot) -> u32 {
    u32::try_from(slot.0 / UNIT_SLOTS).expect("a unit has 32 bits")
}

pub(super) fn bit_of(slot: Slot) -> Bitmap {
    std::array::from_fn(|word| u64::from(slot.0 % UNIT_SLOTS / 64 == word as u64) << (slot.0 % 64))
}

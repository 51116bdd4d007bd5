//! The allocator of 64 KiB slots. A freed slot is reused only after its commit is durable and all
//! reads of it have ended.
//!
//! A free slot is either *spare* (its space on the host's disk is allocated) or a hole. Only spare
//! slots are handed out, so a write to a slot cannot fail for lack of space. The index records
//! only which slots are taken: after a start, every free slot counts as a hole until it is
//! preallocated again.
//!
//! A new block is journaled only after a spare slot is *promised* to it. A checkpoint can thus finish
//! on a disk that has filled up since.
//!
//! A *run* is an aligned MiB of slots. Each MiB of a large file gets a free run, so that it costs one
//! seek. The spare slots of all other runs are *fragments*, and take the small changes. They stay
//! allocated while the disk has room, or the host would build the next runs from the gaps.

mod bitmap;
mod metadata;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
};

pub(super) use self::bitmap::RUN_SLOTS;
use self::bitmap::{
    Bitmap, EMPTY, FULL, bit_of, count, lowest, ranges, union, unit_of, whole_runs, without,
};
use self::metadata::MetadataSlots;
use super::{
    files::{FILE_UNITS, Files},
    rows::{FIRST_METADATA_UNIT, Slot, UNIT_SLOTS},
};

/// Spare slots that are never returned to the host: 16 MiB.
const KEPT_SPARE: u64 = UNIT_SLOTS;
/// Units that a start preallocates at most to get [`KEPT_SPARE`].
const START_REFILLS: usize = 16;

/// Which slots are taken, spare or holes.
#[derive(Default)]
pub(crate) struct Slots {
    /// The taken slots of each unit.
    units: Vec<Bitmap>,
    /// The spare slots of the units that have any.
    spare: BTreeMap<u32, Bitmap>,
    /// Units with holes, except a unit with [`Withdrawn`] slots.
    sparse: BTreeSet<u32>,
    /// The units with a spare run, those with fragments, and the sparse ones with a run of holes.
    with_spare_run: BTreeSet<u32>,
    with_fragments: BTreeSet<u32>,
    with_run_of_holes: BTreeSet<u32>,
    metadata: MetadataSlots,
    /// Units whose bitmap row must be written.
    touched: BTreeSet<u32>,
    /// Slots that the running checkpoint frees.
    freed: Vec<Slot>,
    used: u64,
    spare_count: SpareCount,
    /// The minima of `spare_count` since [`Slots::take_surplus`].
    low_water: SpareCount,
    promised: Promised,
}

#[derive(Clone, Copy, Default)]
struct SpareCount {
    all: u64,
    in_runs: u64,
}

/// Where a block should go.
#[derive(Clone, Copy)]
pub(super) enum Placement {
    Anywhere,
    /// Behind this slot, which has the previous block.
    After(Slot),
    /// At the start of a free run, preferably behind this slot.
    Run(Option<Slot>),
}

/// Which free slots an operation affects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Runs,
    All,
}

impl Scope {
    fn of(self, slots: Bitmap) -> Bitmap {
        if self == Self::Runs { whole_runs(slots) } else { slots }
    }
}

/// The numbers of spare slots that journaled blocks will take.
#[derive(Default)]
struct Promised {
    running_checkpoint: u64,
    next_checkpoint: u64,
}

impl Promised {
    const fn total(&self) -> u64 {
        self.running_checkpoint + self.next_checkpoint
    }
}

/// Slots of a unit whose holes cannot be filled until [`Slots::end_punch`] or [`Slots::end_restore`].
pub(super) struct Withdrawn {
    unit: u32,
    slots: Bitmap,
}

impl Slots {
    /// Creates the allocator from the bitmaps of the units, in order. A unit without one is free.
    pub(crate) fn new(rows: Vec<(u32, Bitmap)>) -> Self {
        let mut slots = Self::default();
        for (unit, taken) in rows {
            slots.used += count(&taken);
            if unit >= FIRST_METADATA_UNIT {
                slots.metadata.set_taken(unit, taken);
            } else {
                slots.units.resize(unit as usize, EMPTY);
                slots.units.push(taken);
            }
        }
        for unit in 0..slots.units.len() as u32 {
            slots.set_sparse(unit, slots.holes(unit) != EMPTY);
        }
        slots
    }

    /// The units that have a taken slot, in order.
    pub(super) fn used_units(&self) -> impl Iterator<Item = u32> {
        let of_disk = (0..).zip(&self.units).filter(|(_, bits)| **bits != EMPTY);
        of_disk.map(|(unit, _)| unit).chain(self.metadata.used_units())
    }

    /// Makes all free slots spare, for a disk that cannot punch holes.
    pub(super) fn assume_no_holes(&mut self) {
        while let Some(&unit) = self.sparse.first() {
            self.set_sparse(unit, false);
            self.add_spare(unit, self.holes(unit));
        }
    }

    /// Makes the lowest free slots spare. The previous run kept those allocated, and a server
    /// needs them to replay its journal on a disk that another program has filled.
    pub(super) fn restore_spare(&mut self, files: &Files) {
        for _ in 0..START_REFILLS {
            // `take` reports the error if the slots are needed.
            if self.spare_count.all >= KEPT_SPARE
                || self.sparse.is_empty()
                || self.refill(files, UNIT_SLOTS).is_err()
            {
                return;
            }
        }
    }

    /// Keeps `slots` more spare slots for the next checkpoint.
    pub(super) fn promise(&mut self, files: &Files, slots: u64) -> io::Result<()> {
        self.ensure_spare(files, self.promised.total() + slots)?;
        self.promised.next_checkpoint += slots;
        Ok(())
    }

    /// Lets the checkpoint that begins now take the promised slots.
    pub(super) fn begin_checkpoint(&mut self) {
        self.promised = Promised { running_checkpoint: self.promised.total(), next_checkpoint: 0 };
    }

    fn ensure_spare(&mut self, files: &Files, slots: u64) -> io::Result<()> {
        while self.spare_count.all < slots {
            self.refill(files, files.affordable_slots())?;
        }
        Ok(())
    }

    /// Takes a spare slot, preallocating more if there is none. Runs are preallocated only if
    /// `has_room` says so: a nearly full disk must use its fragments.
    pub(super) fn take(
        &mut self,
        files: &Files,
        placement: Placement,
        has_room: impl FnOnce() -> bool,
    ) -> io::Result<Slot> {
        let behind = |slot: Slot| Slot(slot.0 + 1);
        let wanted = match placement {
            Placement::Anywhere => None,
            Placement::After(slot) => {
                Some(behind(slot)).filter(|it| self.is_spare(*it, Scope::All))
            }
            Placement::Run(after) => {
                let next = after.map(behind).filter(|it| self.is_spare(*it, Scope::Runs));
                next.or_else(|| self.first_run(files, has_room))
            }
        };
        self.ensure_spare(files, self.promised.next_checkpoint + 1)?;
        self.promised.running_checkpoint = self.promised.running_checkpoint.saturating_sub(1);
        let slot = wanted.unwrap_or_else(|| self.first_single());
        let (unit, bit) = (unit_of(slot), bit_of(slot));
        assert_eq!(without(bit, self.units[unit as usize]), bit, "a spare slot is taken");
        self.units[unit as usize] = union(self.units[unit as usize], bit);
        self.set_spare(unit, without(self.spare_of(unit), bit));
        self.touched.insert(unit);
        self.used += 1;
        Ok(slot)
    }

    /// Takes a slot beside the index, if one is free or `may_grow` allows more.
    pub(super) fn take_for_metadata(
        &mut self,
        files: &Files,
        may_grow: impl FnOnce() -> bool,
    ) -> Option<Slot> {
        let slot = self.metadata.take(files, may_grow)?;
        self.touched.insert(unit_of(slot));
        self.used += 1;
        Some(slot)
    }

    fn taken(&self, unit: u32) -> Bitmap {
        self.units.get(unit as usize).copied().unwrap_or_else(|| self.metadata.taken(unit))
    }

    fn is_spare(&self, slot: Slot, scope: Scope) -> bool {
        without(bit_of(slot), scope.of(self.spare_of(unit_of(slot)))) == EMPTY
    }

    /// The start of the lowest spare run. After an error the block can still take a fragment.
    fn first_run(&mut self, files: &Files, has_room: impl FnOnce() -> bool) -> Option<Slot> {
        if self.with_spare_run.is_empty() && has_room() {
            let (unit, holes) = self.holes_or_new_unit(self.with_run_of_holes.first()).ok()?;
            let runs = whole_runs(holes);
            ranges(unit, runs).try_for_each(|slots| files.allocate(slots)).ok()?;
            self.add_allocated(unit, runs);
        }
        let unit = *self.with_spare_run.first()?;
        Some(ranges(unit, whole_runs(self.spare_of(unit))).next()?.start)
    }

    /// The lowest fragment, or else the lowest spare slot.
    fn first_single(&self) -> Slot {
        let unit = self.with_fragments.first().or(self.with_spare_run.first());
        let unit = *unit.expect("there is a spare slot");
        let spare = self.spare_of(unit);
        let mut fragments = ranges(unit, without(spare, whole_runs(spare)));
        fragments.next().or_else(|| ranges(unit, spare).next()).expect("it is in this unit").start
    }

    /// Preallocates at most `limit` holes of the lowest sparse unit, or else of a new unit.
    fn refill(&mut self, files: &Files, limit: u64) -> io::Result<()> {
        let (unit, holes) = self.holes_or_new_unit(self.sparse.first())?;
        let filled = lowest(holes, limit);
        if let Some(all) = ranges(unit, filled).reduce(|first, last| first.start..last.end) {
            files.allocate(all)?;
        }
        self.add_allocated(unit, filled);
        Ok(())
    }

    fn holes_or_new_unit(&self, unit: Option<&u32>) -> io::Result<(u32, Bitmap)> {
        match unit {
            Some(unit) => Ok((*unit, self.holes(*unit))),
            None => Ok((u32::try_from(self.units.len()).map_err(io::Error::other)?, FULL)),
        }
    }

    /// Makes holes spare. `unit` may be the next new one.
    fn add_allocated(&mut self, unit: u32, slots: Bitmap) {
        if unit as usize == self.units.len() {
            self.units.push(EMPTY);
        }
        self.add_spare(unit, slots);
        self.set_sparse(unit, self.holes(unit) != EMPTY);
    }

    fn spare_of(&self, unit: u32) -> Bitmap {
        self.spare.get(&unit).copied().unwrap_or(EMPTY)
    }

    fn holes(&self, unit: u32) -> Bitmap {
        without(FULL, union(self.units[unit as usize], self.spare_of(unit)))
    }

    fn add_spare(&mut self, unit: u32, slots: Bitmap) {
        self.set_spare(unit, union(self.spare_of(unit), slots));
    }

    fn set_spare(&mut self, unit: u32, slots: Bitmap) {
        let old = match slots {
            EMPTY => self.spare.remove(&unit),
            _ => self.spare.insert(unit, slots),
        };
        let (old, runs) = (old.unwrap_or(EMPTY), whole_runs(slots));
        set_member(&mut self.with_spare_run, unit, runs != EMPTY);
        set_member(&mut self.with_fragments, unit, runs != slots);
        let SpareCount { all, in_runs } = &mut self.spare_count;
        *all = *all + count(&slots) - count(&old);
        *in_runs = *in_runs + count(&runs) - count(&whole_runs(old));
        self.low_water.all = self.low_water.all.min(*all);
        self.low_water.in_runs = self.low_water.in_runs.min(*in_runs);
    }

    fn set_sparse(&mut self, unit: u32, is_sparse: bool) {
        let has_run = is_sparse && whole_runs(self.holes(unit)) != EMPTY;
        set_member(&mut self.sparse, unit, is_sparse);
        set_member(&mut self.with_run_of_holes, unit, has_run);
    }

    /// Frees a slot with the next commit. The slot is not reused before [`Slots::release`].
    pub(crate) fn free(&mut self, slot: Slot) {
        self.touched.insert(unit_of(slot));
        self.freed.push(slot);
    }

    /// The bitmap rows that the commit must write, with the freed slots cleared.
    pub(crate) fn rows(&mut self) -> Vec<(u32, Bitmap)> {
        let mut rows: BTreeMap<u32, Bitmap> = std::mem::take(&mut self.touched)
            .into_iter()
            .map(|unit| (unit, self.taken(unit)))
            .collect();
        for slot in &self.freed {
            if let Some(bits) = rows.get_mut(&unit_of(*slot)) {
                *bits = without(*bits, bit_of(*slot));
            }
        }
        rows.into_iter().collect()
    }

    /// Makes the freed slots spare. The commit must be durable, and no read may use the slots.
    pub(crate) fn release(&mut self) {
        self.promised.running_checkpoint = 0;
        for slot in std::mem::take(&mut self.freed) {
            let (unit, bit) = (unit_of(slot), bit_of(slot));
            if unit >= FIRST_METADATA_UNIT {
                self.metadata.release(slot);
            } else {
                self.units[unit as usize] = without(self.units[unit as usize], bit);
                self.add_spare(unit, bit);
            }
            self.used -= 1;
        }
    }

    /// How many slots are taken, and how many are spare.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.used, self.spare_count.all)
    }

    /// The number of spare slots beyond [`KEPT_SPARE`] that were not needed since the last call.
    pub(super) fn take_surplus(&mut self, scope: Scope) -> u64 {
        let SpareCount { all, in_runs } = std::mem::replace(&mut self.low_water, self.spare_count);
        all.saturating_sub(KEPT_SPARE).min(if scope == Scope::Runs { in_runs } else { all })
    }

    /// Withdraws at most `limit` spare slots of the highest unit that has any. [`KEPT_SPARE`] stay.
    pub(super) fn begin_punch_of_spare(&mut self, limit: u64, scope: Scope) -> Option<Withdrawn> {
        let needed = KEPT_SPARE.max(self.promised.total());
        let limit = limit.min(self.spare_count.all.saturating_sub(needed));
        let unit = match scope {
            Scope::Runs => *self.with_spare_run.last()?,
            Scope::All => *self.spare.last_key_value()?.0,
        };
        let spare = self.spare_of(unit);
        let candidates = scope.of(spare);
        let kept = lowest(candidates, count(&candidates).saturating_sub(limit));
        let slots = Some(scope.of(without(candidates, kept))).filter(|it| *it != EMPTY)?;
        self.set_spare(unit, without(spare, slots));
        self.set_sparse(unit, false);
        Some(Withdrawn { unit, slots })
    }

    /// Withdraws the slots of `unit` that count as holes, whose space may still be allocated.
    pub(super) fn begin_punch_of_holes(&mut self, unit: u32, scope: Scope) -> Option<Withdrawn> {
        self.sparse.contains(&unit).then(|| {
            self.set_sparse(unit, false);
            Withdrawn { unit, slots: scope.of(self.holes(unit)) }
        })
    }

    /// The withdrawn slots are holes from now on, whether or not punching succeeded.
    pub(super) fn end_punch(&mut self, punch: &Withdrawn) {
        self.set_sparse(punch.unit, true);
    }

    /// Withdraws the holes of `unit` that are in no free run, and returns the slots to allocate for them.
    /// The last process has most likely kept those allocated.
    pub(super) fn begin_restore_of_fragments(&mut self, unit: u32) -> Option<Withdrawn> {
        let holes = self.sparse.contains(&unit).then(|| self.holes(unit))?;
        let runs = whole_runs(holes);
        (holes != runs).then(|| {
            self.set_sparse(unit, false);
            Withdrawn { unit, slots: without(FULL, runs) }
        })
    }

    /// Makes the holes among the allocated slots spare.
    pub(super) fn end_restore(&mut self, allocated: &Withdrawn) {
        let holes = self.holes(allocated.unit);
        self.add_allocated(allocated.unit, without(holes, without(FULL, allocated.slots)));
    }

    /// The extent files that have holes.
    pub(super) fn sparse_files(&self) -> BTreeSet<u32> {
        let mut files = BTreeSet::new();
        files.extend(self.sparse.iter().map(|unit| unit / FILE_UNITS));
        files
    }

    /// The number of taken and spare slots in these units.
    pub(super) fn allocated_in(&self, units: Range<u32>) -> u64 {
        let existing = units.take_while(|unit| (*unit as usize) < self.units.len());
        existing.map(|unit| UNIT_SLOTS - count(&self.holes(unit))).sum()
    }
}

impl Withdrawn {
    pub(super) fn file(&self) -> u32 {
        self.unit / FILE_UNITS
    }

    pub(super) fn count(&self) -> u64 {
        count(&self.slots)
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<Slot>> {
        ranges(self.unit, self.slots)
    }
}

fn set_member(units: &mut BTreeSet<u32>, unit: u32, is_member: bool) {
    if is_member {
        units.insert(unit);
    } else {
        units.remove(&unit);
    }
}

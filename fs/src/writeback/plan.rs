//! The two transactions around the I/O of a write-back: one plans where a file's dirty pages go,
//! and the other records that they are there.

use std::ops::Range;

use blockstore::{Offset, PAGE};
use bytes::Bytes;

use crate::{
    bug::{self, Bug},
    cache::state::allocation::Edit,
    error::Error,
    layout::{
        geometry::{Extent, InodeNo, extent_class, first_class, locate},
        inode::{Body, Inode},
    },
    txn::{Effect, Need, Stop, Tx},
    writeback::extent_pool::{ExtentPool, Reservation},
};

/// A dirty page and its destination.
pub(super) struct PlannedPage {
    /// The page number in the file.
    number: u64,
    pub at: Offset,
    /// The extent that contains `at`.
    pub extent: Extent,
    pub bytes: Bytes,
    /// The write that produced `bytes`. The page stays dirty if a later write has changed it.
    sequence: u64,
}

/// What a write-back writes for one file.
pub(super) struct Plan {
    ino: InodeNo,
    /// The size that the inode gets once the data is durable.
    pub(super) size: u64,
    /// The file has further dirty pages.
    pub(super) is_partial: bool,
    first_class: u8,
    /// The extents reserved for the file, each with its index in the inode.
    reserved: Vec<(usize, Extent)>,
    pub pages: Vec<PlannedPage>,
    /// Disk ranges past the old end that must read as zeros before the file grows over them.
    pub(super) discards: Vec<(Offset, u64)>,
    /// The numbers of `pages`, as ascending ranges.
    ranges: Vec<Range<u64>>,
    /// The number of pages that fill holes or lie past the old end.
    new_pages: u64,
    /// Finishing the plan adds allocation map pages to the journal.
    pub(super) edits_map: bool,
    /// Bitmaps that must be in the journal before their extents are written.
    pub(super) new_bitmaps: Vec<Offset>,
}

impl Plan {
    pub(super) fn new_extents(&self) -> impl Iterator<Item = Extent> {
        self.reserved.iter().map(|(_, extent)| *extent)
    }

    fn edit(&self) -> Edit<'_> {
        Edit::Write { ranges: &self.ranges, new_pages: self.new_pages }
    }

    fn apply_to(&self, inode: &mut Inode) {
        if inode.is_free() {
            return;
        }
        inode.first_class = self.first_class;
        if let Body::Runs(extents) = &mut inode.body {
            for (index, extent) in &self.reserved {
                extents[*index] = Some(*extent);
            }
        }
        inode.size = self.size;
    }
}

impl Tx<'_> {
    /// Plans the write-back of `ino`, if it needs one. Takes the extents that the file lacks from
    /// `pool`, or else reserves them.
    pub(super) fn plan(
        &mut self,
        ino: InodeNo,
        pool: &mut ExtentPool<'_>,
    ) -> Result<Option<Plan>, Stop> {
        self.plan_pages(ino, usize::MAX, pool)
    }

    /// As [`Tx::plan`], for the first `max_pages` dirty pages.
    pub(super) fn plan_pages(
        &mut self,
        ino: InodeNo,
        max_pages: usize,
        pool: &mut ExtentPool<'_>,
    ) -> Result<Option<Plan>, Stop> {
        let Some(cached) = self.state.cache.inode(ino) else { return Ok(None) };
        if !cached.needs_write_back() || cached.inode.is_free() {
            return Ok(None);
        }
        let existing: Vec<(usize, Extent)> = cached.inode.extents().collect();
        let dirty: Vec<(u64, Bytes, u64)> = cached
            .data
            .dirty_pages()
            .take(max_pages)
            .map(|(number, bytes, sequence)| (number, bytes.clone(), sequence))
            .collect();
        let end = dirty.last().map_or(0, |(number, ..)| number + 1);
        let is_partial = cached.data.next_dirty(end).is_some();
        let (size, new_pages) = if is_partial {
            let new = dirty.iter().filter(|(number, ..)| cached.data.is_unallocated(*number));
            (cached.inode.size.max(end * PAGE), new.count() as u64)
        } else {
            (cached.size, cached.data.unallocated())
        };
        let mut plan = Plan {
            ino,
            size,
            is_partial,
            first_class: if existing.is_empty() {
                first_class(cached.size)
            } else {
                cached.inode.first_class
            },
            reserved: Vec::new(),
            pages: Vec::with_capacity(dirty.len()),
            discards: cached.stale_ranges(),
            ranges: ranges_of(dirty.iter().map(|(number, ..)| *number)),
            new_pages,
            edits_map: false,
            new_bitmaps: Vec::new(),
        };
        plan.edits_map = cached.map_journal_bytes(&plan.edit()) > 0;
        // Without extents, nothing is overwritten in place.
        if cached.needs_new_version
            && !existing.is_empty()
            && !bug::is_enabled(Bug::RetryKeepsVersion)
        {
            self.inode_mut(ino)?;
        }
        for (number, bytes, sequence) in dirty {
            let position = locate(plan.first_class, number * PAGE).ok_or(Error::TooLarge)?;
            let found =
                existing.iter().chain(&plan.reserved).find(|(index, _)| *index == position.index);
            let extent = match found {
                Some((_, extent)) => *extent,
                None => {
                    let Reservation { extent, has_new_bitmap } = self
                        .reserve_from_pool(pool, extent_class(plan.first_class, position.index))?;
                    plan.new_bitmaps.extend(has_new_bitmap.then(|| extent.map()));
                    plan.reserved.push((position.index, extent));
                    extent
                }
            };
            let at = Offset(extent.address().0 + position.at);
            plan.pages.push(PlannedPage { number, at, extent, bytes, sequence });
        }
        Ok(Some(plan))
    }

    /// Records in the inodes, the bitmaps and the cache that the data of `plans` is durable.
    pub(super) fn finish_plans(&mut self, plans: &[Plan]) -> Result<(), Stop> {
        plans.iter().try_for_each(|plan| self.assign_extents(plan))?;

        // The attempt cannot stop after this point: a changed inode never waits for the journal.
        for plan in plans {
            self.state.inode_changed(plan.ino);
        }
        for plan in plans {
            self.record_pages(plan)?;
            self.mark_clean(plan);
        }
        Ok(())
    }

    /// Gives the file its new extents and size. This is the only step of finishing a plan that may
    /// stop the attempt.
    pub(super) fn assign_extents(&mut self, plan: &Plan) -> Result<(), Stop> {
        // The journal waits for a renamed file, which therefore must not wait for the journal.
        if !self.state.journal.waits_for(plan.ino) {
            self.need_journal_space(plan.ino, &plan.edit())?;
        }
        for extent in plan.new_extents() {
            let bitmap = self.bitmap_mut(extent.map(), extent.segment().space_lock())?;
            assert!(bitmap.put(extent.slot(), true), "the reserved {extent:?} has another owner");
        }
        if !self.state.cache.has_inode(plan.ino) {
            return Err(Need::Inode(plan.ino).into());
        }
        plan.apply_to(self.inode_mut(plan.ino)?);
        self.effects.extend(plan.new_extents().map(Effect::Unreserve));
        Ok(())
    }

    /// Adds the written pages to the file's allocation. This takes effect at once, so the attempt
    /// must not stop afterwards.
    pub(super) fn record_pages(&mut self, plan: &Plan) -> Result<(), Stop> {
        if self.inode(plan.ino)?.is_free() {
            return Ok(());
        }
        self.edit_allocation(plan.ino, &plan.edit(), plan.size)
    }

    /// Marks the written pages as clean, counts their space as spent, and journals the receipts of
    /// forwarded records among them. Takes effect at once.
    pub(super) fn mark_clean(&mut self, plan: &Plan) {
        self.state.journal_receipts(plan.ino, |offset| offset < plan.size);
        let credit = &mut self.state.credit;
        let pages = if credit.has_snapshots() { plan.pages.len() as u64 } else { plan.new_pages };
        credit.record_spent(pages * PAGE);
        let Some(cached) = self.state.cache.inode_mut(plan.ino) else { return };
        if !plan.discards.is_empty() {
            cached.stale_past_eof = false;
        }
        self.state.cache.update_pages(plan.ino, |pages| {
            plan.pages.iter().map(|page| pages.mark_written(page.number, page.sequence)).sum()
        });
    }
}

/// Joins ascending page numbers into ranges.
fn ranges_of(pages: impl Iterator<Item = u64>) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for page in pages {
        match ranges.last_mut() {
            Some(last) if last.end == page => last.end += 1,
            _ => ranges.push(page..page + 1),
        }
    }
    ranges
}

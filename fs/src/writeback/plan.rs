//! The two transactions around the I/O of a write-back: one plans where a file's dirty pages go,
//! and the other records that they are there.

use std::ops::Range;

use blockstore::{Offset, PAGE};

use crate::{
    bug::Bug,
    cache::state::{allocation::Edit, runs::DirtyRun},
    disk::MAX_WRITE_BYTES,
    error::Error,
    layout::{
        geometry::{Extent, InodeNo, extent_class, first_class, locate},
        inode::{Body, Inode},
    },
    txn::{Effect, Need, Stop, Tx},
    writeback::extent_pool::{ExtentPool, Reservation},
};

/// Sequential writes of the cache size divided by this value are a stream.
const STREAM_SHARE: u64 = 4;
/// A stream's data is dropped by write-backs of the cache size divided by this value. They are smaller if
/// the disk or the link is slow, and then reading the data back would be expensive.
const LARGE_PLAN_SHARE: u64 = 16;

/// Dirty pages and their destination, which lies within one extent and one disk request.
pub(super) struct PlannedRun {
    pub run: DirtyRun,
    pub at: Offset,
    /// The extent that contains `at`.
    pub extent: Extent,
}

impl PlannedRun {
    /// The bytes that the run takes on the disk.
    pub(super) fn length(&self) -> u64 {
        self.run.pages().count() as u64 * PAGE
    }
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
    pub runs: Vec<PlannedRun>,
    /// Disk ranges past the old end that must read as zeros before the file grows over them.
    pub(super) discards: Vec<(Offset, u64)>,
    /// The pages of `runs`, as ascending ranges.
    ranges: Vec<Range<u64>>,
    /// The number of pages that fill holes or lie past the old end.
    new_pages: u64,
    /// The disk space that the pages take.
    space: u64,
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
        self.plan_pages(ino, u64::MAX, pool)
    }

    /// As [`Tx::plan`], for the first `max_pages` dirty pages.
    pub(super) fn plan_pages(
        &mut self,
        ino: InodeNo,
        max_pages: u64,
        pool: &mut ExtentPool<'_>,
    ) -> Result<Option<Plan>, Stop> {
        let state = &mut *self.state;
        let Some(cached) = state.cache.inode_mut(ino) else { return Ok(None) };
        if !cached.needs_write_back() || cached.inode.is_free() {
            return Ok(None);
        }
        let existing: Vec<(usize, Extent)> = cached.inode.extents().collect();
        let dirty = cached.data.runs.seal_dirty(max_pages);
        let mut ranges: Vec<Range<u64>> = dirty.iter().map(DirtyRun::pages).collect();
        ranges.dedup_by(|next, last| {
            let is_adjacent = last.end == next.start;
            last.end = if is_adjacent { next.end } else { last.end };
            is_adjacent
        });
        let end = ranges.last().map_or(0, |last| last.end);
        let is_partial = cached.data.runs.next_dirty(end).is_some();
        let (size, new_pages) = if is_partial {
            (cached.inode.size.max(end * PAGE), cached.data.unallocated_in(&(0..end)))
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
            runs: Vec::with_capacity(dirty.len()),
            discards: cached.stale_ranges(),
            space: cached.space_of(ranges.iter().cloned(), state.credit.shared_blocks()),
            ranges,
            new_pages,
            edits_map: false,
            new_bitmaps: Vec::new(),
        };
        plan.edits_map = cached.map_journal_bytes(&plan.edit()) > 0;
        // Without extents, nothing is overwritten in place.
        if cached.needs_new_version && !existing.is_empty() && !Bug::RetryKeepsVersion.is_enabled()
        {
            self.inode_mut(ino)?;
        }
        for run in dirty {
            let mut rest = Some(run);
            while let Some(mut run) = rest {
                let position = locate(plan.first_class, run.first * PAGE).ok_or(Error::TooLarge)?;
                let extent = self.extent_for(&mut plan, &existing, position.index, pool)?;
                let at = Offset(extent.address().0 + position.at);
                let room =
                    (extent.bytes() - position.at).min(MAX_WRITE_BYTES - at.0 % MAX_WRITE_BYTES);
                rest = run.split_off(room / PAGE);
                plan.runs.push(PlannedRun { run, at, extent });
            }
        }
        Ok(Some(plan))
    }

    /// The file's extent `index`: an `existing` one, or one that is reserved for `plan`.
    fn extent_for(
        &mut self,
        plan: &mut Plan,
        existing: &[(usize, Extent)],
        index: usize,
        pool: &mut ExtentPool<'_>,
    ) -> Result<Extent, Stop> {
        if let Some((_, extent)) = existing.iter().chain(&plan.reserved).find(|it| it.0 == index) {
            return Ok(*extent);
        }
        let Reservation { extent, has_new_bitmap } =
            self.reserve_from_pool(pool, extent_class(plan.first_class, index))?;
        plan.new_bitmaps.extend(has_new_bitmap.then(|| extent.map()));
        plan.reserved.push((index, extent));
        Ok(extent)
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
            self.state.credit.record_spent(plan.space);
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

    /// Marks the written pages as clean, and journals the receipts of forwarded records among them.
    /// Takes effect at once.
    pub(super) fn mark_clean(&mut self, plan: &Plan) {
        self.state.journal_receipts(plan.ino, |offset| offset < plan.size);
        let length: u64 = plan.runs.iter().map(PlannedRun::length).sum();
        let Some(cached) = self.state.cache.inode_mut(plan.ino) else { return };
        if !plan.discards.is_empty() {
            cached.stale_past_eof = false;
        }
        for planned in plan.runs.iter().filter(|_| !Bug::OnlyDirtyPagesKept.is_enabled()) {
            self.state.written.add(
                plan.ino,
                cached,
                &planned.run,
                self.state.journal.last_change(),
            );
        }
        let capacity = self.ctx.cache_capacity();
        self.state.cache.update_pages(plan.ino, |pages| {
            plan.runs.iter().for_each(|planned| pages.mark_written(&planned.run));
            if length >= capacity / LARGE_PLAN_SHARE {
                pages.runs.drop_stream(capacity / STREAM_SHARE);
            }
        });
    }
}

//! Keeps the mount's [write intents](crate::layout::write_intents) on the disk ahead of its writes.

use std::ops::Range;

use blockstore::{CHUNK, Durability};
use bytes::Bytes;

use crate::{
    bug::Bug,
    cache::state::entry::Content,
    error::Error,
    layout::{
        geometry::{Extent, class_slots},
        write_intents,
    },
    state::State,
    writeback::{Writeback, plan::Plan, state::intents::part_around},
};

/// An advance range ends after this many gaps of free extents, or this many bytes. Recovery sends a
/// request for each gap and each chunk.
const MAX_ADVANCE_RANGE_GAPS: usize = 8;
const MAX_ADVANCE_RANGE_BYTES: u64 = 2 * CHUNK;

impl Writeback {
    /// Writes the empty list, which shows a recovery that this session keeps one.
    pub(crate) async fn start_intents(&self, slot: u32) -> Result<(), Error> {
        Ok(self.store_intents(slot, &[]).await?)
    }

    /// Waits until the list on the disk covers the writes of `plans`.
    pub(super) async fn announce_writes(&self, plans: &[Plan]) -> Result<(), Error> {
        let runs = plans.iter().flat_map(|plan| &plan.runs);
        let mut parts: Vec<(Extent, Range<u64>)> =
            runs.map(|run| (run.extent, part_around(run.extent, run.at))).collect();
        parts.dedup();
        {
            let state = &mut *self.ctx.state.lock();
            // A failure drops the reservations.
            state.status.check()?;
            parts
                .retain(|(extent, part)| !state.intents.add_write(&state.allocator, *extent, part));
            if parts.is_empty() || Bug::WriteUnannounced.is_enabled() {
                return Ok(());
            }
            parts.sort_by_key(|(extent, _)| extent.map());
            for of_bitmap in parts.chunk_by(|(one, _), (next, _)| one.map() == next.map()) {
                let (extent, part) = &of_bitmap[of_bitmap.len() - 1];
                let advance_range = advance_range_from(state, *extent, part);
                state.intents.set_advance_range(extent.map(), advance_range);
            }
        }
        self.write_intents(false).await
    }

    /// Drops the ranges that are no longer in use from the list on the disk.
    pub(crate) async fn trim_intents(&self) -> Result<(), Error> {
        self.ctx.state.lock().intents.drop_idle_advance_ranges();
        self.write_intents(true).await
    }

    /// Rewrites the list if it lacks a range, or with `may_shrink` if it differs. Must not be
    /// cancelled, or a later list could overtake this one.
    pub(crate) async fn write_intents(&self, may_shrink: bool) -> Result<(), Error> {
        let Some(journal) = self.journal.ring() else { return Ok(()) };
        let _guard = self.intents_mutex.lock().await;
        let list = {
            let state = &mut *self.ctx.state.lock();
            state.status.check()?;
            // A closing mount may have released its journal slot.
            let may_shrink = may_shrink && !state.status.is_closing();
            state.intents.begin_write(may_shrink)
        };
        let Some(list) = list else { return Ok(()) };
        self.ctx.retry_io(|| self.store_intents(journal.slot(), &list)).await?;
        self.ctx.state.lock().intents.finish_write(list);
        Ok(())
    }

    async fn store_intents(&self, slot: u32, list: &[Range<u64>]) -> Result<(), blockstore::Error> {
        let bytes = Bytes::from(write_intents::encode(self.ctx.locks.session(), list));
        self.ctx.disk.write(write_intents::address(slot), vec![bytes], Durability::Now).await
    }

    /// Waits for the write of the list that is in flight.
    pub(crate) async fn wait_for_intents(&self) {
        drop(self.intents_mutex.lock().await);
    }
}

/// The range from `part` of `extent` to the free extents that the allocator will take next.
fn advance_range_from(state: &State, extent: Extent, part: &Range<u64>) -> Range<u64> {
    let Some(Content::Bitmap(bitmap)) = state.cache.page(extent.map()).map(|page| &page.content)
    else {
        return part.clone();
    };
    let gaps = bitmap.gaps(class_slots(extent.class())).into_iter().map(|(_, end)| end);
    let last = gaps.filter(|end| *end > extent.slot()).take(MAX_ADVANCE_RANGE_GAPS).last();
    let slots = last.map_or(1, |end| end - extent.slot());
    let end = extent.address().0 + u64::from(slots) * extent.bytes();
    part.start..end.min(part.end + MAX_ADVANCE_RANGE_BYTES)
}

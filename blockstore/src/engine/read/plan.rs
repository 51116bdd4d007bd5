//! The plan of a read: where each of its pages is. It stays valid until slots are overwritten or reused,
//! so a read that has to wait for the disk looks its pages up only once.

use bytes::Bytes;

use crate::{
    engine::{EngineCore, files::Files, index, rows::Slot},
    store::{
        StoreError,
        gather::{Gather, PageAddress},
        overlay::{Lookup, PAGES, lookup_layers},
    },
};

/// Adjacent pages of one slot.
pub(super) struct SlotRun {
    pub first: PageAddress,
    pub count: usize,
    pub slot: Slot,
    /// The checksums of all pages of the block.
    pub sums: [u32; PAGES],
}

impl SlotRun {
    /// Whether `next` follows this run both in the read and in an extent file.
    pub(super) fn is_followed_by(&self, next: &Self) -> bool {
        let position = |run: &Self| run.slot.0 * PAGES as u64 + run.first.page as u64;
        self.first.index + self.count == next.first.index
            && position(self) + self.count as u64 == position(next)
            && Files::number(self.slot) == Files::number(next.slot)
    }
}

/// A consistent view of memory and index. Pages that it does not name are zeros.
#[derive(Default)]
pub(super) struct ReadPlan {
    /// Pages in memory, by their number within the read, with their checksums.
    pub in_memory: Vec<(usize, Bytes, u32)>,
    pub stored: Vec<SlotRun>,
    /// The partial writes to apply to stored pages and zeros, by ascending number within the read.
    pub newer_sectors: Vec<(usize, Vec<(u8, Bytes)>)>,
    pub slot_epoch: u64,
}

impl ReadPlan {
    pub(super) fn has_newer_sectors(&self, index: usize) -> bool {
        self.newer_sectors.binary_search_by_key(&index, |(index, _)| *index).is_ok()
    }
}

impl EngineCore {
    pub(super) fn plan_read(&self, gather: &Gather) -> Result<ReadPlan, StoreError> {
        let state = self.state.lock();
        state.check_running()?;
        let mut layers = state.layers();
        layers.reverse();
        let mut plan = ReadPlan { slot_epoch: state.slot_epoch, ..ReadPlan::default() };
        // The first page of each block, and a bitmap of its pages that memory lacks.
        let mut below: Vec<(PageAddress, u32)> = Vec::new();
        for (first, end) in gather.blocks() {
            let mut lacking = (1 << end) - (1 << first.page);
            let is_changed = layers.iter().any(|layer| layer.touches(first.key));
            for address in (first.page..end).filter(|_| is_changed).map(|page| first.at(page)) {
                match lookup_layers(&layers, address.key, address.page) {
                    Lookup::Whole(bytes, sum) => plan.in_memory.push((address.index, bytes, sum)),
                    Lookup::Zero => {}
                    Lookup::Lost => return Err(StoreError::Damaged { offset: address.offset() }),
                    Lookup::Below(parts) => {
                        plan.newer_sectors
                            .extend((!parts.is_empty()).then_some((address.index, parts)));
                        continue;
                    }
                }
                lacking &= !(1 << address.page);
            }
            below.extend((lacking != 0).then_some((first, lacking)));
        }
        if below.is_empty() {
            return Ok(plan);
        }
        // Taken under the state lock, so that the snapshot cannot include later commits.
        let rows = self.index.frozen();
        drop(state);
        for (first, lacking) in below {
            let Some(entry) = index::entry(&*rows, first.key)? else { continue };
            let mut rest = lacking & u32::from(entry.valid);
            while rest != 0 {
                let page = rest.trailing_zeros() as usize;
                let count = (rest >> page).trailing_ones() as usize;
                plan.stored.push(SlotRun {
                    first: first.at(page),
                    count,
                    slot: entry.slot,
                    sums: entry.sums,
                });
                rest &= u32::MAX << (page + count);
            }
        }
        Ok(plan)
    }
}

//! Merges the paginated block lists of a chain's members, so that a resync needs bounded memory for
//! a group of any size. The caller fetches the pages.

use super::reconcile::Inventory;
use crate::{
    ids::{BlockId, BlockVersion},
    protocol::message::{DedupRecord, Tombstone},
    store::overlay::Key,
};

/// One page of a member's block list.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) blocks: Vec<(BlockId, BlockVersion)>,
    pub(crate) more: bool,
    pub(crate) dedup: Vec<DedupRecord>,
    pub(crate) tombstones: Vec<Tombstone>,
}

/// The part of one member's list that was received but not yet compared.
#[derive(Default)]
struct List {
    /// Sorted by `Key`.
    blocks: Vec<(BlockId, BlockVersion)>,
    /// The last block received, where the next page starts.
    last: Option<BlockId>,
    ended: bool,
    dedup: Vec<DedupRecord>,
    tombstones: Vec<Tombstone>,
}

/// The lists of all members, by position in the chain.
pub(crate) struct ListMerger {
    lists: Vec<List>,
    ended: bool,
    /// The hashes of the chunks to list; `None` for the whole group.
    chunks: Option<Vec<u64>>,
}

impl ListMerger {
    /// Starts a comparison of `members` lists.
    pub(crate) fn new(members: usize) -> Self {
        Self { lists: (0..members).map(|_| List::default()).collect(), ended: false, chunks: None }
    }

    /// Like [`Self::new`], for the chunks with these hashes only.
    pub(crate) fn of_chunks(members: usize, hashes: Vec<u64>) -> Self {
        Self { chunks: Some(hashes), ..Self::new(members) }
    }

    pub(crate) fn chunks(&self) -> Option<&[u64]> {
        self.chunks.as_deref()
    }

    /// The members whose next page is needed, each with the block after which that page starts.
    pub(crate) fn needed_pages(&self) -> Vec<(usize, Option<BlockId>)> {
        let needs_page = |list: &List| !self.ended && !list.ended && list.blocks.is_empty();
        let lists = self.lists.iter().enumerate().filter(|(_, list)| needs_page(list));
        lists.map(|(position, list)| (position, list.last)).collect()
    }

    /// Adds a member's next page.
    pub(crate) fn add_page(&mut self, position: usize, page: Page) {
        let list = &mut self.lists[position];
        list.ended = !page.more || page.blocks.is_empty();
        list.last = page.blocks.last().map(|(block, _)| *block).or(list.last);
        list.blocks = page.blocks;
        list.dedup.extend(page.dedup);
        if list.tombstones.is_empty() {
            list.tombstones = page.tombstones;
        }
    }

    /// Removes and returns each member's blocks up to the key that all lists have reached. No block
    /// appears in two batches. Returns `None` after the last batch.
    pub(crate) fn next_batch(&mut self) -> Option<Vec<Inventory>> {
        if self.ended {
            return None;
        }
        let open = self.lists.iter().filter(|list| !list.ended);
        let limit = open.filter_map(|list| list.last).map(Key::of).min();
        self.ended = limit.is_none();
        let batch = self.lists.iter_mut().map(|list| {
            let in_batch = |(block, _): &(BlockId, BlockVersion)| {
                limit.is_none_or(|limit| Key::of(*block) <= limit)
            };
            let count = list.blocks.partition_point(in_batch);
            let blocks = list.blocks.drain(..count).collect();
            Inventory { blocks, tombstones: list.tombstones.clone() }
        });
        Some(batch.collect())
    }

    /// Each member's deduplication records. Complete only after the last batch.
    pub(crate) fn into_dedup_records(self) -> Vec<Vec<DedupRecord>> {
        self.lists.into_iter().map(|list| list.dedup).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::{
        chain::reconcile::{Transfer, plan},
        ids::{ChainVersion, Order, Volume},
        protocol::link::ReplicaState,
    };

    fn block(number: u64) -> BlockId {
        // Spans many chunks, so that key order differs from block order.
        BlockId { volume: Volume(1), block: number * 700 }
    }

    proptest! {
        #[test]
        fn batched_plan_equals_whole_plan(
            lists in prop::collection::vec(prop::collection::btree_map(0..60_u64, 1..4_u64, 0..50), 1..4),
            page in 1..9_usize, discarded in 0..60_u64,
        ) {
            let version = |order| BlockVersion { chain: ChainVersion(3), order: Order(order) };
            let last = block(discarded).start();
            let tombstones = vec![Tombstone { volume: Volume(1), first: 0, last, version: version(2) }];
            let whole: Vec<Inventory> = lists.iter().map(|list| Inventory {
                blocks: list.iter().map(|(id, order)| (block(*id), version(*order))).collect(),
                tombstones: tombstones.clone(),
            }).collect();
            let states = vec![ReplicaState::Serving; lists.len()];
            let mut merger = ListMerger::new(lists.len());
            let mut plans: Vec<Transfer> = Vec::new();
            loop {
                for (position, after) in merger.needed_pages() {
                    let mut blocks: Vec<_> = whole[position].blocks.clone().into_iter().collect();
                    blocks.sort_by_key(|(id, _)| Key::of(*id));
                    blocks.retain(|(id, _)| after.is_none_or(|after| Key::of(*id) > Key::of(after)));
                    let more = blocks.len() > page;
                    blocks.truncate(page);
                    let tombstones = if after.is_none() { tombstones.clone() } else { Vec::new() };
                    merger.add_page(position, Page { blocks, more, tombstones, dedup: Vec::new() });
                }
                let Some(batch) = merger.next_batch() else { break };
                prop_assert!(batch.iter().all(|inventory| inventory.blocks.len() <= page));
                plans.extend(plan(&states, &batch));
            }
            plans.sort_by_key(|transfer| transfer.block);
            prop_assert_eq!(plans, plan(&states, &whole));
        }
    }
}

//! Merges the paginated block lists of a chain's members, so that a resync needs bounded memory for
//! a group of any size. The caller fetches the pages.

use super::reconcile::Holding;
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
    pub(crate) seen: Vec<DedupRecord>,
    pub(crate) swept: Vec<Tombstone>,
}

/// The part of one member's list that was received but not yet compared.
#[derive(Default)]
struct List {
    /// Sorted by `Key`.
    blocks: Vec<(BlockId, BlockVersion)>,
    /// The last block received, where the next page starts.
    last: Option<BlockId>,
    ended: bool,
    seen: Vec<DedupRecord>,
    swept: Vec<Tombstone>,
}

/// The lists of all members, by position in the chain.
pub(crate) struct Pages {
    lists: Vec<List>,
    ended: bool,
}

impl Pages {
    /// Starts a comparison of `members` lists.
    pub(crate) fn new(members: usize) -> Self {
        Self { lists: (0..members).map(|_| List::default()).collect(), ended: false }
    }

    /// The members whose next page is needed, each with the block after which that page starts.
    pub(crate) fn wanted(&self) -> Vec<(usize, Option<BlockId>)> {
        let wants = |list: &List| !self.ended && !list.ended && list.blocks.is_empty();
        let lists = self.lists.iter().enumerate().filter(|(_, list)| wants(list));
        lists.map(|(place, list)| (place, list.last)).collect()
    }

    /// Adds a member's next page.
    pub(crate) fn take(&mut self, place: usize, page: Page) {
        let list = &mut self.lists[place];
        list.ended = !page.more || page.blocks.is_empty();
        list.last = page.blocks.last().map(|(block, _)| *block).or(list.last);
        list.blocks = page.blocks;
        list.seen.extend(page.seen);
        if list.swept.is_empty() {
            list.swept = page.swept;
        }
    }

    /// Removes and returns each member's blocks up to the key that all lists have reached. No block
    /// appears in two batches. Returns `None` after the last batch.
    pub(crate) fn part(&mut self) -> Option<Vec<Holding>> {
        if self.ended {
            return None;
        }
        let open = self.lists.iter().filter(|list| !list.ended);
        let upto = open.filter_map(|list| list.last).map(Key::of).min();
        self.ended = upto.is_none();
        let part = self.lists.iter_mut().map(|list| {
            let known = |(block, _): &(BlockId, BlockVersion)| {
                upto.is_none_or(|upto| Key::of(*block) <= upto)
            };
            let count = list.blocks.partition_point(known);
            let blocks = list.blocks.drain(..count).collect();
            Holding { blocks, swept: list.swept.clone() }
        });
        Some(part.collect())
    }

    /// Each member's deduplication records. Complete only after the last batch.
    pub(crate) fn seen(self) -> Vec<Vec<DedupRecord>> {
        self.lists.into_iter().map(|list| list.seen).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::{
        chain::reconcile::{Bring, plan},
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
            page in 1..9_usize, gone in 0..60_u64,
        ) {
            let version = |order| BlockVersion { chain: ChainVersion(3), order: Order(order) };
            let last = block(gone).start();
            let swept = vec![Tombstone { volume: Volume(1), first: 0, last, version: version(2) }];
            let whole: Vec<Holding> = lists.iter().map(|list| Holding {
                blocks: list.iter().map(|(id, order)| (block(*id), version(*order))).collect(),
                swept: swept.clone(),
            }).collect();
            let standings = vec![ReplicaState::Serving; lists.len()];
            let mut pages = Pages::new(lists.len());
            let mut plans: Vec<Bring> = Vec::new();
            loop {
                for (place, after) in pages.wanted() {
                    let mut blocks: Vec<_> = whole[place].blocks.clone().into_iter().collect();
                    blocks.sort_by_key(|(id, _)| Key::of(*id));
                    blocks.retain(|(id, _)| after.is_none_or(|after| Key::of(*id) > Key::of(after)));
                    let more = blocks.len() > page;
                    blocks.truncate(page);
                    let swept = if after.is_none() { swept.clone() } else { Vec::new() };
                    pages.take(place, Page { blocks, more, swept, seen: Vec::new() });
                }
                let Some(part) = pages.part() else { break };
                prop_assert!(part.iter().all(|holding| holding.blocks.len() <= page));
                plans.extend(plan(&standings, &part));
            }
            plans.sort_by_key(|bring| bring.block);
            prop_assert_eq!(plans, plan(&standings, &whole));
        }
    }
}

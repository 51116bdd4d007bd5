//! The lists of blocks of a chain's members side by side, a page of each at a time, so that what is compared is bounded
//! however many blocks a group has. Pure: how the pages come is not known here.

use super::reconcile::Holding;
use crate::{
    ids::{BlockId, BlockVersion},
    protocol::message::{DedupRecord, Tombstone},
    store::overlay::Key,
};

/// A page of a member's list, as it answers.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) blocks: Vec<(BlockId, BlockVersion)>,
    pub(crate) more: bool,
    pub(crate) seen: Vec<DedupRecord>,
    pub(crate) swept: Vec<Tombstone>,
}

/// The list of one member, as far as it came and was not compared.
#[derive(Default)]
struct List {
    /// In order.
    blocks: Vec<(BlockId, BlockVersion)>,
    /// The last block that was told.
    last: Option<BlockId>,
    ended: bool,
    seen: Vec<DedupRecord>,
    swept: Vec<Tombstone>,
}

/// The lists of all members.
pub(crate) struct Pages {
    lists: Vec<List>,
    ended: bool,
}

impl Pages {
    /// Nothing has come of so many lists.
    pub(crate) fn new(members: usize) -> Self {
        Self { lists: (0..members).map(|_| List::default()).collect(), ended: false }
    }

    /// The places of members whose next page is needed, each with the block that it begins after.
    pub(crate) fn wanted(&self) -> Vec<(usize, Option<BlockId>)> {
        let wants = |list: &List| !self.ended && !list.ended && list.blocks.is_empty();
        let lists = self.lists.iter().enumerate().filter(|(_, list)| wants(list));
        lists.map(|(place, list)| (place, list.last)).collect()
    }

    /// The next page of a member has come.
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

    /// What all members have of the blocks up to where every list is known: no block is in two parts. `None` after the last.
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

    /// What each member remembers of writers; known at the end.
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
        // Of many chunks, whose order is another one than that of the blocks.
        BlockId { volume: Volume(1), block: number * 700 }
    }

    proptest! {
        #[test]
        fn what_is_compared_in_parts_is_what_is_compared_as_a_whole(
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

//! The journal slots of a volume: how many there are, and the search for a free one.

use std::{collections::BTreeSet, iter::repeat_n, ops::Range};

use blockstore::{PAGE, VirtualDisk};
use futures_util::future::try_join_all;
use lockservice::{Locks, Mode, Span};
use world::World;

use crate::{
    error::Error,
    layout::{
        geometry::{JOURNAL_SLOTS, MAX_JOURNAL_SLOTS, SUPERBLOCK, journal_lock},
        quota::ledger_address,
        superblock::Superblock,
    },
};

/// The slots that are tried in order. Low slots are preferred, because a used one keeps its space.
const FIRST_SLOTS: u32 = 4;
/// Random tries in each range of slots between two powers of two, and finally among all.
const TRIES_PER_RANGE: usize = 2;
const LAST_TRIES: usize = 16;

/// The number of slots that a scan must cover. A damaged superblock counts as that of a new volume.
pub(crate) async fn count(disk: &dyn VirtualDisk) -> Result<u32, Error> {
    let superblock = Superblock::decode(&disk.read(SUPERBLOCK, PAGE).await?).ok().flatten();
    Ok(superblock.map_or(0, |superblock| superblock.log_slots).max(JOURNAL_SLOTS))
}

/// Reads page `number` of the quota ledgers of `count` slots, in the order of the slots.
pub(crate) async fn read_ledger_pages(
    disk: &dyn VirtualDisk,
    number: u32,
    count: u32,
) -> Result<Vec<u8>, Error> {
    let mut pages = Vec::new();
    for first in (0..count).step_by(JOURNAL_SLOTS as usize) {
        let length = u64::from(JOURNAL_SLOTS) * PAGE;
        pages.extend_from_slice(&disk.read(ledger_address(number, first), length).await?);
    }
    Ok(pages)
}

/// Locks one of `count` slots in a few round trips. Returns `None` if most slots are in use.
///
/// All slots are tried only if adding more is impossible.
pub(crate) async fn try_lock(
    world: &World,
    locks: &dyn Locks,
    count: u32,
) -> Result<Option<u32>, Error> {
    let random = |it: Range<u32>| it.start + (world.rng().next_u64() % it.len() as u64) as u32;
    let doublings = std::iter::successors(Some(FIRST_SLOTS), |from| Some(from * 2));
    let ranges = doublings.take_while(|from| *from < count).map(|from| from..count.min(from * 2));
    let first = (0..count.min(FIRST_SLOTS)).map(|slot| vec![slot]);
    let batches: [Vec<u32>; 2] = [
        ranges.flat_map(|range| repeat_n(range, TRIES_PER_RANGE)).map(random).collect(),
        repeat_n(0..count, LAST_TRIES).map(random).collect(),
    ];
    // One at a time, so that mounts which start together do not find all slots held by each other.
    let is_exhaustive = count <= JOURNAL_SLOTS || count == MAX_JOURNAL_SLOTS;
    let rest = (FIRST_SLOTS..if is_exhaustive { count } else { 0 }).map(|slot| vec![slot]);
    for batch in first.chain(batches).chain(rest) {
        if let Some(slot) = lock_lowest(locks, batch).await? {
            return Ok(Some(slot));
        }
    }
    Ok(None)
}

/// Requests `slots` in one message, and keeps the lowest free one.
async fn lock_lowest(locks: &dyn Locks, slots: Vec<u32>) -> Result<Option<u32>, Error> {
    let slots = BTreeSet::from_iter(slots);
    let lock = |slot: &u32| Span::one(journal_lock(*slot));
    let requests = slots.iter().map(|slot| locks.try_acquire(lock(slot), Mode::Exclusive));
    let pins = try_join_all(requests).await?;
    let granted: Vec<u32> =
        slots.iter().zip(pins).filter_map(|(slot, pin)| pin.map(|_| *slot)).collect();
    try_join_all(granted.iter().skip(1).map(|slot| locks.give_up(lock(slot)))).await?;
    Ok(granted.first().copied())
}

//! The journal slots of a volume: how many there are, and the search for a free one.

use blockstore::{PAGE, VirtualDisk};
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
const FIRST_SLOTS: u32 = 8;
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

/// Locks one of `count` slots with at most 46 requests. Returns `None` if most slots are in use.
///
/// All slots are tried only if adding more is impossible, or would lock out version 4.
pub(crate) async fn try_lock(
    world: &World,
    locks: &dyn Locks,
    count: u32,
) -> Result<Option<u32>, Error> {
    let doublings = std::iter::successors(Some(FIRST_SLOTS), |from| Some(from * 2));
    let ranges = doublings.take_while(|from| *from < count).map(|from| from..count.min(from * 2));
    let ranges = ranges.flat_map(|range| std::iter::repeat_n(range, TRIES_PER_RANGE));
    let ranges: Vec<_> = ranges.chain(std::iter::repeat_n(0..count, LAST_TRIES)).collect();
    let random =
        ranges.into_iter().map(|it| it.start + (world.rng().next_u64() % it.len() as u64) as u32);
    let is_exhaustive = count <= JOURNAL_SLOTS || count == MAX_JOURNAL_SLOTS;
    let rest = FIRST_SLOTS..if is_exhaustive { count } else { 0 };
    for slot in (0..count.min(FIRST_SLOTS)).chain(random).chain(rest) {
        if locks.try_acquire(Span::one(journal_lock(slot)), Mode::Exclusive).await?.is_some() {
            return Ok(Some(slot));
        }
    }
    Ok(None)
}

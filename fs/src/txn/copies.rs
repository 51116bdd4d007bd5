//! Pays for the blocks that an operation makes the servers copy for a snapshot, before it changes anything.
//!
//! A payment outlasts its attempt, whereas other charges are repeated. So an attempt pays first, or it
//! could spend each small grant before it reaches the payment.
//!
//! Bitmaps are few, and are not paid for. Write-back must not fail, so the write pays for it.

use blockstore::{BLOCK, Offset};

use super::{Access, Need, Stop, Tx};
use crate::{
    bug::Bug,
    cache::state::{allocation::map_entries, file_pages::disk_ranges},
    layout::geometry::InodeNo,
};

impl Tx<'_> {
    /// Stops the attempt unless the block at `at` may be changed.
    pub(crate) fn pay_for_copy(&mut self, at: Offset) -> Result<(), Stop> {
        let credit = &mut self.state.credit;
        if !credit.has_snapshots()
            || matches!(self.access, Access::Plan | Access::Finish)
            || credit.copies.is_known(at)
            || Bug::CopiesAreFree.is_enabled()
        {
            return Ok(());
        }
        if !credit.try_charge(BLOCK) {
            return Err(Need::CopyCredit(at).into());
        }
        credit.copies.add_paid(at, self.state.journal.last_change());
        Ok(())
    }

    /// Pays for changing the cached inode `ino` and its allocation map.
    pub(crate) fn pay_for_inode(&mut self, ino: InodeNo) -> Result<(), Stop> {
        if self.state.credit.has_snapshots() && map_entries(&self.state.cache[ino].inode).is_some()
        {
            self.pay_for_copy(ino.allocation_map())?;
        }
        self.pay_for_copy(ino.address())
    }

    /// Pays for discarding the bytes `from..to` of `ino`.
    pub(crate) fn pay_for_discard(&mut self, ino: InodeNo, from: u64, to: u64) -> Result<(), Stop> {
        if !self.state.credit.has_snapshots() {
            return Ok(());
        }
        let ranges = disk_ranges(self.inode(ino)?, from, to);
        self.pay_for_discards(ranges.into_iter())
    }

    /// The servers copy the rest of each block that one of the discarded `ranges` covers only in part.
    pub(crate) fn pay_for_discards(
        &mut self,
        ranges: impl Iterator<Item = (Offset, u64)>,
    ) -> Result<(), Stop> {
        let ends = ranges.flat_map(|(at, length)| [at.0, at.0 + length]);
        ends.filter(|end| !end.is_multiple_of(BLOCK))
            .try_for_each(|end| self.pay_for_copy(Offset(end)))
    }
}

//! The extents that are reserved while a batch of write-back is planned.

use crate::{
    journal::JournalWriter,
    layout::{geometry::Extent, version::Version},
    txn::{Stop, Tx},
};

/// A reserved extent that holds no data yet.
#[derive(Clone, Copy)]
pub(super) struct Reservation {
    pub extent: Extent,
    /// The extent's bitmap is not durable in the journal yet, as it must be before the extent is
    /// written.
    pub has_new_bitmap: bool,
}

/// The reservations that one attempt works with.
pub(super) struct ExtentPool<'a> {
    journal: &'a JournalWriter,
    /// Reserved by earlier attempts, and not given to a file in this one.
    pub(super) unused: Vec<Reservation>,
    /// Reserved by this attempt.
    pub(super) added: Vec<Reservation>,
}

impl<'a> ExtentPool<'a> {
    pub(super) const fn new(journal: &'a JournalWriter, unused: Vec<Reservation>) -> Self {
        Self { journal, unused, added: Vec::new() }
    }
}

impl Tx<'_> {
    /// Takes an extent of `class` from `pool`, or else reserves one.
    pub(super) fn reserve_from_pool(
        &mut self,
        pool: &mut ExtentPool<'_>,
        class: u8,
    ) -> Result<Reservation, Stop> {
        if let Some(at) = pool.unused.iter().position(|kept| kept.extent.class() == class) {
            return Ok(pool.unused.remove(at));
        }
        let extent = self.reserve_extent(class)?;
        let version = self.bitmap(extent.map(), extent.segment().space_lock())?.version();
        let has_new_bitmap =
            version == Version::ZERO || pool.journal.is_being_committed(self.state, extent.map());
        let reservation = Reservation { extent, has_new_bitmap };
        pool.added.push(reservation);
        Ok(reservation)
    }
}

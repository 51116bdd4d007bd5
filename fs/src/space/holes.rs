//! Updates the allocation maps of sparse files within transactions. `cache::state::allocation`
//! describes the representation.

use blockstore::Offset;

use crate::{
    cache::state::{
        allocation::{Edit, map_entries},
        entry::CachedInode,
    },
    journal::state::MAX_UNCOMMITTED_BYTES,
    layout::geometry::InodeNo,
    txn::{Need, Stop, Tx},
};

/// Map pages may fill the next journal record up to this size. The margin above
/// [`MAX_UNCOMMITTED_BYTES`] lets small maps in without a wait, and leaves room for the changes
/// that cannot wait.
const MAX_RECORD_WITH_MAPS: u64 = MAX_UNCOMMITTED_BYTES + (256 << 10);

impl Tx<'_> {
    /// Stops the attempt until the allocation map of `ino`, if there is one, is in memory.
    pub(crate) fn need_allocation_map(&self, ino: InodeNo) -> Result<(), Stop> {
        let is_missing = self.state.cache.inode(ino).is_some_and(CachedInode::lacks_allocation_map);
        if is_missing { Err(Need::Data(ino, 0, 0).into()) } else { Ok(()) }
    }

    /// Stops the attempt until the next journal record has space for the map pages of `edit`.
    pub(crate) fn need_journal_space(&self, ino: InodeNo, edit: &Edit<'_>) -> Result<(), Stop> {
        if self.has_journal_space(ino, edit) { Ok(()) } else { Err(Need::Commit.into()) }
    }

    fn has_journal_space(&self, ino: InodeNo, edit: &Edit<'_>) -> bool {
        let bytes = self.state.cache.inode(ino).map_or(0, |cached| cached.map_journal_bytes(edit));
        bytes == 0 || self.state.journal.uncommitted_bytes() + bytes <= MAX_RECORD_WITH_MAPS
    }

    /// Records `edit` in the inode and the map of a file whose size on disk becomes `size`.
    ///
    /// The change takes effect at once, so call this when the attempt can no longer stop, and
    /// before the cached inode gets the new size. Without [`Self::need_allocation_map`] and
    /// [`Self::need_journal_space`] the file's holes may become unknown, which loses no data.
    pub(crate) fn edit_allocation(
        &mut self,
        ino: InodeNo,
        edit: &Edit<'_>,
        size: u64,
    ) -> Result<(), Stop> {
        self.inode_mut(ino)?;
        let may_use_map = self.has_journal_space(ino, edit);
        let cached = self.state.cache.inode(ino).ok_or(Need::Inode(ino))?;
        let only_grows = matches!(edit, Edit::Write { ranges: [], .. });
        if only_grows && map_entries(&cached.inode).is_some() {
            return Ok(());
        }
        for (offset, bytes) in self.state.cache.edit_allocation(ino, edit, size, may_use_map) {
            let at = Offset(ino.allocation_map().0 + offset);
            self.state.journal.put_inline(at, ino.lock(), bytes);
        }
        // A changed inode needs no more space in the record, so `inode_mut` cannot stop now.
        self.state.inode_changed(ino);
        let edited = &self.state.cache[ino].inode;
        let blocks = edited.blocks;
        let word = edited.allocation();
        let inode = self.inode_mut(ino)?;
        inode.blocks = blocks;
        inode.set_allocation(word);
        Ok(())
    }
}

//! Builds journal records from the uncommitted changes.

use std::collections::BTreeMap;

use blockstore::Offset;
use bytes::Bytes;
use lockservice::{Grant, Name};

use crate::{
    bug::Bug,
    cache::state::Cache,
    journal::state::{JournalState, blocks::JournaledBlock},
    layout::{
        geometry::InodeNo,
        record::{Change, Lsn, Record},
        version::Version,
    },
};

/// The lock grants under which the changes of a record were made.
pub(crate) struct Grants {
    pub by_lock: BTreeMap<Name, Grant>,
    /// The mount's newest grant, which goes into the block versions.
    pub newest: Grant,
}

impl Grants {
    pub(super) fn of(&self, lock: Name) -> Option<Grant> {
        self.by_lock.get(&lock).copied()
    }
}

impl JournalState {
    /// The locks that protect the uncommitted changes, possibly with duplicates.
    pub(crate) fn changed_locks(&self, cache: &Cache) -> impl Iterator<Item = Name> {
        let inodes = self.changed_inodes.iter().filter(|ino| cache.has_inode(**ino));
        let pages = self.changed_pages.iter().filter_map(|at| cache.page(*at));
        let blocks = inodes.map(|ino| ino.lock()).chain(pages.map(|page| page.lock));
        blocks.chain(self.inline.locks()).chain(self.ledger.changed_lock())
    }

    /// As [`Self::changed_locks`], and those of the record in flight.
    pub(crate) fn uncommitted_locks(&self, cache: &Cache) -> impl Iterator<Item = Name> {
        self.changed_locks(cache).chain(self.committing.iter().copied())
    }

    /// Turns all uncommitted changes into the record that will start at `lsn`.
    pub(crate) fn take_record(&mut self, cache: &mut Cache, lsn: Lsn, grants: &Grants) -> Record {
        assert!(self.renamed.is_empty(), "a record would expose a renamed file without its data");
        if !Bug::LossOmitsRecordInFlight.is_enabled() {
            self.committing.extend(grants.by_lock.keys());
        }
        let inodes = std::mem::take(&mut self.changed_inodes);
        let pages = std::mem::take(&mut self.changed_pages);
        self.overestimated_pages.clear();
        let limit =
            std::mem::take(&mut self.uncommitted_bytes) as usize + Record::default().length();
        let mut changes = self.take_changes(cache, inodes, pages, lsn, grants);
        changes.extend(self.take_ledger_changes(lsn, grants));
        let inline = self.inline.take_entries(lsn, |lock| grants.of(lock));
        let record = Record { changes, inline };
        assert!(record.length() <= limit.next_multiple_of(8), "a record exceeds its estimate");
        record
    }

    /// The bitmaps among `addresses` that are still blank and await their first record.
    pub(crate) fn new_bitmaps(cache: &Cache, addresses: &[Offset]) -> Vec<Offset> {
        let is_new = |at: &Offset| {
            cache.page(*at).is_some_and(|page| page.changed && page.content.is_blank())
        };
        addresses.iter().copied().filter(is_new).collect()
    }

    /// As [`Self::take_record`], but takes only the changed `bitmaps`. Inline pages stay pending,
    /// because an allocation map must be in the same record as its inode.
    pub(crate) fn take_bitmap_record(
        &mut self,
        cache: &mut Cache,
        bitmaps: Vec<Offset>,
        lsn: Lsn,
        grants: &Grants,
    ) -> Record {
        self.changed_pages.retain(|at| !bitmaps.contains(at));
        let pages = bitmaps.iter().filter_map(|at| cache.page(*at));
        self.uncommitted_bytes -= pages.map(|page| page.record_bytes).sum::<u64>();
        let changes = self.take_changes(cache, Vec::new(), bitmaps, lsn, grants);
        Record { changes, inline: Vec::new() }
    }

    /// Gives each block a new version, and keeps its image for the next checkpoint.
    fn take_changes(
        &mut self,
        cache: &mut Cache,
        inodes: Vec<InodeNo>,
        pages: Vec<Offset>,
        lsn: Lsn,
        grants: &Grants,
    ) -> Vec<Change> {
        let mut changes = Vec::new();
        for ino in inodes {
            let Some(cached) = cache.inode_mut(ino) else { continue };
            if !std::mem::take(&mut cached.changed) {
                continue;
            }
            let at = ino.address();
            let lock = ino.lock();
            let Some(grant) = grants.of(lock) else {
                tracing::error!(%ino, "inode was changed without its lock; dropping the change");
                continue;
            };
            self.ledger.inode_journaled(cached);
            cached.inode.version = self.next_version(grants);
            let image = cached.inode.encode();
            changes.push(Change::whole(at, lock, grant, &image));
            let image = Bytes::copy_from_slice(&image);
            self.journaled.put(at, JournaledBlock { lsn, lock, image });
        }
        for at in pages {
            let Some(page) = cache.page_mut(at) else { continue };
            if !std::mem::take(&mut page.changed) {
                continue;
            }
            page.record_bytes = 0;
            let lock = page.lock;
            let Some(grant) = grants.of(lock) else {
                tracing::error!(
                    at = at.0,
                    "page was changed without its lock; dropping the change"
                );
                continue;
            };
            page.content.set_version(self.next_version(grants));
            let bytes = page.content.bytes();
            changes.push(match page.base.take() {
                Some(base) => Change::between(at, lock, grant, base.bytes(), bytes),
                None => Change::whole(at, lock, grant, bytes),
            });
            let image = Bytes::copy_from_slice(bytes);
            self.journaled.put(at, JournaledBlock { lsn, lock, image });
        }
        changes
    }

    pub(super) const fn next_version(&mut self, grants: &Grants) -> Version {
        self.last_version += 1;
        Version { grant: grants.newest.0, counter: self.last_version }
    }
}

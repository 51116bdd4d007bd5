//! Puts the changed pages of the quota [`Ledger`] into the same record as their inodes.

use bytes::Bytes;
use lockservice::Span;

use crate::{
    journal::state::{JournalState, PAGE_RECORD_BYTES, blocks::JournaledBlock, record::Grants},
    layout::{
        geometry::journal_lock,
        quota::ledger_address,
        record::{Change, Lsn},
    },
    quota::state::ledger::Ledger,
};

impl JournalState {
    pub(crate) const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(crate) fn set_ledger(&mut self, ledger: Ledger) {
        self.ledger = ledger;
    }

    /// Runs `update`, and counts what it changes as uncommitted.
    pub(crate) fn update_ledger<T>(&mut self, update: impl FnOnce(&mut Ledger) -> T) -> T {
        let changes = self.ledger.changes();
        let pages = self.ledger.changed_pages();
        let result = update(&mut self.ledger);
        self.last_change += self.ledger.changes() - changes;
        self.uncommitted_bytes += (self.ledger.changed_pages() - pages) * PAGE_RECORD_BYTES;
        result
    }

    /// Whether a change of the ledger may not be durable yet.
    pub(crate) fn ledger_needs_commit(&self) -> bool {
        let may_be_in_flight = self.ledger_needs_checkpoint() && !self.is_committed();
        self.ledger.changed_pages() > 0 || may_be_in_flight
    }

    /// Whether the journal has a ledger page that other mounts cannot read yet.
    pub(crate) fn ledger_needs_checkpoint(&self) -> bool {
        let slot = self.ledger.slot().filter(|_| self.ledger.is_used());
        slot.is_some_and(|slot| self.has_blocks_in(Span::one(journal_lock(slot))))
    }

    /// The changed ledger pages, for the record that starts at `lsn` and has all changed inodes.
    pub(super) fn take_ledger_changes(&mut self, lsn: Lsn, grants: &Grants) -> Vec<Change> {
        let Some(slot) = self.ledger.slot() else { return Vec::new() };
        let lock = journal_lock(slot);
        let Some(grant) = grants.of(lock) else { return Vec::new() };
        let mut changes = Vec::new();
        for (number, mut page) in self.ledger.take_changed_pages() {
            let at = ledger_address(number, slot);
            page.set_version(self.next_version(grants));
            let image = Bytes::copy_from_slice(page.bytes());
            changes.push(match self.ledger.replace_base(number, page) {
                Some(base) => Change::between(at, lock, grant, base.bytes(), &image),
                None => Change::whole(at, lock, grant, &image),
            });
            self.journaled.put(at, JournaledBlock { lsn, lock, image });
        }
        changes
    }
}

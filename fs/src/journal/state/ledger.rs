//! The quota ledger of this mount's journal slot.
//!
//! No operation updates the ledger itself. The ledger follows the cached inodes, and its pages go
//! into the same record as those inodes, so the stored usage is exact after any crash.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::Offset;
use bytes::Bytes;
use lockservice::{Name, SessionId, Span};

use crate::{
    cache::state::entry::CachedInode,
    journal::state::{JournalState, PAGE_RECORD_BYTES, blocks::JournaledBlock, record::Grants},
    layout::{
        geometry::journal_lock,
        quota::{Charge, LedgerEntry, LedgerPage, QuotaId, Usage, ledger_address},
        record::{Change, Lsn},
        text::TextPage,
    },
};

pub(crate) type UsageByQuota = BTreeMap<QuotaId, Usage>;

/// What the mounts of one journal slot have added to each quota.
///
/// Invariant: `current - journaled` is the sum of `charge - journaled_charge` over all cached
/// inodes.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The slot and this mount's session. `None` while the mount is read-only.
    owner: Option<(u32, SessionId)>,
    /// The usage as of the last record.
    journaled: UsageByQuota,
    /// The usage that programs see, with uncommitted changes and dirty data.
    current: UsageByQuota,
    /// The usage of the deleted files that wait for reclaim.
    deleted: UsageByQuota,
    /// Another mount may be waiting for `deleted` to be freed.
    is_reclaim_awaited: bool,
    /// The pages as last loaded or journaled, which the next record holds a delta against.
    bases: BTreeMap<u32, TextPage>,
    /// The pages that the next record changes.
    changed: BTreeSet<u32>,
}

impl Ledger {
    /// Starts an empty ledger for `slot`.
    pub(crate) fn new(slot: u32, session: SessionId) -> Self {
        Self { owner: Some((slot, session)), ..Self::default() }
    }

    /// Adds a page that the slot's previous owner left. That mount's unwritten data is lost.
    pub(crate) fn load(&mut self, number: u32, stored: TextPage, page: &LedgerPage) {
        for quota in QuotaId::in_ledger_page(number) {
            let used = page.get(quota).used;
            if used != Usage::ZERO {
                self.journaled.insert(quota, used);
                self.current.insert(quota, used);
            }
        }
        self.bases.insert(number, stored);
    }

    pub(crate) fn slot(&self) -> Option<u32> {
        self.owner.map(|(slot, _)| slot)
    }

    /// This slot's part of the usage of `quota`, including changes that are not journaled yet.
    pub(crate) fn usage(&self, quota: QuotaId) -> Usage {
        self.current.get(&quota).copied().unwrap_or_default()
    }

    /// Whether the slot has changed, or is about to change, the usage of any quota.
    pub(crate) fn is_used(&self) -> bool {
        !self.current.is_empty()
    }

    /// Records that the mount has deleted a file of `quota`, which reclaim will free.
    fn open_entry(&mut self, quota: QuotaId) {
        self.current.entry(quota).or_default();
    }

    /// The lock that the next record needs for the ledger, if the ledger has changed.
    pub(super) fn changed_lock(&self) -> Option<Name> {
        self.slot().filter(|_| !self.changed.is_empty()).map(journal_lock)
    }

    /// Notes that the next record holds `cached` as it is now.
    pub(super) fn inode_journaled(&mut self, cached: &mut CachedInode) {
        let charge = Charge::of(&cached.inode, cached.inode.size);
        let old = std::mem::replace(&mut cached.journaled_charge, charge);
        replace_charge(&mut self.journaled, old, charge);
    }

    /// `current - journaled`.
    pub(super) fn unjournaled(&self) -> UsageByQuota {
        let mut difference = self.current.clone();
        for (quota, journaled) in &self.journaled {
            let total = difference.entry(*quota).or_default();
            *total = *total - *journaled;
        }
        difference
    }

    fn entry(&self, quota: QuotaId) -> LedgerEntry {
        let [used, deleted] =
            [&self.journaled, &self.deleted].map(|it| it.get(&quota).copied().unwrap_or_default());
        let unwritten = (self.usage(quota) - used).bytes.clamp(0, u64::MAX.into());
        LedgerEntry { used, unwritten_bytes: unwritten as u64, deleted }
    }

    fn encode(&self, number: u32, session: SessionId) -> TextPage {
        let mut page = LedgerPage::new(session);
        for quota in QuotaId::in_ledger_page(number).filter(|it| self.current.contains_key(it)) {
            page.put(quota, self.entry(quota));
        }
        page.encode()
    }
}

pub(super) fn replace_charge(usage: &mut UsageByQuota, old: Option<Charge>, new: Option<Charge>) {
    if let Some(old) = old {
        let total = usage.entry(old.quota).or_default();
        *total = *total - old.usage();
    }
    if let Some(new) = new {
        let total = usage.entry(new.quota).or_default();
        *total = *total + new.usage();
    }
}

impl JournalState {
    pub(crate) const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(crate) fn set_ledger(&mut self, ledger: Ledger) {
        self.ledger = ledger;
    }

    /// Brings the ledger up to date with the size and the quota of `cached`.
    pub(crate) fn update_charge(&mut self, cached: &mut CachedInode) {
        let charge = Charge::of(&cached.inode, cached.size.max(cached.inode.size));
        let is_journaled = Charge::of(&cached.inode, cached.inode.size) == cached.journaled_charge;
        if charge != cached.charge || !is_journaled {
            self.set_charge(cached, charge);
        } else if let Some(charge) = charge.filter(|_| cached.inode.links == 0) {
            self.ledger.open_entry(charge.quota);
        }
    }

    /// Takes back the charge for dirty data that leaves the cache with `cached`.
    pub(crate) fn drop_unwritten_charge(&mut self, cached: &mut CachedInode) {
        if cached.charge != cached.journaled_charge {
            self.set_charge(cached, cached.journaled_charge);
        }
    }

    fn set_charge(&mut self, cached: &mut CachedInode, charge: Option<Charge>) {
        let old = std::mem::replace(&mut cached.charge, charge);
        replace_charge(&mut self.ledger.current, old, charge);
        for charge in [old, charge, cached.journaled_charge].into_iter().flatten() {
            self.entry_changed(charge.quota);
        }
    }

    /// Replaces the usage of the deleted files that wait for reclaim.
    pub(crate) fn set_deleted_usage(&mut self, deleted: UsageByQuota) {
        if deleted != self.ledger.deleted {
            let old = std::mem::replace(&mut self.ledger.deleted, deleted.clone());
            for quota in old.into_keys().chain(deleted.into_keys()) {
                self.ledger.open_entry(quota);
                self.entry_changed(quota);
            }
        }
    }

    /// Notes that another mount is about to see the deleted files in the ledger.
    pub(crate) fn expect_wait_for_reclaim(&mut self) {
        self.ledger.is_reclaim_awaited = !self.ledger.deleted.is_empty();
    }

    /// Whether another mount may wait for reclaim. Reading the flag clears it.
    pub(crate) fn take_reclaim_awaited(&mut self) -> bool {
        std::mem::take(&mut self.ledger.is_reclaim_awaited)
    }

    fn entry_changed(&mut self, quota: QuotaId) {
        self.last_change += 1;
        if self.ledger.changed.insert(quota.ledger_page()) {
            self.uncommitted_bytes += PAGE_RECORD_BYTES;
        }
    }

    /// Whether a change of the ledger may not be durable yet.
    pub(crate) fn ledger_needs_commit(&self) -> bool {
        let may_be_in_flight = self.ledger_needs_checkpoint() && !self.is_committed();
        !self.ledger.changed.is_empty() || may_be_in_flight
    }

    /// Whether the journal has a ledger page that other mounts cannot read yet.
    pub(crate) fn ledger_needs_checkpoint(&self) -> bool {
        let slot = self.ledger.slot().filter(|_| self.ledger.is_used());
        slot.is_some_and(|slot| self.has_blocks_in(Span::one(journal_lock(slot))))
    }

    /// The changed ledger pages, for the record that starts at `lsn` and has all changed inodes.
    pub(super) fn take_ledger_changes(&mut self, lsn: Lsn, grants: &Grants) -> Vec<Change> {
        let Some((slot, session)) = self.ledger.owner else { return Vec::new() };
        let lock = journal_lock(slot);
        let Some(grant) = grants.of(lock) else { return Vec::new() };
        let mut changes = Vec::new();
        for number in std::mem::take(&mut self.ledger.changed) {
            let at: Offset = ledger_address(number, slot);
            let mut page = self.ledger.encode(number, session);
            page.set_version(self.next_version(grants));
            changes.push(match self.ledger.bases.get(&number) {
                Some(base) => Change::between(at, lock, grant, base.bytes(), page.bytes()),
                None => Change::whole(at, lock, grant, page.bytes()),
            });
            let image = Bytes::copy_from_slice(page.bytes());
            self.journaled.put(at, JournaledBlock { lsn, lock, image });
            self.ledger.bases.insert(number, page);
        }
        changes
    }
}

//! The quota ledger of this mount's journal slot.
//!
//! No operation updates the ledger itself. The ledger follows the cached inodes, and its pages go
//! into the same record as those inodes, so the stored usage is exact after any crash.

use std::collections::{BTreeMap, BTreeSet};

use lockservice::{Name, SessionId};

use crate::{
    cache::state::entry::CachedInode,
    layout::{
        geometry::journal_lock,
        quota::{Charge, LedgerEntry, LedgerPage, QuotaId, Usage},
        text::TextPage,
    },
};

pub(super) type UsageByQuota = BTreeMap<QuotaId, Usage>;

/// The journal slot of a mount, and the session that holds the slot.
#[derive(Clone, Copy)]
struct SlotOwner {
    slot: u32,
    session: SessionId,
}

/// What the mounts of one journal slot have added to each quota.
///
/// Invariant: `current - journaled` is the sum of `charge - journaled_charge` over all cached
/// inodes.
#[derive(Default)]
pub(crate) struct Ledger {
    /// `None` while the mount is read-only.
    owner: Option<SlotOwner>,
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
    /// The number of changes to entries so far.
    changes: u64,
}

impl Ledger {
    /// Starts an empty ledger for `slot`.
    pub(crate) fn new(slot: u32, session: SessionId) -> Self {
        Self { owner: Some(SlotOwner { slot, session }), ..Self::default() }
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
        self.owner.map(|owner| owner.slot)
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
    pub(crate) fn changed_lock(&self) -> Option<Name> {
        self.slot().filter(|_| !self.changed.is_empty()).map(journal_lock)
    }

    /// Notes that the next record holds `cached` as it is now.
    pub(crate) fn inode_journaled(&mut self, cached: &mut CachedInode) {
        let charge = Charge::of(&cached.inode, cached.inode.size);
        let old = std::mem::replace(&mut cached.journaled_charge, charge);
        replace_charge(&mut self.journaled, old, charge);
    }

    /// Asserts the invariant. `inodes` are all cached inodes.
    pub(crate) fn audit<'a>(&self, inodes: impl Iterator<Item = &'a CachedInode>) {
        let mut difference = self.current.clone();
        for (quota, journaled) in &self.journaled {
            let total = difference.entry(*quota).or_default();
            *total = *total - *journaled;
        }
        for cached in inodes {
            replace_charge(&mut difference, cached.charge, cached.journaled_charge);
        }
        assert!(
            difference.values().all(|usage| *usage == Usage::ZERO),
            "the quota ledger differs from the cached inodes by {difference:?}"
        );
    }

    /// Brings the ledger up to date with the size and the quota of `cached`.
    pub(crate) fn update_charge(&mut self, cached: &mut CachedInode) {
        let charge = Charge::of(&cached.inode, cached.size.max(cached.inode.size));
        let is_journaled = Charge::of(&cached.inode, cached.inode.size) == cached.journaled_charge;
        if charge != cached.charge || !is_journaled {
            self.set_charge(cached, charge);
        } else if let Some(charge) = charge.filter(|_| cached.inode.links == 0) {
            self.open_entry(charge.quota);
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
        replace_charge(&mut self.current, old, charge);
        for charge in [old, charge, cached.journaled_charge].into_iter().flatten() {
            self.entry_changed(charge.quota);
        }
    }

    /// Replaces the usage of the deleted files that wait for reclaim.
    pub(super) fn set_deleted_usage(&mut self, deleted: UsageByQuota) {
        if deleted != self.deleted {
            let old = std::mem::replace(&mut self.deleted, deleted.clone());
            for quota in old.into_keys().chain(deleted.into_keys()) {
                self.open_entry(quota);
                self.entry_changed(quota);
            }
        }
    }

    /// Notes that another mount is about to see the deleted files in the ledger.
    pub(crate) fn expect_wait_for_reclaim(&mut self) {
        self.is_reclaim_awaited = !self.deleted.is_empty();
    }

    /// Whether another mount may wait for reclaim. Reading the flag clears it.
    pub(crate) fn take_reclaim_awaited(&mut self) -> bool {
        std::mem::take(&mut self.is_reclaim_awaited)
    }

    fn entry_changed(&mut self, quota: QuotaId) {
        self.changes += 1;
        self.changed.insert(quota.ledger_page());
    }

    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    /// The number of pages that the next record changes.
    pub(crate) fn changed_pages(&self) -> u64 {
        self.changed.len() as u64
    }

    /// The changed pages with their numbers, for a record that has all changed inodes.
    pub(crate) fn take_changed_pages(&mut self) -> Vec<(u32, TextPage)> {
        let Some(SlotOwner { session, .. }) = self.owner else { return Vec::new() };
        let numbers = std::mem::take(&mut self.changed).into_iter();
        numbers.map(|number| (number, self.encode(number, session))).collect()
    }

    /// Records that `page` is journaled. Returns its previous contents, if they are known.
    pub(crate) fn replace_base(&mut self, number: u32, page: TextPage) -> Option<TextPage> {
        self.bases.insert(number, page)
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

fn replace_charge(usage: &mut UsageByQuota, old: Option<Charge>, new: Option<Charge>) {
    if let Some(old) = old {
        let total = usage.entry(old.quota).or_default();
        *total = *total - old.usage();
    }
    if let Some(new) = new {
        let total = usage.entry(new.quota).or_default();
        *total = *total + new.usage();
    }
}

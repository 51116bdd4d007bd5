//! A mount's part of the usage of each quota: its `ledger`, and the deleted files that wait for
//! reclaim.

pub(crate) mod ledger;

use self::ledger::UsageByQuota;
use crate::{
    handover::state::Phase,
    layout::quota::{LedgerEntry, QuotaId, UsageBySlot},
    state::State,
};

/// The most deleted files that are examined. Further ones count as in use.
const MAX_DELETED_FILES: usize = 4096;

impl State {
    /// Records in the ledger which usage ends with the next reclaim.
    pub(crate) fn update_deleted_usage(&mut self) {
        let deleted = self.deleted_usage();
        self.journal.update_ledger(|ledger| ledger.set_deleted_usage(deleted));
    }

    /// Replaces the published entry of this mount's slot in `usage` by the current one.
    pub(crate) fn add_own_usage(&self, quota: QuotaId, usage: &mut UsageBySlot) {
        let ledger = self.journal.ledger();
        let Some(slot) = ledger.slot() else { return };
        let deleted = self.deleted_usage().remove(&quota).unwrap_or_default();
        usage.insert(slot, LedgerEntry { used: ledger.usage(quota), unwritten_bytes: 0, deleted });
    }

    fn deleted_usage(&self) -> UsageByQuota {
        let mut usage = UsageByQuota::new();
        let is_leaving = self.status.is_closing() || self.handover != Phase::Serving;
        if !self.journal.ledger().is_used() || is_leaving {
            return usage;
        }
        let queued = self.reclaim.batch(MAX_DELETED_FILES).into_iter();
        let orphans = queued.filter(|ino| self.reclaim.is_orphan(*ino));
        let orphans = orphans.chain(self.open_files.only_kept());
        for charge in orphans.filter_map(|ino| self.cache.inode(ino)?.charge) {
            let total = usage.entry(charge.quota).or_default();
            *total = *total + charge.usage();
        }
        usage
    }
}

//! The quota checks of operations. For an inode without a quota, each check reads one field of the
//! inode and takes no further lock.

use lockservice::Mode;

use super::grants;
use crate::{
    cache::state::entry::Content,
    error::Error,
    layout::{
        geometry::InodeNo,
        inode::FileType,
        quota::{INDEX_LOCK, QuotaId, QuotaRecord, Usage, UsageBySlot, index_address},
        text::TextPage,
    },
    txn::{Need, Stop, Tx},
};

impl Tx<'_> {
    /// The quota that `ino` is charged to. An inode keeps the number of a removed quota, and then
    /// has none.
    pub(super) fn quota_of(
        &mut self,
        ino: InodeNo,
    ) -> Result<Option<(QuotaId, QuotaRecord)>, Stop> {
        let Some(quota) = QuotaId::new(self.inode(ino)?.quota) else { return Ok(None) };
        Ok(self.quota_record(quota)?.map(|record| (quota, record)))
    }

    pub(super) fn quota_record(&mut self, quota: QuotaId) -> Result<Option<QuotaRecord>, Stop> {
        Ok(QuotaRecord::decode(self.text(quota.address(), quota.lock())?)?)
    }

    pub(super) fn put_quota(&mut self, quota: QuotaId, record: &QuotaRecord) -> Result<(), Stop> {
        *self.text_mut(quota.address(), quota.lock())? = record.encode();
        Ok(())
    }

    /// Deletes the record without reading it.
    pub(super) fn delete_quota(&mut self, quota: QuotaId) -> Result<(), Stop> {
        self.bitmap_mut(index_address(), INDEX_LOCK)?.put(quota.get(), false);
        self.hold(quota.lock(), Mode::Exclusive)?;
        self.overwrite(quota.address(), quota.lock(), Content::Text(TextPage::of(&[])));
        Ok(())
    }

    /// Checks that `parent` may get a new inode. Returns the value for the inode's `quota` field.
    pub(crate) fn admit_inode(&mut self, parent: InodeNo) -> Result<u32, Stop> {
        let Some((quota, record)) = self.quota_of(parent)? else { return Ok(0) };
        self.admit(quota, record, Usage::ONE_INODE)?;
        Ok(quota.get())
    }

    /// Checks that the cached file `ino` may get the size `size`. A file that shrinks takes the
    /// quota's lock too, so that a mount that runs out learns of the freed bytes.
    pub(crate) fn admit_size(&mut self, ino: InodeNo, size: u64) -> Result<(), Stop> {
        let cached = &self.state.cache[ino];
        if !cached.inode.has_quota_number() || size == cached.size {
            return Ok(());
        }
        let growth = Usage::of_bytes(size.saturating_sub(cached.size));
        match self.quota_of(ino)? {
            Some((quota, record)) => self.admit(quota, record, growth),
            None => Ok(()),
        }
    }

    fn admit(
        &mut self,
        quota: QuotaId,
        mut record: QuotaRecord,
        wanted: Usage,
    ) -> Result<(), Stop> {
        let ledger = self.state.journal.ledger();
        let slot = ledger.slot().ok_or(Error::ReadOnly)?;
        if !record.is_complete || grants::covers(&record, slot, ledger.usage(quota), wanted) {
            return Ok(());
        }
        let usage = self.usage_by_slot(quota)?;
        let Some(grants) = grants::divide(&record, &usage, slot, wanted) else {
            // A write must not fail right after an `rm` that made room for it.
            let may_wait = self.recalled.as_ref().is_some_and(|recalled| recalled.may_wait);
            if may_wait && grants::has_room(&record, usage.total_without_deleted(), wanted) {
                return Err(Need::QuotaReclaim.into());
            }
            return Err(Error::QuotaExceeded.into());
        };
        record.grants = grants;
        self.put_quota(quota, &record)
    }

    /// The usage in each ledger, after all other mounts have stopped adding to `quota`.
    pub(super) fn usage_by_slot(&mut self, quota: QuotaId) -> Result<UsageBySlot, Stop> {
        let gates = &self.state.gates;
        let recalled = self.recalled.as_ref().filter(|recalled| {
            recalled.quota == quota && gates.untouched_since(&recalled.gates, quota.lock())
        });
        let mut usage = recalled.ok_or(Need::QuotaUsage(quota))?.by_slot.clone();
        self.hold(quota.lock(), Mode::Exclusive)?;
        self.state.add_own_usage(quota, &mut usage);
        Ok(usage)
    }

    /// Handles the removal of the last name of `ino`. A quota ends with its directory. For other
    /// inodes this takes the quota's lock, as [`Tx::admit_size`] does for a file that shrinks.
    pub(crate) fn unlink_from_quota(&mut self, ino: InodeNo) -> Result<(), Stop> {
        match self.quota_of(ino)? {
            Some((quota, record)) if record.root == ino => self.delete_quota(quota),
            _ => Ok(()),
        }
    }

    /// Checks that `ino` may move from the directory `from` to the directory `to`.
    pub(crate) fn check_quota_rename(
        &mut self,
        ino: InodeNo,
        from: InodeNo,
        to: InodeNo,
    ) -> Result<(), Stop> {
        let source = self.quota_of(from)?;
        let target = self.quota_of(to)?;
        match (source, target) {
            (None, None) => Ok(()),
            (Some((source, record)), Some((target, _))) if source == target => {
                if record.is_complete {
                    return Ok(());
                }
                // The new name may be in a part of the tree that the scan has passed.
                if self.inode(ino)?.file_type() == Some(FileType::Directory) {
                    return Err(Error::CrossesQuota.into());
                }
                self.adopt(ino, target).map(drop)
            }
            _ => Err(Error::CrossesQuota.into()),
        }
    }

    /// Checks that the file `ino` may get a name in the directory `to`.
    pub(crate) fn check_quota_link(&mut self, ino: InodeNo, to: InodeNo) -> Result<(), Stop> {
        match (self.quota_of(ino)?, self.quota_of(to)?) {
            (None, None) => Ok(()),
            (Some((source, _)), Some((target, _))) if source == target => Ok(()),
            (None, Some((target, record))) if !record.is_complete => {
                self.adopt(ino, target).map(drop)
            }
            _ => Err(Error::CrossesQuota.into()),
        }
    }

    /// Charges the file `ino`, if it has no quota, to that of the directory `to`. The usage may reach
    /// twice the limit, because the caller is about to delete a counted copy of the file.
    pub(crate) fn charge_on_credit(&mut self, ino: InodeNo, to: InodeNo) -> Result<(), Stop> {
        let (None, Some((quota, mut record))) = (self.quota_of(ino)?, self.quota_of(to)?) else {
            return Ok(());
        };
        if record.is_complete && record.limits.bytes.is_some() {
            let size = Usage::of_bytes(self.live(ino)?.size);
            record.limits.bytes = record.limits.bytes.map(|limit| limit.saturating_mul(2));
            if !grants::has_room(&record, self.usage_by_slot(quota)?.total_without_deleted(), size)
            {
                return Err(Error::QuotaExceeded.into());
            }
        }
        self.adopt(ino, quota).map(drop)
    }

    /// Charges `ino` to `quota` unless it has a quota. Returns the quota that it has afterwards.
    pub(super) fn adopt(&mut self, ino: InodeNo, quota: QuotaId) -> Result<QuotaId, Stop> {
        self.hold(ino.lock(), Mode::Exclusive)?;
        if let Some((existing, _)) = self.quota_of(ino)? {
            return Ok(existing);
        }
        self.inode_mut(ino)?.quota = quota.get();
        Ok(quota)
    }
}

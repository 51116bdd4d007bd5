//! Reports the limits and the usage of quotas, to tools and to `statfs`.

use std::time::Duration;

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use lockservice::{Mode, Span};

use crate::{
    error::Error,
    layout::{
        bitmap::Bitmap,
        geometry::{INODE_BYTES, InodeNo},
        inode::Inode,
        quota::{Limits, QuotaId, QuotaRecord, UsageBySlot, index_address},
        text::TextPage,
    },
    quota::Quotas,
    txn::Access,
    types::Statfs,
};

/// How long `statfs` waits for an inode that is not cached, before it reports the whole volume.
const INODE_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A quota and its usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota {
    /// The directory at the top of the tree.
    pub root: InodeNo,
    /// The limits.
    pub limits: Limits,
    /// The sum of the sizes of the regular files.
    pub used_bytes: u64,
    /// The number of inodes.
    pub used_inodes: u64,
    /// `false` until [`crate::Fs::set_quota`] has counted the whole tree. No limit applies before
    /// that.
    pub is_complete: bool,
}

impl Quota {
    pub(super) fn new(record: &QuotaRecord, usage: &UsageBySlot) -> Self {
        let total = usage.total_without_deleted();
        Self {
            root: record.root,
            limits: record.limits,
            used_bytes: total.bytes.clamp(0, u64::MAX.into()) as u64,
            used_inodes: total.inodes.try_into().unwrap_or(0),
            is_complete: record.is_complete,
        }
    }
}

impl Quotas {
    /// Implements [`crate::Fs::quota`].
    pub(crate) async fn get(&self, ino: InodeNo) -> Result<Option<Quota>, Error> {
        match QuotaId::new(self.driver.run(|tx| Ok(tx.live(ino)?.quota)).await?) {
            Some(quota) => self.exact_quota(quota).await,
            None => Ok(None),
        }
    }

    /// Implements [`crate::Fs::quotas`].
    pub(crate) async fn list(&self) -> Result<Vec<Quota>, Error> {
        let mut quotas = Vec::new();
        for quota in self.read_index().await? {
            quotas.extend(self.exact_quota(quota).await?);
        }
        Ok(quotas)
    }

    /// Implements [`crate::Fs::quota_root`].
    pub(crate) async fn root_of(&self, ino: InodeNo) -> Result<Option<InodeNo>, Error> {
        let quota = self.driver.run_reading(Access::Operation, |tx| {
            tx.live(ino)?;
            Ok(tx.quota_of(ino)?.map(|(_, record)| record.root))
        });
        quota.await
    }

    /// Implements [`crate::Fs::quota_roots`].
    pub(crate) async fn roots(&self) -> Result<Vec<InodeNo>, Error> {
        let mut roots = Vec::new();
        for quota in self.read_index().await? {
            let record = self.driver.run(|tx| tx.quota_record(quota)).await?;
            roots.extend(record.map(|record| record.root));
        }
        Ok(roots)
    }

    /// The quotas in the index on the disk.
    async fn read_index(&self) -> Result<Vec<QuotaId>, Error> {
        let index = self.read_unlocked(index_address(), PAGE);
        let index =
            self.ctx.with_deadline(self.ctx.new_deadline(), "the virtual disk", index).await?;
        let index = Bitmap::decode(&index)?;
        Ok(index.ones().filter_map(QuotaId::new).collect())
    }

    /// Replaces the volume's size in `stat` by the limits of the quota of `ino`, if it has one.
    pub(crate) async fn limit_statfs(
        &self,
        ino: InodeNo,
        mut stat: Statfs,
    ) -> Result<Statfs, Error> {
        let Some(id) = self.quota_number(ino).await else { return Ok(stat) };
        let read = self.published_quota(id);
        let quota =
            self.ctx.with_deadline(self.ctx.new_deadline(), "the virtual disk", read).await?;
        let Some(quota) = quota.filter(|quota| quota.is_complete) else { return Ok(stat) };
        self.ctx.state.lock().quota_roots.insert(id, quota.root);
        if let Some(limit) = quota.limits.bytes {
            // `df` hides a file system without blocks.
            stat.blocks = (limit / PAGE).max(1);
            stat.free = stat.free.min(limit.saturating_sub(quota.used_bytes) / PAGE);
        }
        if let Some(limit) = quota.limits.inodes {
            stat.inodes = limit;
            stat.free_inodes = stat.free_inodes.min(limit.saturating_sub(quota.used_inodes));
        } else {
            stat.inodes = stat.free_inodes.saturating_add(quota.used_inodes);
        }
        Ok(stat)
    }

    /// The quota in the inode `ino`, read without its lock.
    async fn quota_number(&self, ino: InodeNo) -> Option<QuotaId> {
        let cached = self.ctx.state.lock().cache.inode(ino).map(|cached| cached.inode.quota);
        if cached.is_some() || !ino.is_valid() {
            return QuotaId::new(cached?);
        }
        let read = self.read_unlocked(ino.address(), INODE_BYTES);
        let block =
            self.ctx.world.until(self.ctx.world.clock.now() + INODE_READ_TIMEOUT, read).await;
        QuotaId::new(Inode::decode(&block.ok()?.ok()?).ok()??.quota)
    }

    async fn exact_quota(&self, quota: QuotaId) -> Result<Option<Quota>, Error> {
        let read = async {
            if self.ctx.locks.session().is_read_only() {
                return self.published_quota(quota).await;
            }
            let _pin = self.ctx.acquire(Span::one(quota.lock()), Mode::Exclusive).await?;
            self.published_quota(quota).await
        };
        self.ctx.with_deadline(self.ctx.new_deadline(), "the usage of other mounts", read).await
    }

    /// The quota with this mount's current usage and the published usage of the others. Deleted
    /// files that no longer are open count as freed.
    async fn published_quota(&self, quota: QuotaId) -> Result<Option<Quota>, Error> {
        let page = TextPage::decode(&self.read_unlocked(quota.address(), PAGE).await?)?;
        let Some(record) = QuotaRecord::decode(&page)? else { return Ok(None) };
        let mut by_slot = self.read_usage(quota).await?;
        self.ctx.state.lock().add_own_usage(quota, &mut by_slot);
        Ok(Some(Quota::new(&record, &by_slot)))
    }

    /// The newest version of a metadata block that this mount can see without a lock.
    async fn read_unlocked(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        let in_memory = {
            let state = self.ctx.state.lock();
            let cached = state.cache.page(at).map(|it| Bytes::copy_from_slice(it.content.bytes()));
            cached.or_else(|| state.journal.image(at).cloned())
        };
        match in_memory {
            Some(bytes) => Ok(bytes),
            None => Ok(self.ctx.disk.read(at, length).await?),
        }
    }
}

//! Sets and removes quotas. A new quota is incomplete until a scan has charged the existing tree to
//! it.

use lockservice::Mode;

use crate::{
    error::{Error, Refusal},
    layout::{
        features::Features,
        geometry::InodeNo,
        inode::FileType,
        quota::{ID_LIMIT, INDEX_LOCK, Limits, QuotaId, QuotaRecord, Usage, index_address},
    },
    quota::{Quotas, SetError},
    txn::{Stop, Tx},
};

/// Bounds a walk towards the root, because a damaged tree may have a cycle.
const MAX_DEPTH: usize = 1 << 16;

impl Quotas {
    /// Sets the limits of `dir`, and charges its tree if the quota is incomplete. The change is not
    /// durable yet.
    pub(crate) async fn set(
        &self,
        dir: InodeNo,
        limits: Limits,
        mut progress: impl FnMut(u64) + Send,
    ) -> Result<(), SetError> {
        let (quota, is_complete) = match self.driver.run(|tx| tx.change_limits(dir, limits)).await?
        {
            Some(existing) => existing,
            None => {
                self.check_not_nested(dir).await?;
                self.features.enable(Features::QUOTAS).await?;
                (self.create_quota(dir, limits).await?, false)
            }
        };
        if !is_complete {
            self.scan_tree(quota, dir, &mut progress).await?;
            self.driver
                .run(|tx| {
                    tx.hold(quota.lock(), Mode::Exclusive)?;
                    let record = tx.scanned_quota(quota, dir)?;
                    tx.put_quota(quota, &QuotaRecord { is_complete: true, ..record })
                })
                .await?;
        }
        Ok(())
    }

    /// Removes the quota of `dir`. Returns whether it had one. The change is not durable yet.
    pub(crate) async fn remove(&self, dir: InodeNo) -> Result<bool, Error> {
        let remove = |tx: &mut Tx<'_>| {
            tx.live(dir)?;
            match tx.quota_of(dir)? {
                Some((quota, record)) if record.root == dir => {
                    tx.delete_quota(quota).map(|()| true)
                }
                _ => Ok(false),
            }
        };
        match self.driver.run(remove).await {
            // Otherwise nothing could be created or deleted in the tree any more.
            Err(Error::Damaged(_) | Error::Disk(blockstore::Error::Damaged { .. })) => {
                self.driver.run(|tx| tx.delete_unreadable_quota(dir)).await
            }
            result => result,
        }
    }

    #[world::compile_once]
    async fn check_not_nested(&self, dir: InodeNo) -> Result<(), SetError> {
        for ancestor in self.driver.run(|tx| tx.ancestors(dir)).await? {
            if let Some((_, record)) = self.driver.run(|tx| tx.quota_of(ancestor)).await? {
                return Err(SetError::Nested(record.root));
            }
        }
        if self.driver.run(|tx| Ok(tx.live(dir)?.size == 0)).await? {
            return Ok(());
        }
        for other in self.list().await? {
            match self.driver.run(|tx| tx.ancestors(other.root)).await {
                Ok(above) if above.contains(&dir) => {
                    return Err(SetError::Nested(other.root));
                }
                Ok(_) | Err(Error::Stale) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Creates an incomplete quota under the lowest number that no record and no inode has.
    async fn create_quota(&self, dir: InodeNo, limits: Limits) -> Result<QuotaId, Error> {
        let record = QuotaRecord { root: dir, limits, is_complete: false, grants: Vec::new() };
        let (_turn, mut damage) = (self.creation_mutex.lock().await, None);
        for quota in (1..ID_LIMIT).filter_map(QuotaId::new) {
            let created = self.driver.run(|tx| tx.try_create_quota(quota, &record)).await;
            match created {
                Ok(true) => return Ok(quota),
                Ok(false) => {}
                // A damaged ledger page affects only some of the numbers.
                Err(error @ Error::Damaged(_)) => damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        Err(damage.unwrap_or_else(|| Refusal::NoQuotaNumber.into()))
    }
}

impl Tx<'_> {
    /// If `dir` has its own quota, replaces the limits, and returns the quota and whether it is
    /// complete. All grants end, because they were computed from the old limits.
    fn change_limits(
        &mut self,
        dir: InodeNo,
        limits: Limits,
    ) -> Result<Option<(QuotaId, bool)>, Stop> {
        if self.live(dir)?.file_type() != Some(FileType::Directory) {
            return Err(Error::NotDirectory.into());
        }
        let own = self.quota_of(dir)?.filter(|(_, record)| record.root == dir);
        let Some((quota, record)) = own else { return Ok(None) };
        let is_complete = record.is_complete;
        self.put_quota(quota, &QuotaRecord { limits, grants: Vec::new(), ..record })?;
        Ok(Some((quota, is_complete)))
    }

    /// Deletes the quota of `dir` without reading its record, if `dir` is the top of its tree.
    fn delete_unreadable_quota(&mut self, dir: InodeNo) -> Result<bool, Stop> {
        let inode = self.live(dir)?;
        let number = inode.quota;
        let parent = inode.parent;
        let Some(quota) = QuotaId::new(number).filter(|_| parent.is_valid()) else {
            return Ok(false);
        };
        if dir != InodeNo::ROOT && self.live(parent)?.quota == number {
            return Ok(false);
        }
        self.delete_quota(quota).map(|()| true)
    }

    /// The directory `dir` and all directories above it.
    fn ancestors(&mut self, dir: InodeNo) -> Result<Vec<InodeNo>, Stop> {
        let mut ancestors = vec![dir];
        let mut at = dir;
        while at != InodeNo::ROOT {
            if ancestors.len() > MAX_DEPTH {
                return Err(Error::Damaged("a directory is its own ancestor".into()).into());
            }
            at = self.live(at)?.parent;
            ancestors.push(at);
        }
        Ok(ancestors)
    }

    /// Stores `record` under the number `quota`, unless that number is in use.
    fn try_create_quota(&mut self, quota: QuotaId, record: &QuotaRecord) -> Result<bool, Stop> {
        self.hold(record.root.lock(), Mode::Exclusive)?;
        self.hold(INDEX_LOCK, Mode::Exclusive)?;
        let inode = self.live(record.root)?;
        if inode.links == 0 || inode.file_type() != Some(FileType::Directory) {
            return Err(Error::NotFound.into());
        }
        if self.bitmap(index_address(), INDEX_LOCK)?.get(quota.get())
            || self.usage_by_slot(quota)?.total() != Usage::ZERO
        {
            return Ok(false);
        }
        if self.quota_of(record.root)?.is_some() {
            return Err(Refusal::QuotaSetMeanwhile.into());
        }
        self.inode_mut(record.root)?.quota = quota.get();
        self.bitmap_mut(index_address(), INDEX_LOCK)?.put(quota.get(), true);
        self.put_quota(quota, record)?;
        Ok(true)
    }
}

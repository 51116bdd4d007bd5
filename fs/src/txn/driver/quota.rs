//! The waits of an operation that has used up its quota grant.

use std::time::Duration;

use lockservice::Mode;
use world::Time;

use super::{DISK, LOCK_HOLDER, RetryState};
use crate::{error::Error, fs::Fs, layout::quota::QuotaId, txn::RecalledUsage};

/// How long an operation at a quota's limit waits for deleted files to be freed, and how often it
/// checks.
const QUOTA_RECLAIM_TIMEOUT: Duration = Duration::from_secs(10);
const QUOTA_RECLAIM_INTERVAL: Duration = Duration::from_millis(50);

impl Fs {
    /// Stops all other mounts from adding to `quota`, and reads their usage.
    pub(super) async fn recall_usage(
        &self,
        quota: QuotaId,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) -> Result<(), Error> {
        let lock = self.lock(retry, quota.lock(), Mode::Exclusive);
        self.with_deadline(deadline, LOCK_HOLDER, lock).await?;
        let gates = self.state.lock().gates.snapshot();
        let by_slot = self.with_deadline(deadline, DISK, self.read_usage(quota)).await?;
        let may_wait = retry.reclaim_deadline.is_none_or(|end| self.world.clock.now() < end);
        retry.recalled = Some(Box::new(RecalledUsage { quota, by_slot, may_wait, gates }));
        Ok(())
    }

    /// Waits before the usage is read again. No lock stays pinned, because reclaim may need any.
    pub(super) async fn pause_for_reclaim(&self, retry: &mut RetryState<'_>) -> Result<(), Error> {
        retry.pins.clear();
        retry.recalled = None;
        let timeout = QUOTA_RECLAIM_TIMEOUT.min(self.config.patience / 2);
        retry.reclaim_deadline.get_or_insert_with(|| self.world.clock.now() + timeout);
        self.world.clock.sleep(QUOTA_RECLAIM_INTERVAL).await;
        Ok(())
    }
}

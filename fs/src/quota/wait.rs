//! The waits of an operation that has used up its quota grant.

use std::time::Duration;

use world::Time;

use crate::{
    error::Error,
    layout::quota::QuotaId,
    quota::Quotas,
    txn::{RecalledUsage, retry::RetryState},
};

/// How long an operation at a quota's limit waits for deleted files to be freed, and how often it
/// checks.
const QUOTA_RECLAIM_TIMEOUT: Duration = Duration::from_secs(10);
const QUOTA_RECLAIM_INTERVAL: Duration = Duration::from_millis(50);

impl Quotas {
    /// Reads the usage of the other mounts. The caller holds the lock of `quota` exclusively, so
    /// none adds to it.
    pub(crate) async fn recall_usage(
        &self,
        quota: QuotaId,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) -> Result<(), Error> {
        let gates = self.ctx.state.lock().gates.snapshot();
        let read = self.read_usage(quota);
        let by_slot = self.ctx.with_deadline(deadline, "the virtual disk", read).await?;
        let may_wait = retry.reclaim_deadline.is_none_or(|end| self.ctx.world.clock.now() < end);
        retry.recalled = Some(Box::new(RecalledUsage { quota, by_slot, may_wait, gates }));
        Ok(())
    }

    /// Waits before the usage is read again. No lock stays pinned, because reclaim may need any.
    pub(crate) async fn pause_for_reclaim(&self, retry: &mut RetryState<'_>) -> Result<(), Error> {
        retry.pins.clear();
        retry.recalled = None;
        let timeout = QUOTA_RECLAIM_TIMEOUT.min(self.ctx.config.patience / 2);
        retry.reclaim_deadline.get_or_insert_with(|| self.ctx.world.clock.now() + timeout);
        self.ctx.world.clock.sleep(QUOTA_RECLAIM_INTERVAL).await;
        Ok(())
    }
}

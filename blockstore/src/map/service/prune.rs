//! Prunes the fences that a [`FenceWatermark`] covers. The monitor checks for them periodically.

use super::{MapError, MapServer};
use crate::{map::machine::Command, protocol::link::FenceWatermark};
use world::Time;

/// The source of the watermark, and the minimum number of fences to prune at a time.
pub(super) struct PruneConfig {
    batch: usize,
    watermark: Box<dyn Fn() -> FenceWatermark + Send + Sync>,
}

impl MapServer {
    /// The default minimum number of fences to prune at a time. Each pruning sends an update to all
    /// servers.
    pub const FENCE_PRUNE_BATCH: usize = 32;

    /// Enables pruning of the fences that `watermark` covers, at least `batch` at a time. A
    /// watermark stays true, so a lagging coordinator may supply it. Without this call, all fences
    /// are kept.
    pub fn enable_fence_pruning(
        &self,
        batch: usize,
        watermark: impl Fn() -> FenceWatermark + Send + Sync + 'static,
    ) {
        *self.pruning.lock() = Some(PruneConfig { batch, watermark: Box::new(watermark) });
    }

    /// Prunes fences if a whole batch is covered.
    pub(super) async fn prune_fences(&self, deadline: Time) -> Result<(), MapError> {
        let Some(watermark) = self.prunable() else { return Ok(()) };
        tracing::info!(below = watermark.below, "pruning the fences of ended sessions");
        self.propose(&Command::PruneFences(watermark), deadline).await.map(drop)
    }

    fn prunable(&self) -> Option<FenceWatermark> {
        let listed = self.with_map(|map| map.fences.listed.len());
        let (batch, watermark) = {
            let pruning = self.pruning.lock();
            let pruning = pruning.as_ref().filter(|pruning| listed >= pruning.batch)?;
            (pruning.batch, (pruning.watermark)())
        };
        let covered = self.with_map(|map| {
            map.fences.listed.iter().filter(|(_, session)| watermark.covers(*session)).count()
        });
        (covered >= batch).then_some(watermark)
    }
}

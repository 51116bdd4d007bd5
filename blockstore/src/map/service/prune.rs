//! Prunes the fences that a [`FenceWatermark`] covers. The monitor checks for them periodically.

use super::{MapError, MapServer};
use crate::{map::machine::Command, protocol::link::FenceWatermark};
use world::Time;

/// The source of the watermark, and the minimum number of fences to prune at a time.
pub(super) struct Sessions {
    many: usize,
    bygone: Box<dyn Fn() -> FenceWatermark + Send + Sync>,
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
        many: usize,
        bygone: impl Fn() -> FenceWatermark + Send + Sync + 'static,
    ) {
        *self.sessions.lock() = Some(Sessions { many, bygone: Box::new(bygone) });
    }

    /// Prunes fences if a whole batch is covered.
    pub(super) async fn forget_fences(&self, deadline: Time) -> Result<(), MapError> {
        let Some(bygone) = self.forgettable() else { return Ok(()) };
        tracing::info!(below = bygone.below, "pruning the fences of ended sessions");
        self.propose(&Command::Forget(bygone), deadline).await.map(drop)
    }

    fn forgettable(&self) -> Option<FenceWatermark> {
        let named = self.look(|map| map.fences.named.len());
        let (many, bygone) = {
            let sessions = self.sessions.lock();
            let sessions = sessions.as_ref().filter(|sessions| named >= sessions.many)?;
            (sessions.many, (sessions.bygone)())
        };
        let covered = self.look(|map| {
            map.fences.named.iter().filter(|(_, session)| bygone.covers(*session)).count()
        });
        (covered >= many).then_some(bygone)
    }
}

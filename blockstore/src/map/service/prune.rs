//! Old fences are forgotten once a rule covers them: see [`FenceWatermark`]. The leader looks now and then whether that is so.

use super::{MapError, MapServer};
use crate::{map::machine::Command, protocol::link::FenceWatermark};
use world::Time;

/// Who tells which sessions are over for good.
pub(super) struct Sessions {
    many: usize,
    bygone: Box<dyn Fn() -> FenceWatermark + Send + Sync>,
}

impl MapServer {
    /// Fences that are forgotten at a time, at least: all servers are told each time.
    pub const FENCE_PRUNE_BATCH: usize = 32;

    /// From now on fences of sessions that are bygone are forgotten, `many` at a time. `bygone` may be told by any
    /// coordinator, and by one that lags behind the others: what it says is true for ever. Without it all fences are kept.
    pub fn enable_fence_pruning(
        &self,
        many: usize,
        bygone: impl Fn() -> FenceWatermark + Send + Sync + 'static,
    ) {
        *self.sessions.lock() = Some(Sessions { many, bygone: Box::new(bygone) });
    }

    /// Forgets old fences if there are many.
    pub(super) async fn forget_fences(&self, deadline: Time) -> Result<(), MapError> {
        let Some(bygone) = self.forgettable() else { return Ok(()) };
        tracing::info!(
            below = bygone.below,
            "old fences are forgotten: no session below lives but those that are known"
        );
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

//! Advances the [`FenceWatermark`] past the sessions that have ended, so that the map and the block
//! servers can drop their state. The monitor checks for such sessions periodically.

use world::Time;

use super::{MapError, MapServer};
use crate::{
    bug::Bug,
    disk::Fence,
    map::machine::{Command, Map},
    protocol::link::{FenceWatermark, Verdict},
};

/// The leases between two prunings of less than a batch. Each pruning sends an update to all servers.
const PRUNE_INTERVAL_LEASES: u32 = 2;

/// The source of the watermark, and the number of fences that are pruned without delay.
pub(super) struct PruneConfig {
    batch: usize,
    watermark: Box<dyn Fn() -> FenceWatermark + Send + Sync>,
}

impl MapServer {
    /// The default number of fences that are pruned without delay.
    pub const FENCE_PRUNE_BATCH: usize = 32;

    /// Enables dropping the state of the sessions that `watermark` covers: every other lease, and at
    /// once for `batch` fences. The block servers then refuse these sessions. A watermark stays true,
    /// so a lagging coordinator may supply it. Without this call, all state is kept.
    pub fn enable_fence_pruning(
        &self,
        batch: usize,
        watermark: impl Fn() -> FenceWatermark + Send + Sync + 'static,
    ) {
        *self.pruning.lock() = Some(PruneConfig { batch, watermark: Box::new(watermark) });
    }

    /// Advances the watermark if that is due.
    pub(super) async fn prune_fences(&self, deadline: Time) -> Result<(), MapError> {
        let Some((batch, watermark)) = self.ended_sessions() else { return Ok(()) };
        let now = self.world.clock.now();
        let can_end_sessions = !Bug::KeepEndedSessions.is_enabled();
        let is_time = can_end_sessions && now >= self.leader.lock().next_pruning;
        let is_due = self.map.read(|map| {
            map.fences.count_covered(&watermark) >= batch || (is_time && map.lags(&watermark))
        });
        if !is_due || self.decide(|it, view| it.fences.await_confirmation(view, &watermark)) {
            return Ok(());
        }
        self.leader.lock().next_pruning = now + self.lease() * PRUNE_INTERVAL_LEASES;
        tracing::debug!(below = watermark.below, "pruning the state of ended sessions");
        let command = match can_end_sessions {
            true => Command::EndSessions(watermark),
            false => Command::PruneFences(watermark),
        };
        self.propose(&command, deadline).await.map(drop)
    }

    /// See [`crate::protocol::link::Notice::AbandonedJournal`]. The map of a disaster recovery has no
    /// source of watermarks, and so declines.
    pub(super) fn judge_abandoned_journal(&self, session: Fence) -> Verdict {
        let has_ended = self.ended_sessions().is_some_and(|(_, ended)| ended.covers(session));
        match has_ended || Bug::RemoveUnreplayedJournal.is_enabled() {
            true => Verdict::Accepted,
            false => Verdict::Declined,
        }
    }

    /// The batch size and the source's current watermark, if pruning is enabled.
    fn ended_sessions(&self) -> Option<(usize, FenceWatermark)> {
        self.pruning.lock().as_ref().map(|pruning| (pruning.batch, (pruning.watermark)()))
    }
}

impl Map {
    /// Whether [`Command::EndSessions`] with `watermark` would change anything.
    fn lags(&self, watermark: &FenceWatermark) -> bool {
        self.fences.watermark.clone().merge(watermark.clone())
            || self.fences.count_covered(watermark) > 0
            || self.grants.keys().any(|session| watermark.covers(*session))
    }
}

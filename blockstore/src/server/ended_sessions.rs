//! Drops what a block server keeps for sessions that were closed or recovered: their deduplication
//! records, and the journal replicas that their owners did not remove.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::Time;

use super::{
    context::Context,
    fences::FenceState,
    journals::Journals,
    map_session::{MAP_TIMEOUT, MapSession},
};
use crate::{
    disk::Fence,
    protocol::{
        journal::{JournalId, JournalOp},
        link::{FenceWatermark, Notice, Verdict},
    },
};

/// Delays the fence watermark by one lease.
///
/// A lease comes with the newest watermark, so after that time every server that can act refuses the
/// covered sessions. A head that did not yet could resync from a member without their records, and
/// then apply a delayed retry twice.
#[derive(Default)]
struct DelayedWatermark {
    watermark: FenceWatermark,
    /// When all servers with a lease know `watermark`.
    known_everywhere: Time,
}

impl DelayedWatermark {
    /// At most once in a lease, returns a watermark that all servers with a lease know.
    fn advance(
        &mut self,
        current: impl FnOnce() -> FenceWatermark,
        now: Time,
        lease: Duration,
    ) -> Option<FenceWatermark> {
        if now < self.known_everywhere {
            return None;
        }
        self.known_everywhere = now + lease;
        Some(std::mem::replace(&mut self.watermark, current()))
    }
}

/// Finds and drops the state of ended sessions.
pub(super) struct EndedSessions {
    context: Arc<Context>,
    fences: Arc<FenceState>,
    journals: Arc<Journals>,
    map: Arc<MapSession>,
    watermark: Mutex<DelayedWatermark>,
}

impl EndedSessions {
    pub(super) fn new(
        context: &Arc<Context>,
        fences: &Arc<FenceState>,
        journals: &Arc<Journals>,
        map: &Arc<MapSession>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            fences: Arc::clone(fences),
            journals: Arc::clone(journals),
            map: Arc::clone(map),
            watermark: Mutex::default(),
        })
    }

    /// See [`super::Server::sessions_with_state`].
    pub(super) fn sessions_with_state(&self) -> BTreeSet<Fence> {
        let mut sessions = self.fences.listed();
        for replica in self.context.replicas.read().values() {
            sessions.extend(replica.machine.lock().sessions());
        }
        sessions.extend(self.journals.ids().into_iter().map(|id| id.session));
        sessions
    }

    /// Called after each renewal of the lease. Examines all state each time, because a resync or a
    /// delayed mutation can bring a record back.
    pub(super) fn drop_state(self: &Arc<Self>, lease: Duration) {
        let now = self.context.world.clock.now();
        let ended = self.watermark.lock().advance(|| self.fences.watermark(), now, lease);
        let Some(ended) = ended else { return };
        let replicas = self.context.replicas.all();
        for replica in replicas {
            replica.machine.lock().drop_sessions(&ended);
        }
        let mut journals = self.journals.ids();
        journals.retain(|id| ended.covers(id.session));
        if !journals.is_empty() {
            let remove = Arc::clone(self).remove_abandoned_journals(journals, now + lease);
            self.context.world.spawn("block-journal-removal", remove);
        }
    }

    /// Removes those of `journals` that the map calls unneeded. The next round, which starts at
    /// `until`, repeats what fails.
    pub(super) async fn remove_abandoned_journals(
        self: Arc<Self>,
        journals: Vec<JournalId>,
        until: Time,
    ) {
        for id in journals {
            let now = self.context.world.clock.now();
            if now >= until || self.context.lease.is_stopped() {
                return;
            }
            let notice = Notice::AbandonedJournal(id.session);
            let verdict = self.map.notify(notice, now + MAP_TIMEOUT).await;
            if matches!(verdict, Ok(Verdict::Accepted))
                && let Err(refusal) = self.journals.handle(id, JournalOp::Remove).await
            {
                tracing::debug!(session = id.session.0, %refusal, "cannot remove a journal replica");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_is_used_one_lease_after_it_arrived() {
        let (mut ended, lease) = (DelayedWatermark::default(), Duration::from_secs(5));
        let mut advance = |below, seconds| {
            let current = || FenceWatermark { below, but: BTreeSet::new() };
            ended.advance(current, Time::ZERO + Duration::from_secs(seconds), lease)
        };
        let used = [(10, 1), (20, 5), (30, 6), (40, 11)].map(|(below, at)| advance(below, at));
        assert_eq!(used.map(|it| it.map(|it| it.below)), [Some(0), None, Some(10), Some(30)]);
    }
}

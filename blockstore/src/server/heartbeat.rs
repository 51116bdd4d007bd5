//! Heartbeats, which renew the server's lease and report its state to the map.

use std::{sync::Arc, time::Duration};

use world::{Time, background};

use super::{
    backfill::Backfills,
    backfill_room::BackfillRoom,
    context::Context,
    ended_sessions::EndedSessions,
    fences::FenceState,
    journals::Journals,
    lease::UNREGISTERED,
    map_session::{MAP_TIMEOUT, MapSession, RETRY_INTERVAL, unexpected_answer},
    reports::{Reports, Versions},
    space::SpaceAdmission,
    stamps::Stamps,
    updates::MapUpdates,
};
use crate::{
    disk::BLOCK,
    protocol::link::{Answer, Call, Heartbeat, LinkError, Notice, RestartState, Verdict},
};

/// How often a server whose data keeps changing writes a newer stamp. Each write takes two syncs.
const STAMPS_PER_LEASE: u32 = 5;
/// A notice delays the heartbeat after it by at most this time.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(300);

/// The task that keeps the server registered and its lease valid.
pub(super) struct Heartbeats {
    pub(super) context: Arc<Context>,
    pub(super) map: Arc<MapSession>,
    pub(super) updates: Arc<MapUpdates>,
    pub(super) reports: Arc<Reports>,
    pub(super) space: Arc<SpaceAdmission>,
    pub(super) backfill_room: Arc<BackfillRoom>,
    pub(super) fences: Arc<FenceState>,
    pub(super) backfills: Arc<Backfills>,
    pub(super) ended: Arc<EndedSessions>,
    pub(super) journals: Arc<Journals>,
    pub(super) stamps: Arc<Stamps>,
}

impl Heartbeats {
    /// Renews the lease until the server stops. A server that refused the map at its start first
    /// registers with `restart_state`.
    pub(super) async fn run(self, restart_state: RestartState) {
        while self.context.lease.incarnation() == UNREGISTERED {
            if let Err(fatal) = self.map.register_start(restart_state).await {
                return self.context.fail(&fatal.to_string());
            }
        }
        let mut next_stamp = Time::ZERO;
        loop {
            if let Some(reason) = self.context.store.failure() {
                // An idle server would not notice the failure otherwise.
                self.context.fail(&reason);
                return;
            }
            let dropped = self.reports.dropped();
            let heartbeat = self.heartbeat(&dropped);
            let incarnation = heartbeat.incarnation;
            // The map must know why the space is gone before it refuses a writer.
            let is_undecided = self.space.is_filled() && self.report_filled_disk().await;
            let sent = self.context.world.clock.now();
            let mut pause = RETRY_INTERVAL;
            let answer = self.map.call(Call::Heartbeat(heartbeat), sent + MAP_TIMEOUT).await;
            background::record(&answer);
            match answer {
                Ok((Answer::Granted(granted), catalog)) => {
                    self.backfills.set_rate(granted.rate);
                    self.backfill_room.set_margins(granted.margins);
                    self.reports.acknowledge_dropped(&dropped);
                    // Apply the update before the lease that depends on it. 5% of the lease is a
                    // margin for clock drift.
                    self.updates.apply(incarnation, &granted.news, catalog);
                    let until = sent + (granted.lease - granted.lease / 20);
                    self.context.lease.extend(until);
                    self.ended.drop_state(granted.lease);
                    self.journals.catch_up();
                    let until_stamp = self.record_progress(&mut next_stamp, granted.lease);
                    if !is_undecided {
                        pause = until_stamp.unwrap_or(granted.lease / 3);
                    }
                }
                Ok(_) => return self.context.fail(&unexpected_answer().to_string()),
                Err(LinkError::Unreachable(reason)) => {
                    tracing::debug!(
                        server = self.context.server.0,
                        reason,
                        "cannot renew the lease; retrying"
                    );
                }
                Err(LinkError::Expired(_)) => match self.register_again().await {
                    Ok(()) => continue,
                    Err(fatal) => {
                        self.context.fail(&fatal.to_string());
                        return;
                    }
                },
                Err(fatal) => {
                    self.context.fail(&fatal.to_string());
                    return;
                }
            }
            if self.context.lease.is_stopped() {
                return;
            }
            let wake = self.context.world.clock.now() + pause;
            // A lost wake-up delays a report by at most one heartbeat.
            let _ = self.context.world.until(wake, self.reports.heartbeat_requested()).await;
        }
    }

    /// Returns whether the notice must be repeated soon.
    async fn report_filled_disk(&self) -> bool {
        let deadline = self.context.world.clock.now() + NOTICE_TIMEOUT;
        let verdict = self.map.notify(Notice::DiskFilled, deadline).await;
        if verdict == Ok(Verdict::Declined) {
            self.space.stop_deferring();
        }
        verdict == Ok(Verdict::Pending)
    }

    /// Writes a newer stamp in the background, if data has changed and `next` has passed. Returns the
    /// time until `next` if changes wait for that.
    fn record_progress(&self, next: &mut Time, lease: Duration) -> Option<Duration> {
        let world = &self.context.world;
        let now = world.clock.now();
        if now < *next {
            return self.stamps.has_changes().then(|| next.since(now));
        }
        if self.stamps.can_record_progress() {
            *next = now + lease / STAMPS_PER_LEASE;
            world.spawn("block-stamp", Arc::clone(&self.stamps).record_progress());
        }
        None
    }

    /// Registers again after the lease expired. No acknowledged write is lost.
    async fn register_again(&self) -> Result<(), LinkError> {
        tracing::warn!(
            server = self.context.server.0,
            "block server lease expired; registering again"
        );
        self.context.lease.set_until(Time::ZERO);
        let incarnation = loop {
            if let Some(incarnation) = self.map.register(RestartState::Unbroken).await? {
                break incarnation;
            }
        };
        self.updates.switch_incarnation(incarnation);
        self.reports.clear_chains();
        // The map may have missed reports of ready joiners.
        self.backfills.restart_at_next_update();
        Ok(())
    }

    fn heartbeat(&self, dropped: &Versions) -> Heartbeat {
        // In this order, the sample explains any lack of space in the offer.
        let (space, usage) = (self.space.offer(), self.space.sample());
        let mut equal = self.reports.resynced();
        equal.extend(dropped.iter().map(|(group, chain)| (*group, *chain)));
        let incarnation = self.context.lease.incarnation();
        self.updates.with_known(|known| Heartbeat {
            server: self.context.server,
            incarnation,
            known,
            space,
            dirty_bytes: usage.dirty,
            confirmed: self.fences.confirmed_version(),
            equal,
            ready: self.reports.ready(),
            owed: self.backfills.backlog(),
            stored: Some(usage.slots * BLOCK),
            is_collecting: self.context.deletions.report(),
        })
    }
}

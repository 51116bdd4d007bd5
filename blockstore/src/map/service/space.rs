//! Space grants at the leader. A grant is based on the servers' last heartbeats, less what sessions
//! wrote since. Before it refuses a grant, the leader asks for new heartbeats, so that a writer
//! sees space that was just deleted and is not charged twice for what it just wrote.
//!
//! The request needs no message of its own: the leader ends the server's long poll for news early,
//! and a server sends a heartbeat whenever a poll ends.
//!
//! A refusal is delayed for a limited time while groups move off the server that is full, or garbage
//! collection frees what was deleted.

use std::time::Duration;

use world::Time;

use super::{
    LeaderState, MapServer, exclusions::expects_filled_disk_to_leave,
    space_account::will_have_space,
};
use crate::{
    disk::{Fence, SpaceRequest},
    map::{MapError, machine::Command},
};

/// How long a refusal waits for new heartbeats.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay of the reply that makes a writer retry.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);

impl MapServer {
    /// See [`crate::map::MapService::reserve`].
    pub(super) async fn reserve_space(
        &self,
        session: Fence,
        request: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        self.check_leader(deadline).await?;
        self.wait_for_space_reports(deadline).await?;
        let spent = self.leader.lock().balancer.newly_spent(session, request.spent);
        let mut granted = self.grant(session, SpaceRequest { spent, ..request }, deadline).await?;
        if granted < request.least && self.refresh_reports(deadline).await? {
            self.leader.lock().space.forget_total();
            granted = self.grant(session, SpaceRequest { spent: 0, ..request }, deadline).await?;
        }
        if granted < request.least {
            self.delay_refusal(session, request, deadline).await?;
        } else if granted > request.holds {
            self.leader.lock().balancer.end_wait(session);
        }
        Ok(granted)
    }

    /// Makes a session that lacks space ask again while more is expected.
    async fn delay_refusal(
        &self,
        session: Fence,
        request: SpaceRequest,
        deadline: Time,
    ) -> Result<(), MapError> {
        let now = self.world.clock.now();
        let may_plan = self.leader.lock().balancer.take_turn(now);
        if may_plan {
            self.balance(true, deadline).await?;
        }
        let waits = self.decide(|leader, view| {
            let expects_space = leader.leases.awaits_collection(view)
                || will_have_space(&leader.leases, view, request.least)
                || expects_filled_disk_to_leave(&leader.leases, view);
            if !expects_space {
                // A later deletion gets the whole time.
                leader.balancer.end_wait(session);
            }
            expects_space
                && !view.map.fences.contains(session)
                && leader.balancer.may_wait(session, now)
        });
        if !waits {
            return Ok(());
        }
        self.leader.lock().balancer.expect_repeat(session, request.spent);
        self.world.clock.sleep_until(deadline.min(now + WAIT_INTERVAL)).await;
        Err(MapError::NotYet("a full block server is making room".to_owned()))
    }

    /// Waits until all active servers have reported their space to this leader, at most for its
    /// first lease. The map has only the space at registration.
    pub(super) async fn wait_for_space_reports(&self, deadline: Time) -> Result<(), MapError> {
        let limit = self.leader.lock().since + self.config.lease;
        if self.world.clock.now() >= limit {
            return Ok(());
        }
        let has_reported = |leader: &LeaderState, (server, incarnation)| {
            let lease = leader.leases.servers.get(&server);
            lease.is_some_and(|lease| lease.incarnation == incarnation && lease.space.is_some())
                || self.map.check(server, incarnation).is_err()
        };
        self.wait_for_each(self.map.active_servers(), limit.min(deadline), has_reported).await
    }

    async fn grant(
        &self,
        session: Fence,
        request: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        let available =
            self.decide(|it, view| it.space.available(&it.leases, view, session, request.spent));
        self.propose(&Command::Grant { session, request, available }, deadline).await
    }

    /// Asks the servers that are polling for a heartbeat and waits for them. Returns whether any
    /// server was asked.
    pub(super) async fn refresh_reports(&self, deadline: Time) -> Result<bool, MapError> {
        let now = self.world.clock.now();
        let asked = self.decide(|it, view| it.leases.request_reports(view, |_| true));
        if asked.is_empty() {
            return Ok(false);
        }
        let has_reported =
            |leader: &LeaderState, server| leader.leases.report_received(server) > now;
        self.wait_for_each(asked, deadline.min(now + REFRESH_TIMEOUT), has_reported).await?;
        Ok(true)
    }
}

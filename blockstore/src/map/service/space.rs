//! Space grants at the leader. A grant is based on the servers' last heartbeats, less what sessions
//! wrote since. Before it refuses a grant, the leader asks for new heartbeats, so that a writer
//! sees space that was just deleted and is not charged twice for what it just wrote.
//!
//! The request needs no message of its own: the leader ends the server's long poll for news early,
//! and a server sends a heartbeat whenever a poll ends.

use std::time::Duration;

use world::Time;

use super::{LeaderState, MapServer};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::ServerId,
    map::{MapError, machine::Command},
};

/// How long a refusal waits for new heartbeats.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

impl LeaderState {
    /// Whether a heartbeat of `server` is wanted. Each request is returned once.
    pub(super) fn take_report_request(&mut self, server: ServerId) -> bool {
        let lease = self.servers.get_mut(&server);
        lease.is_some_and(|lease| std::mem::take(&mut lease.report.requested))
    }

    fn report_received(&self, server: ServerId) -> Time {
        self.servers.get(&server).map_or(Time::ZERO, |lease| lease.report.received)
    }
}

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
        let granted = self.grant(session, request, deadline).await?;
        if granted >= request.least || !self.refresh_reports(deadline).await? {
            return Ok(granted);
        }
        self.grant(session, SpaceRequest { spent: 0, ..request }, deadline).await
    }

    async fn grant(
        &self,
        session: Fence,
        request: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        let available = {
            let mut leader = self.leader.lock();
            let (now, lease) = (self.world.clock.now(), self.config.lease);
            leader.last_grant_request.insert(session, now);
            let reports =
                self.active_servers().into_iter().map(|(server, _)| leader.report_received(server));
            // A write is committed before its session mentions it, so later reports include it.
            let oldest_report = reports.min().unwrap_or(Time::ZERO);
            leader.unreported.retain(|(until, _)| *until >= oldest_report + lease);
            let unreported = leader.unreported(request.spent, now, lease);
            let available =
                self.with_map(|map| map.available_space(|id, server| leader.space(id, server)));
            available.saturating_sub(unreported)
        };
        self.propose(&Command::Grant { session, request, available }, deadline).await
    }

    /// Asks the servers that are polling for a heartbeat and waits for them. Returns whether any
    /// server was asked.
    async fn refresh_reports(&self, deadline: Time) -> Result<bool, MapError> {
        let now = self.world.clock.now();
        let mut asked = Vec::new();
        for (server, lease) in &mut self.leader.lock().servers {
            if lease.report.polls_until > now && lease.until > now {
                lease.report.requested = true;
                asked.push(*server);
            }
        }
        if asked.is_empty() {
            return Ok(false);
        }
        self.reports_changed.send_modify(|count| *count += 1);
        let all_reported = || {
            let leader = self.leader.lock();
            Ok(asked.iter().all(|server| leader.report_received(*server) > now).then_some(()))
        };
        self.wait(deadline.min(now + REFRESH_TIMEOUT), all_reported).await?;
        Ok(true)
    }
}

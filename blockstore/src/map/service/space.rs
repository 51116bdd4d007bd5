//! Space grants at the leader. A grant is based on the servers' last heartbeats, less what sessions
//! wrote since. Before it refuses a grant, the leader asks for new heartbeats, so that a writer
//! sees space that was just deleted and is not charged twice for what it just wrote.
//!
//! The request needs no message of its own: the leader ends the server's long poll for news early,
//! and a server sends a heartbeat whenever a poll ends.
//!
//! While groups move off the server that is full, a refusal is delayed for a limited time.

use std::time::Duration;

use world::{Address, Time};

use super::{LeaderState, MapServer, row_index::RowIndex, space_account::Total};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::ServerId,
    map::{
        Map, MapError,
        capacity::{limits_the_volume, safe_headroom},
        machine::{Command, Row},
    },
};

/// How long a refusal waits for new heartbeats.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay of the reply that makes a writer retry while groups move.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);
/// The servers' space is summed again once this fraction of the servers has reported, so that a
/// grant costs the same in a cluster of any size.
const RECOUNT_FRACTION: usize = 16;

impl LeaderState {
    /// The user data that can be granted before the first server is full, and that server.
    fn fullest_server(&self, map: &Map, index: &mut RowIndex) -> Option<(u64, ServerId)> {
        let staying = map.servers.iter().filter(|(_, it)| !it.draining && it.incarnation.0 > 0);
        let limits = staying.filter_map(|(id, server)| {
            let (space, load) = (self.space(*id, server), index.load(map, *id));
            let groups = load.groups + load.missing;
            let bytes = safe_headroom(space.grantable(), groups, map.rows.len() as u32)?;
            limits_the_volume(space, load.groups).then_some((bytes, *id))
        });
        limits.min()
    }

    /// Whether groups are leaving the fullest server, and all servers together can take `bytes`.
    fn will_have_space(&self, map: &Map, index: &mut RowIndex, bytes: u64) -> bool {
        let Some((_, fullest)) = self.fullest_server(map, index) else { return false };
        let is_leaving = |row: &Row| {
            row.former.contains(&fullest) || row.replica(fullest).is_some_and(|it| it.leaving)
        };
        let free = map.servers.iter().map(|(id, it)| u128::from(self.space(*id, it).grantable()));
        map.settings.weighs_by_size
            && free.sum::<u128>() > u128::from(bytes) * u128::from(map.replication)
            && map.servers.get(&fullest).is_some_and(|server| server.up)
            && index.rows(map, fullest).any(is_leaving)
    }

    fn total_space(&mut self, map: &Map, index: &mut RowIndex) -> Total {
        let is_current = |total: &Total| {
            total.map_version == map.version
                && self.space.reports < map.servers.len() / RECOUNT_FRACTION
        };
        if let Some(total) = self.space.total.filter(is_current) {
            return total;
        }
        let reports = map.active_servers().into_iter().map(|(id, _)| self.report_received(id));
        let oldest_report = reports.min().unwrap_or(Time::ZERO);
        let bytes = self.fullest_server(map, index).map_or(0, |(bytes, _)| bytes);
        self.space.reports = 0;
        *self.space.total.insert(Total { map_version: map.version, bytes, oldest_report })
    }

    /// Wants a heartbeat of each server that is polling, and returns those. Their polls must be woken.
    pub(super) fn request_reports(&mut self, now: Time) -> Vec<ServerId> {
        let mut asked = Vec::new();
        for (server, lease) in &mut self.servers {
            if lease.report.polls_until > now && lease.until > now && !lease.revoked {
                lease.report.requested = true;
                asked.push(*server);
            }
        }
        asked
    }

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
        let spent = self.leader.lock().balancer.newly_spent(session, request.spent);
        let mut granted = self.grant(session, SpaceRequest { spent, ..request }, deadline).await?;
        if granted < request.least && self.refresh_reports(deadline).await? {
            self.leader.lock().space.total = None;
            granted = self.grant(session, SpaceRequest { spent: 0, ..request }, deadline).await?;
        }
        if granted < request.least {
            self.delay_refusal(session, request, deadline).await?;
        } else if granted > request.holds {
            self.leader.lock().balancer.end_wait(session);
        }
        Ok(granted)
    }

    /// Makes a session that lacks space ask again while groups move off the fullest server.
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
        let waits = {
            let mut leader = self.leader.lock();
            self.with_index(|map, index| {
                !map.fences.contains(session)
                    && (leader.will_have_space(map, index, request.least)
                        || leader.expects_filled_disk_to_leave(map, now))
            }) && leader.balancer.may_wait(session, now)
        };
        if !waits {
            return Ok(());
        }
        self.leader.lock().balancer.expect_repeat(session, request.spent);
        self.world.clock.sleep_until(deadline.min(now + WAIT_INTERVAL)).await;
        Err(MapError::NotYet("data is moving off a full block server".to_owned()))
    }

    /// Waits until all active servers have reported their space to this leader, at most for its
    /// first lease. The map has only the space at registration.
    async fn wait_for_space_reports(&self, deadline: Time) -> Result<(), MapError> {
        let limit = self.leader.lock().since + self.config.lease;
        if self.world.clock.now() >= limit {
            return Ok(());
        }
        let has_reported = |leader: &LeaderState, (server, incarnation)| {
            let lease = leader.servers.get(&server);
            lease.is_some_and(|lease| lease.incarnation == incarnation && lease.space.is_some())
                || self.check(server, incarnation).is_err()
        };
        self.wait_for_each(self.active_servers(), limit.min(deadline), has_reported).await
    }

    /// Asks the other servers on the host of a new server for their space, which they may now share
    /// with that server.
    pub(super) fn request_reports_of_host(&self, new: ServerId, address: &Address) {
        let (host, now) = (address.host(), self.world.clock.now());
        let mut leader = self.leader.lock();
        self.with_map(|map| {
            for (id, _) in map.addresses().filter(|(id, other)| *id != new && other.host() == host)
            {
                let lease = leader.servers.get_mut(&id);
                if let Some(lease) = lease.filter(|lease| lease.report.polls_until > now) {
                    lease.report.requested = true;
                    self.polls.wake_server(id);
                }
            }
        });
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
            let total = self.with_index(|map, index| leader.total_space(map, index));
            leader.space.available(total, request.spent, now, lease)
        };
        self.propose(&Command::Grant { session, request, available }, deadline).await
    }

    /// Asks the servers that are polling for a heartbeat and waits for them. Returns whether any
    /// server was asked.
    async fn refresh_reports(&self, deadline: Time) -> Result<bool, MapError> {
        let now = self.world.clock.now();
        let asked = self.leader.lock().request_reports(now);
        if asked.is_empty() {
            return Ok(false);
        }
        asked.iter().for_each(|server| self.polls.wake_server(*server));
        let has_reported = |leader: &LeaderState, server| leader.report_received(server) > now;
        self.wait_for_each(asked, deadline.min(now + REFRESH_TIMEOUT), has_reported).await?;
        Ok(true)
    }
}

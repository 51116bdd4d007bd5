//! The leases of the servers, and their latest reports to the leader.

use std::{collections::BTreeMap, time::Duration};

use world::{Address, Time};

use super::{local_map::View, repairs::Backlog, row_index::ServerLoad};
use crate::{
    disk::Space,
    ids::{Incarnation, ServerId},
    map::{
        api::{ServerInfo, ServerState},
        machine::Server,
    },
    protocol::link::KnownVersions,
};

/// A server's lease and its latest report to this leader.
#[derive(Clone, Copy, Default)]
pub(super) struct Lease {
    pub(super) incarnation: Incarnation,
    pub(super) until: Time,
    pub(super) known: KnownVersions,
    /// The highest version of the fence list that the server has confirmed.
    pub(super) confirmed: u64,
    /// `None` until a registration or heartbeat reports the space.
    pub(super) space: Option<Space>,
    pub(super) report: SpaceReport,
    pub(super) dirty: u64,
    /// The server has yet to free the space of a deletion.
    pub(super) is_collecting: bool,
    /// The bytes of the server's blocks. `None` until it reports them.
    pub(super) stored: Option<u64>,
    /// The version in the stamp that the server has on its disk.
    pub(super) disk_version: u64,
    /// The server has contacted this leader.
    pub(super) contacted: bool,
    /// The incarnation is being expired, and must not get another lease.
    pub(super) revoked: bool,
    pub(super) stop: Option<Stop>,
    pub(super) filled: Option<FilledDisk>,
}

/// The state of a server's notice that its disk is filled.
#[derive(Clone, Copy)]
pub(super) struct FilledDisk {
    /// When the other servers were asked for their space.
    pub(super) asked_at: Time,
    pub(super) is_declined: bool,
}

/// An incarnation's announced stop.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    pub(super) since: Time,
    /// The leader has agreed to a handover.
    pub(super) is_accepted: bool,
}

/// How current a server's report of its space is.
#[derive(Clone, Copy, Default)]
pub(super) struct SpaceReport {
    /// When the last heartbeat arrived.
    pub(super) received: Time,
    /// The deadline of the server's latest poll for news. Zero if the server has abandoned it.
    pub(super) polls_until: Time,
    /// When the last heartbeat arrived, unless the server has abandoned a poll since.
    pub(super) connected_at: Option<Time>,
    /// The poll should end, so that the server sends a heartbeat.
    pub(super) requested: bool,
}

/// The leases that this leader has granted or assumes.
#[derive(Default)]
pub(super) struct Leases {
    pub(super) servers: BTreeMap<ServerId, Lease>,
    pub(super) backlog: Backlog,
    /// Until then, the leader takes itself for the cause of missing renewals.
    pub(super) no_expiry_until: Time,
}

impl Leases {
    /// The server's lease record, reset if `incarnation` is new. A new record lasts until `until`,
    /// because the server may hold a lease from the previous leader or may have just registered.
    pub(super) fn lease_mut(
        &mut self,
        server: ServerId,
        incarnation: Incarnation,
        until: Time,
    ) -> &mut Lease {
        let row = self.servers.entry(server).or_default();
        if row.incarnation < incarnation {
            *row = Lease { incarnation, until, ..Lease::default() };
        }
        row
    }

    /// As [`Self::lease_mut`], where a new record lasts a whole lease.
    pub(super) fn of(&mut self, view: View<'_>, id: (ServerId, Incarnation)) -> &mut Lease {
        self.lease_mut(id.0, id.1, view.now + view.lease)
    }

    /// Makes an incarnation send a heartbeat now.
    pub(super) fn request_report(&mut self, view: View<'_>, id: (ServerId, Incarnation)) {
        self.of(view, id).report.requested = true;
        view.polls.wake_server(id.0);
    }

    /// Makes each running server that is polling and `is_wanted` send a heartbeat. Returns those.
    pub(super) fn request_reports(
        &mut self,
        view: View<'_>,
        is_wanted: impl Fn(ServerId) -> bool,
    ) -> Vec<ServerId> {
        let mut asked = Vec::new();
        for (server, lease) in self.servers.iter_mut().filter(|(id, _)| is_wanted(**id)) {
            if lease.report.polls_until > view.now && lease.until > view.now && !lease.revoked {
                lease.report.requested = true;
                view.polls.wake_server(*server);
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

    pub(super) fn report_received(&self, server: ServerId) -> Time {
        self.servers.get(&server).map_or(Time::ZERO, |lease| lease.report.received)
    }

    /// Makes an incarnation stop serving and register again, by refusing its next heartbeat.
    pub(super) fn end(&mut self, view: View<'_>, id: (ServerId, Incarnation)) {
        self.request_report(view, id);
        self.revoke(&[id]);
    }

    /// The address and the last renewal of a server that is renewing its lease.
    pub(super) fn last_renewal(&self, view: View<'_>, id: ServerId) -> Option<(Address, Time)> {
        let server = view.map.servers.get(&id).filter(|server| server.up)?;
        let renewed = self.current_lease(id, server)?.report.received;
        // A running server renews three times per lease.
        let is_recent = renewed != Time::ZERO && view.now.since(renewed) < view.lease * 2 / 3;
        is_recent.then_some((server.address.clone()?, renewed))
    }

    /// Denies these incarnations any further lease.
    pub(super) fn revoke(&mut self, incarnations: &[(ServerId, Incarnation)]) {
        for (server, incarnation) in incarnations {
            self.lease_mut(*server, *incarnation, Time::ZERO).revoked = true;
            self.backlog.remove_head(*server);
        }
    }

    /// The lease record of the server's current incarnation.
    pub(super) fn current_lease(&self, id: ServerId, server: &Server) -> Option<&Lease> {
        self.servers.get(&id).filter(|lease| lease.incarnation == server.incarnation)
    }

    /// Whether the server has a lease, and is not about to stop.
    pub(super) fn is_running(&self, View { map, now, .. }: View<'_>, id: ServerId) -> bool {
        let lease = self.servers.get(&id);
        map.servers.get(&id).is_some_and(|it| it.up)
            && lease.is_some_and(|it| it.stop.is_none() && !it.revoked && now < it.until)
    }

    /// Whether a running server has yet to free the space of a deletion.
    pub(super) fn awaits_collection(&self, view: View<'_>) -> bool {
        self.servers.iter().any(|(id, lease)| lease.is_collecting && self.is_running(view, *id))
    }

    /// The space that the server last reported.
    pub(super) fn space(&self, id: ServerId, server: &Server) -> Space {
        self.current_lease(id, server).and_then(|lease| lease.space).unwrap_or(server.space)
    }

    /// Describes a server for operators.
    pub(super) fn info(
        &self,
        View { map, index, now, .. }: View<'_>,
        server: ServerId,
    ) -> Option<ServerInfo> {
        let row = map.servers.get(&server)?;
        let lease = self.servers.get(&server).filter(|lease| lease.incarnation == row.incarnation);
        let left = lease.map_or(Duration::ZERO, |lease| lease.until.since(now));
        let ServerLoad { groups, heads, unequal, missing } = index.load(map, server);
        Some(ServerInfo {
            server,
            address: row.address.clone(),
            incarnation: row.incarnation,
            state: match row.address {
                None => ServerState::Expected,
                Some(_) if !row.up => ServerState::Down,
                Some(_) if left.is_zero() => ServerState::Suspect,
                Some(_) if row.draining => ServerState::Draining,
                Some(_) if unequal > 0 => ServerState::Equalizing,
                Some(_) => ServerState::Up,
            },
            lease_left: left,
            space: self.space(server, row),
            dirty_bytes: lease.map_or(0, |lease| lease.dirty),
            groups,
            heads,
            unequal,
            missing,
            owed: self.backlog.bytes(server),
            pace: self.backlog.rate(server),
            weight: row.weight,
            domain: row.domain.clone(),
        })
    }

    /// Revokes and returns the incarnations to expire now, given the end of each one's time.
    ///
    /// Servers that fail together must expire together. Otherwise the last one would count as the only
    /// up-to-date member, and losing its disk would lose the data despite the other copies. While
    /// another lease is about to end, expiry is therefore delayed by half a lease.
    pub(super) fn expire(
        &mut self,
        View { now, lease, .. }: View<'_>,
        ends: &[((ServerId, Incarnation), Time)],
    ) -> Vec<(ServerId, Incarnation)> {
        if now < self.no_expiry_until {
            return Vec::new();
        }
        let about_to_end = |until: Time| now < until && until.since(now) < lease / 2;
        let delay =
            if ends.iter().any(|row| about_to_end(row.1)) { lease / 2 } else { Duration::ZERO };
        let expired: Vec<_> =
            ends.iter().filter(|row| now >= row.1 + delay).map(|row| row.0).collect();
        self.revoke(&expired);
        expired
    }
}

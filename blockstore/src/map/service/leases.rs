//! The leases of the servers, and their latest reports to the leader.

use std::{collections::BTreeSet, time::Duration};

use world::Time;

use super::{LeaderState, row_index::ServerLoad};
use crate::{
    disk::Space,
    ids::{Incarnation, ServerId},
    map::{
        api::{ServerInfo, ServerState},
        machine::{Map, Server},
    },
    protocol::link::KnownVersions,
};

/// What the requests for one pending fence share.
pub(super) struct FenceProgress {
    /// When this leader first saw the fence. A retry does not restart the wait for a silent server.
    pub(super) since: Time,
    /// The servers that have confirmed this fence ahead of an earlier one.
    pub(super) confirmed_by: BTreeSet<(ServerId, Incarnation)>,
}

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
    /// The bytes of the server's blocks. `None` until it reports them, which version 5 never does.
    pub(super) stored: Option<u64>,
    /// The version in the stamp that the server has on its disk.
    pub(super) disk_version: u64,
    /// The server has contacted this leader.
    pub(super) contacted: bool,
    /// A heartbeat has said that the incarnation supports snapshots.
    pub(super) knows_epochs: bool,
    /// The incarnation does not support spare epochs.
    pub(super) runs_earlier_release: bool,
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

impl LeaderState {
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
    pub(super) fn is_running(&self, map: &Map, id: ServerId, now: Time) -> bool {
        let lease = self.servers.get(&id);
        map.servers.get(&id).is_some_and(|it| it.up)
            && lease.is_some_and(|it| it.stop.is_none() && !it.revoked && now < it.until)
    }

    /// The space that the server last reported.
    pub(super) fn space(&self, id: ServerId, server: &Server) -> Space {
        self.current_lease(id, server).and_then(|lease| lease.space).unwrap_or(server.space)
    }

    /// Describes a server for operators.
    pub(super) fn info(
        &self,
        map: &Map,
        server: ServerId,
        load: ServerLoad,
        now: Time,
    ) -> Option<ServerInfo> {
        let row = map.servers.get(&server)?;
        let lease = self.servers.get(&server).filter(|lease| lease.incarnation == row.incarnation);
        let left = lease.map_or(Duration::ZERO, |lease| lease.until.since(now));
        let ServerLoad { groups, heads, unequal, missing } = load;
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
}

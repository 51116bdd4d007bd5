//! What servers and sessions told this leader of space and of themselves, put together for placement and for people.

use std::time::Duration;

use world::Time;

use super::Leases;
use crate::{
    disk::Space,
    ids::ServerId,
    map::{
        api::{ServerInfo, ServerState},
        machine::{Map, Server},
    },
};

impl Leases {
    /// The space of a server as it last told it.
    pub(super) fn space(&self, id: ServerId, server: &Server) -> Space {
        let lease = self.servers.get(&id).filter(|lease| lease.incarnation == server.incarnation);
        lease.and_then(|lease| lease.space).unwrap_or(server.space)
    }

    /// Notes what a session wrote just now; bytes that were written and that servers, each of which speaks once
    /// in a lease, may still count as free.
    pub(super) fn settling(&mut self, spent: u64, now: Time, lease: Duration) -> u64 {
        self.settling.retain(|(until, _)| *until > now);
        if spent > 0 {
            self.settling.push((now + lease, spent));
        }
        self.settling.iter().fold(0, |sum, (_, spent)| sum.saturating_add(*spent))
    }

    /// A server, for people.
    pub(super) fn info(&self, map: &Map, server: ServerId, now: Time) -> Option<ServerInfo> {
        let row = map.servers.get(&server)?;
        let lease = self.servers.get(&server).filter(|lease| lease.incarnation == row.incarnation);
        let left = lease.map_or(Duration::ZERO, |lease| lease.until.since(now));
        let keeps = || map.rows.iter().filter(|group| group.seat(server).is_some());
        let unequal = keeps().filter(|group| !group.equal).count() as u32;
        let missing = map.rows.iter().filter(|group| group.spare.contains(&server)).count() as u32;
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
            groups: keeps().count() as u32,
            heads: keeps().filter(|group| group.head() == Some(server)).count() as u32,
            unequal,
            missing,
            owed: self.owed.bytes(server),
            pace: self.owed.pace(server),
            weight: row.weight,
            domain: row.domain.clone(),
        })
    }
}

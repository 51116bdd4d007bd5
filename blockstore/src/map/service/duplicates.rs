//! Refuses a second block server process with the number of one that is running.
//!
//! A server that moved to another address or lost its disk looks the same at first, so the newcomer
//! waits. It is refused once the registered process has kept renewing its lease for a whole lease.

use std::collections::BTreeMap;

use world::Time;

use super::MapServer;
use crate::{
    ids::ServerId,
    map::api::MapError,
    protocol::link::{Registration, RestartState},
};

/// For how many leases the first attempt of a waiting process is remembered.
const REMEMBERED_LEASES: u32 = 10;

/// When each waiting process first tried to register, by server and registration id.
#[derive(Default)]
pub(super) struct Newcomers(BTreeMap<(ServerId, u128), Time>);

impl MapServer {
    /// Fails while another process serves under the number in `new`.
    pub(super) fn check_not_running(&self, new: &Registration) -> Result<(), MapError> {
        let id = new.server;
        let registered = self.with_map(|map| {
            let old = map.servers.get(&id).filter(|old| old.up && old.start != new.start)?;
            let address = old.address.clone()?;
            let is_other_process = match old.directory == new.directory {
                true => address != new.address,
                // The map refuses another directory that holds data.
                false => new.past == RestartState::Nothing,
            };
            is_other_process.then_some((old.incarnation, address))
        });
        let Some((incarnation, address)) = registered else { return Ok(()) };
        let (now, lease) = (self.world.clock.now(), self.config.lease);
        let mut leader = self.leader.lock();
        let record = leader.servers.get(&id).filter(|record| record.incarnation == incarnation);
        let renewed = record.map_or(Time::ZERO, |record| record.report.received);
        // A running server renews three times per lease.
        if renewed == Time::ZERO || now.since(renewed) >= lease * 2 / 3 {
            return Ok(());
        }
        leader.newcomers.0.retain(|_, first| now.since(*first) < lease * REMEMBERED_LEASES);
        let first = *leader.newcomers.0.entry((id, new.start)).or_insert(now);
        if renewed < first + lease {
            return Err(MapError::NotYet(format!(
                "block server {id} at {address} still holds its lease"
            )));
        }
        Err(MapError::Refused(format!(
            "block server {id} is already running at {address}; give this server a number of its \
             own with `plumeria server add`, or stop the other one"
        )))
    }
}

//! Finds the servers whose backfill cannot end, because they stay full or at their margins.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use world::Time;

use super::{leases::Leases, local_map::View, room::Target};
use crate::{
    ids::ServerId,
    map::{capacity::has_room, machine::Command},
};

/// Since when each server that awaits a backfill has had no room.
#[derive(Default)]
pub(super) struct FullJoiners(BTreeMap<ServerId, Time>);

impl FullJoiners {
    /// The commands that bypass the servers which have been full for `limit`.
    pub(super) fn due(&mut self, leases: &Leases, view: View<'_>, limit: Duration) -> Vec<Command> {
        let View { map, index, now, .. } = view;
        let running = map.servers.iter().filter(|(_, server)| server.up && map.keeps_copies);
        let (mut with_room, mut full) = (BTreeSet::new(), BTreeMap::new());
        for (id, server) in running {
            let Some(target) = Target::new(leases, view, *id) else { continue };
            let is_full = !has_room(leases.space(*id, server));
            if !is_full && target.is_above_margin() {
                with_room.insert(*id);
            } else if is_full && index.load(map, *id).missing > 0 || target.pause().is_some() {
                full.insert(*id, self.0.get(id).copied().unwrap_or(now));
            }
        }
        let due = full.extract_if(.., |_, since| now >= *since + limit && !with_room.is_empty());
        let due = due.map(|(server, _)| Command::Bypass { server, with_room: with_room.clone() });
        let due = due.collect();
        self.0 = full;
        due
    }
}

//! Takes the block servers of a machine in maintenance out of their chains.
//!
//! As for a slow server, the leader ends the lease and then delays the new registration. The server
//! rejoins when the maintenance ends, when it is restarted, or when a chain needs it.

use world::{Time, World};

use super::{MapServer, leases::Leases, local_map::View, peer_reports::PeerReports};
use crate::{
    bug::Bug,
    ids::ServerId,
    map::{
        Map, MapError, Setting,
        machine::{Command, Replica, Row},
    },
    protocol::link::{Registration, ReplicaState, RestartState},
};

/// The members of the chain that would keep serving without `leaving`.
fn remaining(leases: &Leases, view: View<'_>, row: &Row, leaving: &[ServerId]) -> usize {
    let serving = row.chain.iter().filter(|replica| replica.state == ReplicaState::Serving);
    let stays = |id: &ServerId| {
        !leaving.contains(id)
            && !view.map.settings.is_in_maintenance(*id)
            && leases.is_running(view, *id)
    };
    serving.map(|replica| replica.server).filter(stays).count()
}

/// Checks that each group of the `leaving` servers keeps at least half of its copies.
pub(super) fn check_can_leave(
    leases: &Leases,
    view: View<'_>,
    leaving: &[ServerId],
) -> Result<(), MapError> {
    let copies = usize::from(view.map.replication);
    let rows = leaving.iter().flat_map(|server| {
        let has_replica =
            move |row: &&Row| row.replica(*server).is_some() || row.spare.contains(server);
        view.index.rows(view.map, *server).filter(has_replica)
    });
    match rows.map(|row| remaining(leases, view, row, leaving)).min() {
        Some(fewest) if fewest < copies.div_ceil(2) => Err(MapError::NotYet(format!(
            "some data would be left with {fewest} of its {copies} copies"
        ))),
        _ => Ok(()),
    }
}

/// Whether a chain of `server` has a stalled member, and too few others to continue without that.
fn is_needed(
    reports: &PeerReports,
    View { map, index, now, .. }: View<'_>,
    server: ServerId,
) -> bool {
    let majority = usize::from(map.replication).div_ceil(2);
    let works = |replica: &&Replica| {
        !reports.is_stalled(replica.server, now) || Bug::HungCopyCounts.is_enabled()
    };
    index.rows(map, server).any(|row| row.chain.iter().filter(works).count() < majority)
}

/// The command that ends a maintenance whose time is up.
pub(super) fn end_expired(map: &Map, world: &World) -> Option<Command> {
    let now = world.clock.wall().seconds;
    let machine = map.settings.maintenance.iter().find(|it| it.until <= now)?.machine;
    Some(Command::Configure { setting: Setting::EndMaintenance(machine), now })
}

impl MapServer {
    /// Delays the registration of a server that was taken out of its chains.
    pub(super) async fn check_not_in_maintenance(
        &self,
        new: &Registration,
        deadline: Time,
    ) -> Result<(), MapError> {
        let id = new.server;
        let incarnation = self.decide(|leader, View { map, .. }| {
            let server = map.servers.get(&id).filter(|_| map.settings.is_in_maintenance(id))?;
            let is_revoked = leader.leases.current_lease(id, server).is_some_and(|it| it.revoked);
            ((is_revoked || !server.up) && map.is_next_start(new)).then_some(server.incarnation)
        });
        let Some(incarnation) = incarnation.filter(|_| new.past == RestartState::Unbroken) else {
            return Ok(());
        };
        if !self.expire_and_check_chains(id, incarnation, false, deadline).await?
            || self.decide(|leader, view| is_needed(&leader.exclusions.peer_reports, view, id))
        {
            return Ok(());
        }
        Err(MapError::NotYet(format!(
            "the machine of block server {id} is in maintenance; end that with `plumeria node \
             resume`"
        )))
    }
}

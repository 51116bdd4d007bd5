//! Refuses a second block server process with the number of one that is running.
//!
//! A server that restarted, moved to another address or lost its disk looks the same at first, so the
//! newcomer waits. It is refused once the registered process has kept renewing its lease for a whole
//! lease.
//!
//! A restart must be fast, but a clone of a virtual machine has the same directory and advertises the
//! same address. Unless the registered process is known to be gone, the leader therefore asks it for a
//! heartbeat, and admits the newcomer only if none arrives.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use world::Time;

use super::{
    LeaderState,
    leases::{Lease, Leases},
    local_map::View,
    machines::Machines,
};
use crate::{
    bug::Bug,
    ids::ServerId,
    map::{MachineReport, RefusedClone, ServerFailure, api::MapError, machine::Server},
    protocol::link::{Registration, RestartState},
};

/// For how many leases the first attempt of a waiting process is remembered.
const REMEMBERED_LEASES: u32 = 10;
/// For how many leases a refused clone is listed. A clone that is restarted is refused again by then.
const CLONE_LEASES: u32 = 3;
/// Limit on the time that a running server needs to find a new leader.
const MAX_FIRST_CONTACT_TIME: Duration = Duration::from_secs(1);

/// When each waiting process first tried to register, by server and random id.
#[derive(Default)]
struct Newcomers(BTreeMap<(ServerId, u128), Time>);

impl Newcomers {
    fn first_attempt(&mut self, process: (ServerId, u128), now: Time, lease: Duration) -> Time {
        self.0.retain(|_, first| now.since(*first) < lease * REMEMBERED_LEASES);
        *self.0.entry(process).or_insert(now)
    }
}

/// A server's poll for news. Dropping it unfinished records that the server's connection has closed.
pub(super) struct OpenPoll<'a> {
    pub(super) leader: &'a Mutex<LeaderState>,
    pub(super) server: ServerId,
    pub(super) deadline: Time,
}

impl OpenPoll<'_> {
    pub(super) const fn finish(self) {
        std::mem::forget(self);
    }
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        let mut leader = self.leader.lock();
        let lease = leader.leases.servers.get_mut(&self.server);
        if let Some(lease) = lease.filter(|lease| lease.report.polls_until == self.deadline) {
            (lease.report.polls_until, lease.report.connected_at) = (Time::ZERO, None);
        }
    }
}

/// The processes that compete with a registered one, or that cannot be kept running.
#[derive(Default)]
pub(super) struct Processes {
    newcomers: Newcomers,
    /// For each server, the address of its last refused clone, and until when that is listed.
    clones: BTreeMap<ServerId, (String, Time)>,
    pub(super) machines: Machines,
}

impl Processes {
    /// Fails while another process serves under the number in `new`.
    pub(super) fn check_not_running(
        &mut self,
        leases: &mut Leases,
        view: View<'_>,
        new: &Registration,
    ) -> Result<(), MapError> {
        let (map, id) = (view.map, new.server);
        let Some(old) = map.servers.get(&id).filter(|old| old.start != new.start) else {
            return Ok(());
        };
        if old.directory != new.directory {
            // The map refuses another directory that holds data.
            let is_empty = new.past == RestartState::Nothing;
            return if is_empty {
                self.check_newcomer(leases, view, id, new.start)
            } else {
                Ok(())
            };
        }
        if old.address.as_ref() == Some(&new.address)
            && !self.probe_predecessor(leases, view, old, new)?
        {
            return Ok(());
        }
        let result = self.check_newcomer(leases, view, id, new.start);
        let (Err(MapError::Refused(_)), Some(original)) = (&result, &old.address) else {
            return result;
        };
        tracing::warn!(server = %id, address = %new.address, "refusing a clone of a running block server");
        let until = view.now + view.lease * CLONE_LEASES;
        self.clones.insert(id, (new.address.to_string(), until));
        Err(MapError::Refused(format!(
            "block server {id} is already running at {original}, and this is a clone of it: stop \
             this server. To add this machine to the cluster, empty its directories and set it up \
             anew"
        )))
    }

    /// Whether the registered process `old` has sent a heartbeat since `new` first arrived from the
    /// same directory and address. Fails while one may still come.
    fn probe_predecessor(
        &mut self,
        leases: &mut Leases,
        view: View<'_>,
        old: &Server,
        new: &Registration,
    ) -> Result<bool, MapError> {
        if !old.up || new.past == RestartState::Unbroken || Bug::AdmitClone.is_enabled() {
            return Ok(false);
        }
        let (id, now, lease) = (new.server, view.now, view.lease);
        let Lease { stop, revoked, contacted, report, .. } =
            *leases.of(view, (id, old.incarnation));
        if stop.is_some() || revoked {
            return Ok(false);
        }
        let first = self.newcomers.first_attempt((id, new.start), now, lease);
        if report.received > first {
            return Ok(true);
        }
        // A running server renews three times per lease, even if the request does not reach it.
        let timeout = lease / 2;
        let is_polling =
            report.polls_until != Time::ZERO && now.since(report.polls_until) < timeout;
        // A server whose poll was lost in the network sends only heartbeats until that times out.
        let is_renewing = report.connected_at.is_some_and(|at| now.since(at) < timeout);
        let wait_until = if is_polling || is_renewing {
            first + timeout
        } else if !contacted && new.past == RestartState::Lost {
            view.since + timeout.min(MAX_FIRST_CONTACT_TIME)
        } else {
            Time::ZERO
        };
        if now >= wait_until {
            return Ok(false);
        }
        leases.request_report(view, (id, old.incarnation));
        Err(MapError::NotYet(format!("another process may still be running as block server {id}")))
    }

    /// Fails while the registered process of server `id` is running. `newcomer` is a random id of
    /// the other process.
    pub(super) fn check_newcomer(
        &mut self,
        leases: &Leases,
        view: View<'_>,
        id: ServerId,
        newcomer: u128,
    ) -> Result<(), MapError> {
        let Some((address, renewed)) = leases.last_renewal(view, id) else { return Ok(()) };
        let first = self.newcomers.first_attempt((id, newcomer), view.now, view.lease);
        if renewed < first + view.lease {
            return Err(MapError::NotYet(format!(
                "block server {id} at {address} still holds its lease"
            )));
        }
        Err(MapError::Refused(format!(
            "block server {id} is already running at {address}; give this server a number of its \
             own with `plumeria server add`, or stop the other one"
        )))
    }

    /// The refused clones, and the failures on all other machines. A supervisor that has given up on
    /// a block server that is running belongs to a clone.
    pub(super) fn clones_and_failures(
        &mut self,
        leases: &Leases,
        view: View<'_>,
    ) -> (Vec<RefusedClone>, Vec<ServerFailure>) {
        let now = view.now;
        let reports: Vec<MachineReport> = self.machines.current(now).cloned().collect();
        let (mut clones, mut failures) = (Vec::new(), Vec::new());
        for report in reports {
            let given_up = report.failures.iter().filter(|failure| !failure.is_restarted);
            let running = given_up
                .filter_map(|failure| failure.server)
                .filter(|server| leases.last_renewal(view, *server).is_some());
            let before = clones.len();
            clones.extend(
                running.map(|server| RefusedClone { server, address: report.address.clone() }),
            );
            if clones.len() == before {
                failures.extend(report.failures);
            }
        }
        self.clones.retain(|server, (_, until)| {
            now < *until && clones.iter().all(|clone| clone.server != *server)
        });
        for (server, (address, _)) in &self.clones {
            clones.push(RefusedClone { server: *server, address: address.clone() });
        }
        (clones, failures)
    }
}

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
use world::{Address, Time};

use super::{LeaderState, MapServer, leases::Lease, polls::Polls};
use crate::{
    bug::InternalBug,
    ids::ServerId,
    map::{MachineReport, Map, RefusedClone, ServerFailure, api::MapError, machine::Server},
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
pub(super) struct Newcomers(BTreeMap<(ServerId, u128), Time>);

impl Newcomers {
    fn first_attempt(&mut self, process: (ServerId, u128), now: Time, lease: Duration) -> Time {
        self.0.retain(|_, first| now.since(*first) < lease * REMEMBERED_LEASES);
        *self.0.entry(process).or_insert(now)
    }
}

/// For each server, the address of its last refused clone, and until when that is listed.
#[derive(Default)]
pub(super) struct Clones(BTreeMap<ServerId, (String, Time)>);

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
        let lease = leader.servers.get_mut(&self.server);
        if let Some(lease) = lease.filter(|lease| lease.report.polls_until == self.deadline) {
            (lease.report.polls_until, lease.report.connected_at) = (Time::ZERO, None);
        }
    }
}

/// The leader's knowledge of which processes run, at one moment.
pub(super) struct Processes<'a> {
    leader: &'a mut LeaderState,
    map: &'a Map,
    polls: &'a Polls,
    now: Time,
    lease: Duration,
}

impl MapServer {
    pub(super) fn with_processes<R>(&self, work: impl FnOnce(&mut Processes<'_>) -> R) -> R {
        let (now, lease, polls) = (self.world.clock.now(), self.config.lease, &self.polls);
        let leader = &mut *self.leader.lock();
        self.with_map(|map| work(&mut Processes { leader, map, polls, now, lease }))
    }
}

impl Processes<'_> {
    /// Fails while another process serves under the number in `new`.
    pub(super) fn check_not_running(&mut self, new: &Registration) -> Result<(), MapError> {
        let (map, id) = (self.map, new.server);
        let Some(old) = map.servers.get(&id).filter(|old| old.start != new.start) else {
            return Ok(());
        };
        if old.directory != new.directory {
            // The map refuses another directory that holds data.
            let is_empty = new.past == RestartState::Nothing;
            return if is_empty { self.check_newcomer(id, new.start) } else { Ok(()) };
        }
        if old.address.as_ref() == Some(&new.address) && !self.probe_predecessor(old, new)? {
            return Ok(());
        }
        let result = self.check_newcomer(id, new.start);
        let (Err(MapError::Refused(_)), Some(original)) = (&result, &old.address) else {
            return result;
        };
        tracing::warn!(server = %id, address = %new.address, "refusing a clone of a running block server");
        let until = self.now + self.lease * CLONE_LEASES;
        self.leader.clones.0.insert(id, (new.address.to_string(), until));
        Err(MapError::Refused(format!(
            "block server {id} is already running at {original}, and this is a clone of it: stop \
             this server. To add this machine to the cluster, empty its directories and set it up \
             anew"
        )))
    }

    /// Whether the registered process `old` has sent a heartbeat since `new` first arrived from the
    /// same directory and address. Fails while one may still come.
    fn probe_predecessor(&mut self, old: &Server, new: &Registration) -> Result<bool, MapError> {
        if !old.up || new.past == RestartState::Unbroken || InternalBug::AdmitClone.is_enabled() {
            return Ok(false);
        }
        let (id, now, lease) = (new.server, self.now, self.lease);
        let Lease { stop, revoked, contacted, report, .. } =
            *self.leader.lease_mut(id, old.incarnation, now + lease);
        if stop.is_some() || revoked {
            return Ok(false);
        }
        let first = self.leader.newcomers.first_attempt((id, new.start), now, lease);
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
            self.leader.since + timeout.min(MAX_FIRST_CONTACT_TIME)
        } else {
            Time::ZERO
        };
        if now >= wait_until {
            return Ok(false);
        }
        self.leader.lease_mut(id, old.incarnation, now).report.requested = true;
        self.polls.wake_server(id);
        Err(MapError::NotYet(format!("another process may still be running as block server {id}")))
    }

    /// The address and the last renewal of a server that is renewing its lease.
    pub(super) fn last_renewal(&self, id: ServerId) -> Option<(Address, Time)> {
        let server = self.map.servers.get(&id).filter(|server| server.up)?;
        let renewed = self.leader.current_lease(id, server)?.report.received;
        // A running server renews three times per lease.
        let is_recent = renewed != Time::ZERO && self.now.since(renewed) < self.lease * 2 / 3;
        Some((server.address.clone()?, renewed)).filter(|_| is_recent)
    }

    /// Fails while the registered process of server `id` is running. `newcomer` is a random id of
    /// the other process.
    pub(super) fn check_newcomer(&mut self, id: ServerId, newcomer: u128) -> Result<(), MapError> {
        let Some((address, renewed)) = self.last_renewal(id) else { return Ok(()) };
        let first = self.leader.newcomers.first_attempt((id, newcomer), self.now, self.lease);
        if renewed < first + self.lease {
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
    pub(super) fn clones_and_failures(&mut self) -> (Vec<RefusedClone>, Vec<ServerFailure>) {
        let now = self.now;
        let reports: Vec<MachineReport> = self.leader.machines.current(now).cloned().collect();
        let (mut clones, mut failures) = (Vec::new(), Vec::new());
        for report in reports {
            let given_up = report.failures.iter().filter(|failure| !failure.is_restarted);
            let running = given_up
                .filter_map(|failure| failure.server)
                .filter(|server| self.last_renewal(*server).is_some());
            let before = clones.len();
            clones.extend(
                running.map(|server| RefusedClone { server, address: report.address.clone() }),
            );
            if clones.len() == before {
                failures.extend(report.failures);
            }
        }
        self.leader.clones.0.retain(|server, (_, until)| {
            now < *until && clones.iter().all(|clone| clone.server != *server)
        });
        for (server, (address, _)) in &self.leader.clones.0 {
            clones.push(RefusedClone { server: *server, address: address.clone() });
        }
        (clones, failures)
    }
}

//! Decides whether a block server may replace its disk by an empty directory.
//!
//! The map refuses the old directory from then on. A disk is therefore replaced only if the running
//! servers have everything that it holds, with or without an operator's consent.
//!
//! A consent applies to the process that is waiting, and exists only in the leader's memory. A
//! stored one could apply to a later start at which the new disk is not mounted.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{MapServer, journals::JournalSearches, local_map::View};
use crate::{
    bug::Bug,
    ids::ServerId,
    map::{Map, api::MapError},
    protocol::{
        empty_disk::{DiskReport, DiskVerdict, EmptyDiskPolicy, WaitingServer},
        link::{Registration, RestartState},
    },
};

/// How long a server counts as waiting after its last report.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// The servers that wait for their disks.
#[derive(Default)]
pub(super) struct Waiting(BTreeMap<ServerId, Waiter>);

struct Waiter {
    report: DiskReport,
    expiry: Time,
    has_consent: bool,
}

impl Waiting {
    fn current(&mut self, now: Time) -> &mut BTreeMap<ServerId, Waiter> {
        self.0.retain(|_, waiter| now < waiter.expiry);
        &mut self.0
    }

    /// Records a report. Returns whether its process has an operator's consent.
    fn record(&mut self, report: DiskReport, now: Time) -> bool {
        let earlier = self.current(now).get(&report.server);
        let has_consent =
            earlier.is_some_and(|it| it.has_consent && it.report.process == report.process);
        self.0.insert(report.server, Waiter { report, expiry: now + REPORT_LIFETIME, has_consent });
        has_consent
    }

    pub(super) fn remove(&mut self, server: ServerId) {
        self.0.remove(&server);
    }

    pub(super) fn list(
        &mut self,
        view: View<'_>,
        journals: &JournalSearches,
    ) -> Vec<WaitingServer> {
        let describe = |(&server, waiter): (&ServerId, &Waiter)| {
            let risk = replacement_risk(view.map, journals, server);
            WaitingServer { server, found: waiter.report.found.clone(), risk }
        };
        self.current(view.now).iter().map(describe).collect()
    }
}

impl MapServer {
    /// See [`crate::map::MapService::check_disk`].
    pub(super) async fn judge_disk(
        &self,
        report: DiskReport,
        deadline: Time,
    ) -> Result<DiskVerdict, MapError> {
        self.init_leader(deadline).await?;
        // A deposed leader may not know that the server has registered.
        self.map.log.barrier(deadline).await?;
        let DiskReport { server, process, directory, policy, .. } = report;
        let registered = self.map.read(|map| map.registered_directory(server));
        let is_other = matches!(registered, Ok(Some(old)) if Some(old) != directory);
        if directory.is_some() && !is_other {
            // The directory may hold data, and the registration checks that against the map.
            return Ok(DiskVerdict::Start);
        }
        if registered?.is_none() && policy != EmptyDiskPolicy::Wait {
            return Ok(DiskVerdict::Start);
        }
        let newcomer =
            self.decide(|it, view| it.processes.check_newcomer(&it.leases, view, server, process));
        if let Err(refusal @ MapError::Refused(_)) = newcomer {
            return Err(refusal);
        }
        let is_automatic =
            policy == EmptyDiskPolicy::ReplaceIfSafe || Bug::ReplaceWithoutConsent.is_enabled();
        if is_automatic {
            self.map.read(|map| map.check_expired(server))?;
        }
        let now = self.world.clock.now();
        let has_consent = self.leader.lock().waiting.record(report, now);
        Ok(match self.map.read(|map| replacement_risk(map, &self.journals, server)) {
            Some(risk) => DiskVerdict::at_risk(&risk),
            None if is_automatic || has_consent => DiskVerdict::Start,
            None => DiskVerdict::needs_consent(server),
        })
    }

    /// See [`crate::map::MapService::replace_disk`].
    pub(super) async fn record_consent(
        &self,
        server: ServerId,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.check_leader_or_refuse(deadline).await?;
        self.map.read(|map| map.registered_directory(server))?;
        let now = self.world.clock.now();
        let is_waiting = self.leader.lock().waiting.current(now).contains_key(&server);
        if !is_waiting {
            return Err(match self.decide(|it, view| it.leases.last_renewal(view, server)) {
                Some((address, _)) => MapError::Refused(format!(
                    "block server {server} is running on its disk at {address}; mount an empty disk \
                     in its place first, or move its data with `plumeria disk replace --with`"
                )),
                None => MapError::NotYet(format!(
                    "block server {server} is not running; start it with the empty disk"
                )),
            });
        }
        self.map.read(|map| map.check_expired(server))?;
        self.map.read(|map| check_replaceable(map, &self.journals, server))?;
        let mut leader = self.leader.lock();
        if let Some(waiter) = leader.waiting.current(now).get_mut(&server)
            && !std::mem::replace(&mut waiter.has_consent, true)
        {
            tracing::info!(%server, "an operator has consented to the replacement of a disk");
        }
        Ok(())
    }

    /// See [`crate::map::MapService::check_adoption`].
    pub(super) async fn judge_adoption(
        &self,
        server: ServerId,
        directory: u128,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.init_leader(deadline).await?;
        self.map.log.barrier(deadline).await?;
        if self.map.read(|map| map.registered_directory(server))? != Some(directory) {
            return Err(MapError::Refused(format!(
                "the disk of block server {server} was replaced, so this one is out of date; empty it"
            )));
        }
        match self.decide(|it, view| it.leases.last_renewal(view, server)) {
            Some((address, _)) => Err(MapError::NotYet(format!(
                "block server {server} is running at {address}, so this disk is a copy"
            ))),
            None => Ok(()),
        }
    }
}

/// Delays a registration from a new, empty directory while the old one is needed. The server may
/// be too old to ask first, and the risk may have arisen since it asked.
pub(super) fn check_new_directory(
    map: &Map,
    journals: &JournalSearches,
    new: &Registration,
) -> Result<(), MapError> {
    let registered = map.registered_directory(new.server);
    let is_other = registered.is_ok_and(|old| old.is_some_and(|old| old != new.directory));
    if is_other && new.past == RestartState::Nothing {
        check_replaceable(map, journals, new.server)?;
    }
    Ok(())
}

fn check_replaceable(
    map: &Map,
    journals: &JournalSearches,
    server: ServerId,
) -> Result<(), MapError> {
    let Some(risk) = replacement_risk(map, journals, server) else { return Ok(()) };
    Err(MapError::NotYet(format!(
        "the disk of block server {server} cannot be replaced now, because {risk}"
    )))
}

/// What may be lost without the registered directory of `server`.
fn replacement_risk(map: &Map, journals: &JournalSearches, server: ServerId) -> Option<String> {
    map.registered_directory(server).ok()??;
    let groups = map.sole_copies(server);
    if groups > 0 {
        return Some(format!("no running server has a copy of {groups} of its groups"));
    }
    if journals.is_enabled() {
        return journals.risk(map, server);
    }
    let mut others = map.servers.iter().filter(|(id, _)| **id != server);
    let (down, _) = others.find(|(_, row)| !row.up && row.incarnation.0 > 0)?;
    Some(format!(
        "block server {down} is down too, and the two may have the only copies of recent syncs"
    ))
}

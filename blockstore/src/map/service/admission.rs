//! The leader checks each block server's claim before it answers the server, and suspends the map
//! while a running server refuses it.
//!
//! Without the suspension a wrong map would expire the servers that refuse it, and serve the volume
//! from those that cannot tell: empty servers, and servers that were down since before a copy.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{MapServer, leases::Leases, local_map::View};
use crate::{
    bug::Bug,
    ids::ServerId,
    map::{Map, api::MapError, machine::Mismatch},
    protocol::{
        identity::{Claim, MapRefusal, MapStatus},
        link::{Answer, Call, Checked, Registration, RestartState},
    },
};

/// How long a refusal counts after the server's last attempt.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(5);

/// The refusals that this leader has seen, by server and data directory, with their expiry.
#[derive(Default)]
pub(super) struct Refusals(BTreeMap<(ServerId, u128), (MapRefusal, Time)>);

impl Refusals {
    fn current(&mut self, now: Time) -> impl Iterator<Item = &MapRefusal> {
        self.0.retain(|_, (_, expiry)| now < *expiry);
        self.0.values().map(|(refusal, _)| refusal)
    }

    /// Why the map is not served, if a running block server casts doubt on it.
    pub(super) fn suspension(&mut self, now: Time) -> Option<String> {
        self.current(now).find(|refusal| refusal.suspends).map(|refusal| refusal.reason.clone())
    }

    /// Remembers a refusal and returns its message.
    fn record(
        &mut self,
        view: View<'_>,
        server: ServerId,
        directory: u128,
        mismatch: Mismatch,
    ) -> String {
        let suspends = view.map.is_doubted(mismatch, server, directory);
        let reason = mismatch.explain(server);
        let refusal = MapRefusal { server, reason: reason.clone(), suspends };
        if self.0.insert((server, directory), (refusal, view.now + REFUSAL_LIFETIME)).is_none() {
            tracing::error!(map_suspended = suspends, "{reason}");
        }
        reason
    }
}

/// Why a claim does not hold.
enum Violation {
    /// The map contradicts the server's disk.
    Disk(Mismatch),
    /// The disk agrees, but the process has the chains of another map in memory.
    Memory,
}

impl MapServer {
    /// Executes `call` if the map satisfies `claim` and is not suspended.
    pub(super) async fn admit(
        &self,
        claim: &Claim,
        mut call: Call,
        deadline: Time,
    ) -> Result<Checked, MapError> {
        self.init_leader(deadline).await?;
        let server = call.server();
        let verify = || self.decide(|it, view| verify(&it.leases, view.map, claim, &call));
        if verify().is_err() {
            // A deposed leader lags behind the block servers and must not take that for a mismatch.
            self.map.log.barrier(deadline).await?;
            match verify() {
                Ok(()) => {}
                Err(Violation::Disk(mismatch)) => {
                    let reason = self.decide(|it, view| {
                        it.refusals.record(view, server, claim.directory, mismatch)
                    });
                    return Ok(Answer::WrongMap(reason).into());
                }
                Err(Violation::Memory) => {
                    return Err(MapError::Refused(format!(
                        "the coordinators' volume map was replaced while block server {server} was \
                         running; start the server again"
                    )));
                }
            }
        }
        if let Some(reason) = self.suspension() {
            return Ok(Answer::WrongMap(reason).into());
        }
        self.check_not_rolled_back(claim, &call, deadline).await?;
        if let Call::Register(registration) = &mut call {
            self.map.read(|map| distrust_old_copy(map, claim, registration));
        }
        let known = call.known();
        if let Call::Heartbeat(heartbeat) = &call {
            let mut leader = self.leader.lock();
            let now = self.world.clock.now();
            if self.map.check(server, heartbeat.incarnation).is_ok() {
                let lease =
                    leader.leases.lease_mut(server, heartbeat.incarnation, now + self.lease());
                lease.report.connected_at = Some(now);
                let recorded = claim.recorded.map_or(0, |stamp| stamp.version);
                if recorded > lease.disk_version {
                    lease.disk_version = recorded;
                    self.disks_advanced.send_modify(|count| *count += 1);
                }
            }
        }
        let mut answer = self.answer(call, deadline).await?;
        Ok(self.map.read(|map| {
            let provisional = !map.is_in_use() && map.absent().next().is_some();
            let catalog = map.catalog_for(server, known, &mut answer);
            Checked { answer, stamp: map.stamp(), provisional, catalog }
        }))
    }

    /// See [`crate::map::MapService::status`].
    pub(super) async fn report(&self, deadline: Time) -> Result<MapStatus, MapError> {
        self.init_leader(deadline).await?;
        self.map.log.barrier(deadline).await?;
        Ok(self.decide(|leader, view @ View { map, now, .. }| {
            let (slow, filled) = leader.exclusions.reported_and_filled(now);
            let (clones, failures) = leader.processes.clones_and_failures(&leader.leases, view);
            MapStatus {
                clones,
                failures,
                reweighting: leader.balancer.estimate_reweighting(&leader.leases, view),
                maintenance: map.settings.maintenance.clone(),
                rates: map.settings.rates,
                weighs_by_size: map.settings.weighs_by_size,
                fixed_weights: map.fixed_weights().collect(),
                slow,
                broken_paths: leader.exclusions.peer_reports.broken_paths(now),
                filled,
                waiting: leader.waiting.list(view, &self.journals),
                rolled_back: leader.rolled_back.list(view),
                journal_losses: leader.blocked_recoveries.with_accepted_losses(view),
                last_loss: map.last_loss,
                room: super::room::measure(&leader.leases, view),
                paused_backfills: super::room::paused_backfills(&leader.leases, view),
                stamp: map.stamp(),
                formatted: map.is_formatted(),
                absent: map.absent().collect(),
                refusals: leader.refusals.current(now).cloned().collect(),
            }
        }))
    }
}

/// Treats a clean stop as a crash if the server has registered since. The directory may be an
/// image of a server that then ran too briefly for the map to record a disk version, and its
/// copies would otherwise overwrite those of members that have lost power.
///
/// A server records the version of its registration before it serves. One that stopped before
/// that looks the same, and loses nothing by this.
fn distrust_old_copy(map: &Map, claim: &Claim, new: &mut Registration) {
    let registered_at = map.servers.get(&new.server).map_or(0, |it| it.registered_at);
    if new.past == RestartState::Clean
        && claim.recorded.is_some_and(|stamp| stamp.version < registered_at)
        && !Bug::TrustOldCopy.is_enabled()
    {
        new.past = RestartState::Lost;
    }
}

fn verify(leases: &Leases, map: &Map, claim: &Claim, call: &Call) -> Result<(), Violation> {
    // A server that held a lease of this leader before its upgrade has served these chains.
    let served = leases.servers.get(&call.server()).is_some_and(|lease| lease.contacted);
    let samples = if served { &[] } else { &claim.samples[..] };
    if let Some(recorded) = claim.recorded {
        map.check_stamp(recorded).map_err(Violation::Disk)?;
    } else if let Call::Register(registration) = call {
        map.check_blocks(registration, samples).map_err(Violation::Disk)?;
    }
    let received = claim.received.map_or(Ok(()), |stamp| map.check_stamp(stamp));
    received.map_err(|_| Violation::Memory)
}

//! Keeps a block server out of its chains while it is slow, stalled or without space.
//!
//! The leader ends the server's lease. The server stops serving and registers again, which proves that
//! it no longer uses the lease. The leader then removes it from its chains, and delays the
//! registration until the fault has ended. No chain is left with less than half of its copies.
//! Those that are catching up count if the fault keeps them from finishing.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{
    LeaderState, MapServer,
    leases::FilledDisk,
    peer_reports::{PeerReport, Symptom},
};
use crate::{
    bug::InternalBug,
    ids::{Incarnation, ServerId},
    map::{
        Map, MapError,
        capacity::has_room,
        machine::{Command, Row},
    },
    protocol::link::{Registration, ReplicaState, RestartState, Verdict},
};

/// Each further exclusion of a process lasts at least twice as long, up to this many times.
const MAX_DOUBLINGS: u32 = 5;
/// An excluded server that has not tried to register for this long counts as down.
const MAX_SILENCE: Duration = Duration::from_secs(10);
/// How long the decision on a filled disk waits for the space reports of the other servers.
const SPACE_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a server is excluded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Reported(Symptom),
    Filled,
}

impl Cause {
    /// The shortest exclusion. A slow server may pass its probes only because it is idle.
    const fn leases(self) -> u32 {
        match self {
            Self::Reported(Symptom::Slow) => 12,
            Self::Reported(_) | Self::Filled => 1,
        }
    }

    const fn explain(self) -> &'static str {
        match self {
            Self::Reported(Symptom::Slow) => {
                "it is persistently slow; check its disk, processor and network"
            }
            Self::Reported(Symptom::Stalled) => "its disk completes no write; check the disk",
            Self::Reported(Symptom::Unreachable) => "a peer cannot reach it; check the network",
            Self::Filled => "other programs have filled its disk; remove their files",
        }
    }
}

#[derive(Clone, Copy)]
struct Exclusion {
    incarnation: Incarnation,
    cause: Cause,
    /// No backfill ends while the server is in the chain.
    stops_backfills: bool,
    /// The earliest return.
    until: Time,
    /// When the server last asked to return, or is first expected to. `None` once it has been admitted.
    last_heard: Option<Time>,
    /// The number of earlier exclusions of this process.
    repeats: u32,
}

impl Exclusion {
    fn is_active(&self, now: Time) -> bool {
        self.last_heard.is_some_and(|at| now.since(at) < MAX_SILENCE)
    }
}

/// The last exclusion of each server by this leader.
#[derive(Default)]
pub(super) struct Exclusions(BTreeMap<ServerId, Exclusion>);

impl Exclusions {
    /// The running servers that are excluded because of their peers' reports, and those with filled disks.
    pub(super) fn reported_and_filled(&self, now: Time) -> (Vec<ServerId>, Vec<ServerId>) {
        let active = self.0.iter().filter(|(_, it)| it.is_active(now)).map(|(server, _)| *server);
        active.partition(|server| self.0[server].cause != Cause::Filled)
    }
}

/// Whether a notice is recent and was not declined.
fn is_open(notice: FilledDisk, now: Time) -> bool {
    !notice.is_declined && now.since(notice.asked_at) < 2 * SPACE_REPORT_TIMEOUT
}

impl LeaderState {
    /// Whether a server without space is about to leave its chains, or has just left them.
    pub(super) fn expects_filled_disk_to_leave(&self, map: &Map, now: Time) -> bool {
        self.servers.iter().any(|(id, lease)| {
            let is_leaving =
                || lease.revoked && map.check_incarnation(*id, lease.incarnation).is_ok();
            lease.filled.is_some_and(|it| is_open(it, now) || !it.is_declined && is_leaving())
        })
    }

    /// The running servers in other failure domains than `server`.
    fn servers_elsewhere(&self, map: &Map, server: ServerId, now: Time) -> Vec<ServerId> {
        let domain = map.servers.get(&server).map(|it| &it.domain).filter(|it| !it.is_empty());
        let others =
            map.servers.iter().filter(|(id, it)| **id != server && Some(&it.domain) != domain);
        others.map(|(id, _)| *id).filter(|id| self.is_running(map, *id, now)).collect()
    }
}

/// The leader's decisions on exclusions.
pub(super) struct Excluder<'a>(pub(super) &'a MapServer);

impl Excluder<'_> {
    /// Handles a peer's report on `suspect`.
    pub(super) fn note_peer_report(
        &self,
        (reporter, incarnation): (ServerId, Incarnation),
        suspect: ServerId,
        symptom: Symptom,
    ) -> Result<Verdict, MapError> {
        self.0.check(reporter, incarnation)?;
        let row =
            self.0.with_map(|map| map.servers.get(&suspect).map(|it| (it.incarnation, it.up)));
        let now = self.0.world.clock.now();
        let mut leader = self.0.leader.lock();
        let is_excluded = leader.exclusions.0.get(&suspect).is_some_and(|it| it.is_active(now));
        let Some((incarnation, _)) = row.filter(|(_, is_up)| *is_up || is_excluded) else {
            return Ok(Verdict::Declined);
        };
        let lease = leader.lease_mut(suspect, incarnation, now + self.0.config.lease);
        let last_heard = if is_excluded { now } else { lease.report.received };
        lease.report.requested = true;
        self.0.polls.wake_server(suspect);
        let report = PeerReport { suspect, reporter, symptom };
        let is_due = leader.peer_reports.add(report, last_heard, now);
        let cause = Cause::Reported(symptom);
        let is_out =
            is_excluded || is_due && self.exclude(&mut leader, (suspect, incarnation), cause);
        Ok(if is_out { Verdict::Accepted } else { Verdict::Declined })
    }

    /// Excludes a server whose disk is filled, if new reports show that the others have space.
    pub(super) fn note_filled_disk(
        &self,
        (server, incarnation): (ServerId, Incarnation),
    ) -> Result<Verdict, MapError> {
        self.0.check(server, incarnation)?;
        let now = self.0.world.clock.now();
        let until = now + self.0.config.lease;
        let mut leader = self.0.leader.lock();
        let lease = *leader.lease_mut(server, incarnation, until);
        if lease.revoked {
            return Ok(Verdict::Accepted);
        }
        let open = lease.filled.filter(|it| is_open(*it, now));
        let asked_at = open.map_or(now, |it| it.asked_at);
        let others = self.0.with_map(|map| leader.servers_elsewhere(map, server, now));
        let leases = || others.iter().filter_map(|id| leader.servers.get(id));
        let helps = !others.is_empty()
            && leases().all(|it| it.space.is_none_or(has_room))
            && self.0.can_spare(&leader, server) != Verdict::Declined;
        let is_current = leases().all(|it| it.report.received > asked_at);
        let verdict = if helps
            && is_current
            && self.exclude(&mut leader, (server, incarnation), Cause::Filled)
        {
            Verdict::Accepted
        } else if helps && now.since(asked_at) < SPACE_REPORT_TIMEOUT {
            if open.is_none() {
                leader.request_reports(now).into_iter().for_each(|id| self.0.polls.wake_server(id));
            }
            Verdict::Pending
        } else {
            Verdict::Declined
        };
        let is_declined = verdict == Verdict::Declined;
        leader.lease_mut(server, incarnation, until).filled =
            Some(FilledDisk { asked_at, is_declined });
        Ok(verdict)
    }

    /// Begins an exclusion, if the chains can spare the server. Returns whether they can.
    fn exclude(
        &self,
        leader: &mut LeaderState,
        (server, incarnation): (ServerId, Incarnation),
        cause: Cause,
    ) -> bool {
        let now = self.0.world.clock.now();
        let stops_backfills = match cause {
            Cause::Reported(Symptom::Stalled) => true,
            // After one report, the fault may be the reporter's.
            Cause::Reported(Symptom::Unreachable) => leader.peer_reports.reporters(server) >= 2,
            Cause::Reported(Symptom::Slow) | Cause::Filled => false,
        };
        if leader.lease_mut(server, incarnation, now + self.0.config.lease).revoked
            || !self.can_continue_without(leader, server, stops_backfills)
        {
            return false;
        }
        let repeats = leader.exclusions.0.get(&server).map_or(0, |last| last.repeats + 1);
        let until = now + self.0.config.lease * (cause.leases() << repeats.min(MAX_DOUBLINGS));
        // Over a congested link, the server may learn of this only when its lease has ended.
        let last_heard = Some(now + self.0.config.lease);
        let exclusion =
            Exclusion { incarnation, cause, stops_backfills, until, last_heard, repeats };
        leader.exclusions.0.insert(server, exclusion);
        self.0.end_lease(leader, (server, incarnation));
        tracing::warn!(%server, "taking the block server out of its chains, because {}", cause.explain());
        true
    }

    fn can_continue_without(
        &self,
        leader: &LeaderState,
        server: ServerId,
        stops_backfills: bool,
    ) -> bool {
        let verdict = self.0.can_spare(leader, server);
        if verdict != Verdict::Pending || !stops_backfills {
            return verdict == Verdict::Accepted;
        }
        // As after a crash, another member becomes the source.
        let now = self.0.world.clock.now();
        self.0.with_index(|map, index| {
            index.rows(map, server).all(|row| {
                let mut others = row.chain.iter().filter(|it| it.server != server);
                others.any(|it| {
                    it.state == ReplicaState::Serving && leader.is_running(map, it.server, now)
                })
            })
        })
    }

    /// Delays the registration of an excluded server, unless it was restarted or a chain needs it.
    pub(super) async fn check_not_excluded(
        &self,
        new: &Registration,
        deadline: Time,
    ) -> Result<(), MapError> {
        let (server, now) = (new.server, self.0.world.clock.now());
        if !self.0.with_map(|map| map.is_next_start(new)) {
            return Ok(());
        }
        let exclusion = {
            let mut leader = self.0.leader.lock();
            if new.past != RestartState::Unbroken {
                leader.exclusions.0.remove(&server);
            }
            let lasts = |cause| match cause {
                _ if InternalBug::ReadmitStalledServer.is_enabled() => false,
                Cause::Reported(_) => leader.peer_reports.is_reported(server, now),
                Cause::Filled => !has_room(new.space),
            };
            let open = leader.exclusions.0.get(&server).filter(|it| it.last_heard.is_some());
            open.filter(|it| now < it.until || lasts(it.cause)).copied()
        };
        let mut delay = None;
        if let Some(Exclusion { incarnation, cause, stops_backfills, .. }) = exclusion
            && self
                .0
                .expire_and_check_chains(server, incarnation, stops_backfills, deadline)
                .await?
        {
            delay = Some(cause);
        }
        let mut leader = self.0.leader.lock();
        leader.exclusions.0.entry(server).and_modify(|it| it.last_heard = delay.map(|_| now));
        let Some(cause) = delay else {
            leader.peer_reports.forget(server);
            return Ok(());
        };
        Err(MapError::NotYet(format!(
            "block server {server} stays out of its chains, because {}. It then returns by \
             itself, or at once after a restart",
            cause.explain()
        )))
    }
}

impl MapServer {
    /// Makes an incarnation stop serving and register again.
    pub(super) fn end_lease(
        &self,
        leader: &mut LeaderState,
        (server, incarnation): (ServerId, Incarnation),
    ) {
        // Without a record, the server may hold a lease of the previous leader.
        let until = self.world.clock.now() + self.config.lease;
        // The end of the poll makes the server send a heartbeat, which is refused.
        leader.lease_mut(server, incarnation, until).report.requested = true;
        leader.revoke(&[(server, incarnation)]);
        self.polls.wake_server(server);
    }

    /// Expires an incarnation that no longer uses its lease. Returns whether all of its chains have
    /// enough copies without the server. `counts_spares` includes those that are catching up.
    pub(super) async fn expire_and_check_chains(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        counts_spares: bool,
        deadline: Time,
    ) -> Result<bool, MapError> {
        if self.check(server, incarnation).is_ok() {
            self.propose(&Command::Expire(vec![(server, incarnation)]), deadline).await?;
        }
        Ok(self.with_index(|map, index| {
            let majority = usize::from(map.replication).div_ceil(2);
            let is_up =
                |id: &&ServerId| counts_spares && map.servers.get(id).is_some_and(|it| it.up);
            let copies = |row: &Row| row.chain.len() + row.spare.iter().filter(is_up).count();
            let mut rows = index.rows(map, server);
            rows.all(|row| copies(row) >= majority && row.replica(server).is_none())
        }))
    }
}

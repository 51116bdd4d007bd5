//! Keeps a block server out of its chains while it is slow, stalled or without space.
//!
//! The leader ends the server's lease. The server stops serving and registers again, which proves that
//! it no longer uses the lease. The leader then removes it from its chains, and delays the
//! registration until the fault has ended. No chain is left with less than half of its copies.
//! Those that are catching up count if the fault keeps them from finishing.

use std::{collections::BTreeMap, time::Duration};

use world::Time;
use world::notes::{Topic, note};

use super::{
    MapServer,
    handover::can_spare,
    leases::{FilledDisk, Lease, Leases},
    local_map::View,
    peer_reports::{PeerReport, PeerReports, Symptom},
};
use crate::{
    bug::Bug,
    ids::{Incarnation, ServerId},
    map::{
        MapError,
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

#[derive(Default)]
pub(super) struct Exclusions {
    /// The last exclusion of each server by this leader.
    last: BTreeMap<ServerId, Exclusion>,
    pub(super) peer_reports: PeerReports,
}

impl Exclusions {
    /// The running servers that are excluded because of their peers' reports, and those with filled disks.
    pub(super) fn reported_and_filled(&self, now: Time) -> (Vec<ServerId>, Vec<ServerId>) {
        let active =
            self.last.iter().filter(|(_, it)| it.is_active(now)).map(|(server, _)| *server);
        active.partition(|server| self.last[server].cause != Cause::Filled)
    }

    /// Handles a peer's report on another server.
    pub(super) fn note_peer_report(
        &mut self,
        leases: &mut Leases,
        view: View<'_>,
        report: PeerReport,
    ) -> Verdict {
        let is_excluded = self.last.get(&report.suspect).is_some_and(|it| it.is_active(view.now));
        let Some(row) = view.map.servers.get(&report.suspect).filter(|it| it.up || is_excluded)
        else {
            return Verdict::Declined;
        };
        let suspect = (report.suspect, row.incarnation);
        let last_heard =
            if is_excluded { view.now } else { leases.of(view, suspect).report.received };
        leases.request_report(view, suspect);
        let is_due = self.peer_reports.add(report, last_heard, view.now);
        let cause = Cause::Reported(report.symptom);
        let is_out = is_excluded || is_due && self.exclude(leases, view, suspect, cause);
        if is_out { Verdict::Accepted } else { Verdict::Declined }
    }

    /// Excludes a server whose disk is filled, if new reports show that the others have space.
    pub(super) fn note_filled_disk(
        &mut self,
        leases: &mut Leases,
        view: View<'_>,
        sender: (ServerId, Incarnation),
    ) -> Verdict {
        let lease = *leases.of(view, sender);
        if lease.revoked {
            return Verdict::Accepted;
        }
        let open = lease.filled.filter(|it| is_open(*it, view.now));
        let asked_at = open.map_or(view.now, |it| it.asked_at);
        let others = leases_elsewhere(leases, view, sender.0);
        let helps = !others.is_empty()
            && others.iter().all(|it| it.space.is_none_or(has_room))
            && can_spare(leases, view, sender.0) != Verdict::Declined;
        let is_current = others.iter().all(|it| it.report.received > asked_at);
        let verdict = if helps && is_current && self.exclude(leases, view, sender, Cause::Filled) {
            Verdict::Accepted
        } else if helps && view.now.since(asked_at) < SPACE_REPORT_TIMEOUT {
            if open.is_none() {
                leases.request_reports(view, |_| true);
            }
            Verdict::Pending
        } else {
            Verdict::Declined
        };
        let is_declined = verdict == Verdict::Declined;
        leases.of(view, sender).filled = Some(FilledDisk { asked_at, is_declined });
        verdict
    }

    /// Begins an exclusion, if the chains can spare the server. Returns whether they can.
    fn exclude(
        &mut self,
        leases: &mut Leases,
        view: View<'_>,
        id @ (server, incarnation): (ServerId, Incarnation),
        cause: Cause,
    ) -> bool {
        let stops_backfills = match cause {
            Cause::Reported(Symptom::Stalled) => true,
            // After one report, the fault may be the reporter's.
            Cause::Reported(Symptom::Unreachable) => self.peer_reports.reporters(server) >= 2,
            Cause::Reported(Symptom::Slow) | Cause::Filled => false,
        };
        let can_continue = match can_spare(leases, view, server) {
            // As after a crash, another member becomes the source.
            Verdict::Pending if stops_backfills => has_other_sources(leases, view, server),
            verdict => verdict == Verdict::Accepted,
        };
        if leases.of(view, id).revoked || !can_continue {
            return false;
        }
        let repeats = self.last.get(&server).map_or(0, |last| last.repeats + 1);
        let until = view.now + view.lease * (cause.leases() << repeats.min(MAX_DOUBLINGS));
        // Over a congested link, the server may learn of this only when its lease has ended.
        let last_heard = Some(view.now + view.lease);
        let exclusion =
            Exclusion { incarnation, cause, stops_backfills, until, last_heard, repeats };
        self.last.insert(server, exclusion);
        leases.end(view, id);
        tracing::warn!(%server, "taking the block server out of its chains, because {}", cause.explain());
        note(
            Topic::Exclusion,
            format!("block server {server} is excluded, because {}", cause.explain()),
        );
        true
    }

    /// The exclusion that applies to a registration. A restart ends it.
    fn applying_to(&mut self, new: &Registration, now: Time) -> Option<Exclusion> {
        if new.past != RestartState::Unbroken {
            self.last.remove(&new.server);
        }
        let lasts = |cause| match cause {
            _ if Bug::ReadmitStalledServer.is_enabled() => false,
            Cause::Reported(_) => self.peer_reports.is_reported(new.server, now),
            Cause::Filled => !has_room(new.space),
        };
        let open = self.last.get(&new.server).filter(|it| it.last_heard.is_some());
        open.filter(|it| now < it.until || lasts(it.cause)).copied()
    }

    fn note_attempt(&mut self, server: ServerId, is_delayed: bool, now: Time) {
        self.last.entry(server).and_modify(|it| it.last_heard = is_delayed.then_some(now));
        if !is_delayed {
            self.peer_reports.forget(server);
        }
    }
}

/// Whether a notice is recent and was not declined.
fn is_open(notice: FilledDisk, now: Time) -> bool {
    !notice.is_declined && now.since(notice.asked_at) < 2 * SPACE_REPORT_TIMEOUT
}

/// Whether a server without space is about to leave its chains, or has just left them.
pub(super) fn expects_filled_disk_to_leave(
    leases: &Leases,
    View { map, now, .. }: View<'_>,
) -> bool {
    leases.servers.iter().any(|(id, lease)| {
        let is_leaving = || lease.revoked && map.check_incarnation(*id, lease.incarnation).is_ok();
        lease.filled.is_some_and(|it| is_open(it, now) || !it.is_declined && is_leaving())
    })
}

/// The leases of the running servers in other failure domains than `server`.
fn leases_elsewhere(leases: &Leases, view: View<'_>, server: ServerId) -> Vec<Lease> {
    let servers = &view.map.servers;
    let domain = servers.get(&server).map(|it| &it.domain).filter(|it| !it.is_empty());
    let others = servers.iter().filter(|(id, it)| **id != server && Some(&it.domain) != domain);
    let running = others.filter(|(id, _)| leases.is_running(view, **id));
    running.filter_map(|(id, _)| leases.servers.get(id).copied()).collect()
}

/// Whether each chain of `server` has another running member that is up to date.
fn has_other_sources(leases: &Leases, view: View<'_>, server: ServerId) -> bool {
    view.index.rows(view.map, server).all(|row| {
        let mut others = row.chain.iter().filter(|it| it.server != server);
        others.any(|it| it.state == ReplicaState::Serving && leases.is_running(view, it.server))
    })
}

impl MapServer {
    /// Delays the registration of an excluded server, unless it was restarted or a chain needs it.
    pub(super) async fn check_not_excluded(
        &self,
        new: &Registration,
        deadline: Time,
    ) -> Result<(), MapError> {
        let (server, now) = (new.server, self.world.clock.now());
        if !self.map.read(|map| map.is_next_start(new)) {
            return Ok(());
        }
        let mut exclusion = self.leader.lock().exclusions.applying_to(new, now);
        if let Some(Exclusion { incarnation, stops_backfills, .. }) = exclusion
            && !self.expire_and_check_chains(server, incarnation, stops_backfills, deadline).await?
        {
            exclusion = None;
        }
        self.leader.lock().exclusions.note_attempt(server, exclusion.is_some(), now);
        let Some(Exclusion { cause, .. }) = exclusion else { return Ok(()) };
        Err(MapError::NotYet(format!(
            "block server {server} stays out of its chains, because {}. It then returns by \
             itself, or at once after a restart",
            cause.explain()
        )))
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
        if self.map.check(server, incarnation).is_ok() {
            self.propose(&Command::Expire(vec![(server, incarnation)]), deadline).await?;
        }
        Ok(self.map.with_index(|map, index| {
            let majority = usize::from(map.replication).div_ceil(2);
            let is_up =
                |id: &&ServerId| counts_spares && map.servers.get(id).is_some_and(|it| it.up);
            let copies = |row: &Row| row.chain.len() + row.spare.iter().filter(is_up).count();
            let mut rows = index.rows(map, server);
            rows.all(|row| copies(row) >= majority && row.replica(server).is_none())
        }))
    }
}

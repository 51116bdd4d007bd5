//! Keeps a persistently slow block server out of its chains for a while.
//!
//! Once two peers report the server, the leader ends its lease. The server stops serving and
//! registers again, which proves that it no longer uses the lease. The leader then removes it from its
//! chains, and delays the registration.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{LeaderState, MapServer};
use crate::{
    ids::{Incarnation, ServerId},
    map::{MapError, machine::Command},
    protocol::link::{Registration, RestartState, Verdict},
};

/// The number of peers that must agree. One alone may have a bad link.
const MIN_REPORTERS: usize = 2;
/// How long a report counts. A peer repeats its report every second or two.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);
/// The first exclusion lasts this many leases. Each further one lasts twice as long, up to
/// [`MAX_DOUBLINGS`] times.
const EXCLUSION_LEASES: u32 = 12;
const MAX_DOUBLINGS: u32 = 5;

#[derive(Clone, Copy)]
struct Exclusion {
    incarnation: Incarnation,
    until: Time,
    /// The number of earlier exclusions of this process.
    repeats: u32,
}

/// The reports and exclusions that this leader knows.
#[derive(Default)]
pub(super) struct SlowServers {
    /// The time of the last report, by suspect and reporter.
    reports: BTreeMap<(ServerId, ServerId), Time>,
    exclusions: BTreeMap<ServerId, Exclusion>,
}

impl SlowServers {
    /// The servers that are excluded now.
    pub(super) fn excluded(&self, now: Time) -> Vec<ServerId> {
        self.exclusions.iter().filter(|(_, it)| now < it.until).map(|(server, _)| *server).collect()
    }

    /// Records a report, and returns the number of current reports of `suspect`.
    fn add_report(&mut self, suspect: ServerId, reporter: ServerId, now: Time) -> usize {
        self.reports.retain(|_, at| now.since(*at) < REPORT_LIFETIME);
        self.reports.insert((suspect, reporter), now);
        self.reports.keys().filter(|(server, _)| *server == suspect).count()
    }
}

impl MapServer {
    /// Handles a report that `suspect` is slow.
    pub(super) fn note_slow_peer(
        &self,
        (reporter, incarnation): (ServerId, Incarnation),
        suspect: ServerId,
    ) -> Result<Verdict, MapError> {
        self.check(reporter, incarnation)?;
        let running = self
            .with_map(|map| map.servers.get(&suspect).filter(|it| it.up).map(|it| it.incarnation));
        let Some(incarnation) = running else { return Ok(Verdict::Declined) };
        let now = self.world.clock.now();
        let mut leader = self.leader.lock();
        if leader.slow.add_report(suspect, reporter, now) < MIN_REPORTERS
            || leader.lease_mut(suspect, incarnation, now + self.config.lease).revoked
            || self.can_spare(&leader, suspect) != Verdict::Accepted
        {
            return Ok(Verdict::Declined);
        }
        let repeats = leader.slow.exclusions.get(&suspect).map_or(0, |last| last.repeats + 1);
        let duration = self.config.lease * (EXCLUSION_LEASES << repeats.min(MAX_DOUBLINGS));
        leader
            .slow
            .exclusions
            .insert(suspect, Exclusion { incarnation, until: now + duration, repeats });
        self.end_lease(&mut leader, (suspect, incarnation));
        tracing::warn!(
            server = %suspect,
            seconds = duration.as_secs(),
            "block server is persistently slow; taking it out of its chains. Check its disk, \
             processor and network"
        );
        Ok(Verdict::Accepted)
    }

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
    /// enough members without the server.
    pub(super) async fn expire_and_check_chains(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        deadline: Time,
    ) -> Result<bool, MapError> {
        if self.check(server, incarnation).is_ok() {
            self.propose(&Command::Expire(vec![(server, incarnation)]), deadline).await?;
        }
        Ok(self.with_index(|map, index| {
            let majority = usize::from(map.replication).div_ceil(2);
            let mut rows = index.rows(map, server);
            rows.all(|row| row.chain.len() >= majority && row.replica(server).is_none())
        }))
    }

    /// Delays the registration of an excluded server, unless it was restarted or a chain needs it.
    pub(super) async fn check_not_slow(
        &self,
        new: &Registration,
        deadline: Time,
    ) -> Result<(), MapError> {
        let (server, now) = (new.server, self.world.clock.now());
        let Some(exclusion) = self.leader.lock().slow.exclusions.get(&server).copied() else {
            return Ok(());
        };
        if new.past != RestartState::Unbroken {
            self.leader.lock().slow.exclusions.remove(&server);
            return Ok(());
        }
        if now >= exclusion.until || !self.with_map(|map| map.is_next_start(new)) {
            return Ok(());
        }
        if !self.expire_and_check_chains(server, exclusion.incarnation, deadline).await? {
            self.leader
                .lock()
                .slow
                .exclusions
                .insert(server, Exclusion { until: now, ..exclusion });
            return Ok(());
        }
        Err(MapError::NotYet(format!(
            "block server {server} was persistently slow, and stays out of its chains for another \
             {} s; check its disk, processor and network, and restart it to rejoin at once",
            exclusion.until.since(now).as_secs()
        )))
    }
}

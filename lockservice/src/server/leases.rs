//! The leases that a leader keeps in memory, measured by its own clock.
//!
//! Once the leader decides to expire a session it never renews that session again, because the
//! expiry command may already be in flight.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use world::Time;

use crate::{
    bug::Bug,
    protocol::{
        message::{Renewal, SessionRow},
        name::SessionId,
        service::Reports,
    },
};

/// How soon to propose an expiry again if it has not taken effect.
const EXPIRY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct Lease {
    until: Time,
    renewed: Time,
    /// When the client last renewed after it had missed a renewal.
    returned: Option<Time>,
    /// The payload of the last renewal.
    renewal: Renewal,
    /// The leader has decided to expire the session and refuses renewals.
    expiring: bool,
}

impl Lease {
    fn new(until: Time) -> Self {
        Self {
            until,
            renewed: Time::ZERO,
            returned: None,
            renewal: Renewal::default(),
            expiring: false,
        }
    }

    fn is_overdue(&self, now: Time, lease: Duration) -> bool {
        self.expiring || self.until.since(now) < lease / 2
    }
}

/// Leases by session.
#[derive(Default)]
pub struct Leases(BTreeMap<SessionId, Lease>);

impl Leases {
    /// Drops all leases at a change of term.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Starts the lease of a new session.
    pub fn begin(&mut self, session: SessionId, until: Time) {
        self.0.entry(session).or_insert_with(|| Lease::new(until));
    }

    /// Extends the lease from `now`, which must not precede the renewal's arrival. Returns false if
    /// the session is expiring.
    pub fn renew(
        &mut self,
        session: SessionId,
        now: Time,
        lease: Duration,
        renewal: Renewal,
    ) -> bool {
        let until = now + lease;
        self.begin(session, until);
        match self.0.get_mut(&session) {
            Some(held) if !held.expiring => {
                // A client whose renewals are all late must count as a waiter at times.
                let is_repeated =
                    now <= held.until && held.returned.is_some_and(|at| now.since(at) < 2 * lease);
                let has_returned = held.is_overdue(now, lease) && !is_repeated;
                let returned = if has_returned { Some(now) } else { held.returned };
                *held = Lease { until, renewed: now, returned, renewal, expiring: false };
                true
            }
            Some(_) | None => false,
        }
    }

    /// Returns the sessions whose lease has expired. Also gives a full lease to each of `live` that
    /// has none, and drops the leases of all other sessions.
    pub fn sweep(&mut self, now: Time, lease: Duration, live: &[SessionId]) -> Vec<SessionId> {
        self.sweep_except(now, lease, live, &BTreeSet::new())
    }

    /// As [`Leases::sweep`], but the sessions in `kept` may still renew.
    pub(super) fn sweep_except(
        &mut self,
        now: Time,
        lease: Duration,
        live: &[SessionId],
        kept: &BTreeSet<SessionId>,
    ) -> Vec<SessionId> {
        let mut expired = Vec::new();
        let mut old = std::mem::take(&mut self.0);
        for &session in live {
            let first = if Bug::NoFirstLease.is_enabled() { Duration::ZERO } else { lease };
            let mut held = old.remove(&session).unwrap_or_else(|| Lease::new(now + first));
            if held.until < now && !kept.contains(&session) {
                held.expiring = true;
                // Report the session again later, in case the expiry command is lost.
                held.until = now + lease.min(EXPIRY_RETRY_INTERVAL);
                expired.push(session);
            }
            self.0.insert(session, held);
        }
        expired
    }

    /// The time since the lease of `session` ended, if it has ended and may still be renewed.
    pub(super) fn silent_for(&self, session: SessionId, now: Time) -> Option<Duration> {
        let lease = self.0.get(&session).filter(|lease| !lease.expiring && lease.until < now)?;
        Some(now.since(lease.until))
    }

    /// Whether this leader has renewed the lease of `session`.
    pub(super) fn was_renewed(&self, session: SessionId) -> bool {
        self.0.get(&session).is_some_and(|lease| lease.renewed != Time::ZERO)
    }

    /// Extends the lease of `session` to `until`, if it was running at the time `valid_at`.
    pub(super) fn extend(&mut self, session: SessionId, valid_at: Time, until: Time) {
        let lease = self.0.get_mut(&session);
        if let Some(lease) = lease.filter(|lease| !lease.expiring && lease.until >= valid_at) {
            lease.until = lease.until.max(until);
        }
    }

    /// Whether `session` has missed a renewal, and is therefore likely to expire.
    pub(super) fn is_overdue(&self, session: SessionId, now: Time, lease: Duration) -> bool {
        self.0.get(&session).is_some_and(|it| it.is_overdue(now, lease))
    }

    /// When `session` becomes overdue, unless it renews.
    pub(super) fn overdue_at(&self, session: SessionId, lease: Duration) -> Time {
        self.0.get(&session).map_or(Time::NEVER, |it| it.until - lease / 2)
    }

    /// Whether `session` is overdue, or was less than a lease ago.
    pub(super) fn was_cut_off(&self, session: SessionId, now: Time, lease: Duration) -> bool {
        let was_overdue = |it: &Lease| {
            it.is_overdue(now, lease) || it.returned.is_some_and(|at| now.since(at) < lease)
        };
        self.0.get(&session).is_some_and(was_overdue) && !Bug::FirstBackExpiresOthers.is_enabled()
    }

    /// Refuses further renewals of `session`. The current lease runs to its end, because the client
    /// may use its locks until then.
    pub(crate) fn stop_renewing(&mut self, session: SessionId, now: Time) {
        if let Some(lease) = self.0.get_mut(&session).filter(|lease| !lease.expiring) {
            lease.expiring = true;
            if Bug::DoomedAtOnce.is_enabled() {
                lease.until = now;
            }
        }
    }

    /// Whether `session` renewed after `since` and reported no revocation in progress.
    pub(crate) fn reports_no_revocation(&self, session: SessionId, since: Time) -> bool {
        self.0
            .get(&session)
            .is_some_and(|lease| lease.renewed > since && lease.renewal.flushing == 0)
    }

    /// Whether all of `sessions` have renewed at or after `since`.
    pub(crate) fn all_renewed(&self, sessions: &[SessionId], since: Time) -> bool {
        sessions.iter().all(|session| self.0.get(session).is_none_or(|l| l.renewed >= since))
    }

    pub(crate) fn fill_rows_with(&self, rows: &mut [SessionRow], reports: &Reports, now: Time) {
        for row in rows {
            if let Some(lease) = self.0.get(&row.session).filter(|lease| !lease.expiring) {
                row.lease_left = lease.until.since(now);
                row.report_version = lease.renewed.0;
                if *reports != Reports::Omitted {
                    row.report.clone_from(&lease.renewal.report);
                }
                row.flushing = lease.renewal.flushing;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Leases;
    use crate::protocol::{message::Renewal, name::SessionId};
    use std::time::Duration;
    use world::Time;

    const LEASE: Duration = Duration::from_secs(30);
    const ONE: SessionId = SessionId(1);

    #[test]
    fn new_leader_grants_a_full_lease() {
        let mut leases = Leases::default();
        let start = Time(1_000_000_000_000);
        assert!(leases.sweep(start, LEASE, &[ONE]).is_empty());
        assert!(leases.sweep(start + LEASE, LEASE, &[ONE]).is_empty());
        let after = start + LEASE + Duration::from_nanos(1);
        assert_eq!(leases.sweep(after, LEASE, &[ONE]), [ONE]);
    }

    #[test]
    fn fenced_session_keeps_its_current_lease() {
        let mut leases = Leases::default();
        let start = Time(1_000_000_000_000);
        assert!(leases.renew(ONE, start, LEASE, Renewal::default()));
        leases.stop_renewing(ONE, start);
        assert!(!leases.renew(ONE, start + LEASE / 2, LEASE, Renewal::default()));
        assert!(leases.sweep(start + LEASE, LEASE, &[ONE]).is_empty());
        let after = start + LEASE + Duration::from_nanos(1);
        assert_eq!(leases.sweep(after, LEASE, &[ONE]), [ONE]);
    }

    #[test]
    fn expiring_session_cannot_renew() {
        let mut leases = Leases::default();
        let start = Time(1_000_000_000_000);
        assert!(leases.renew(ONE, start, LEASE, Renewal::default()));
        assert_eq!(leases.sweep(start + LEASE * 2, LEASE, &[ONE]), [ONE]);
        assert!(!leases.renew(ONE, start + LEASE * 2, LEASE, Renewal::default()));
    }
}

//! The leader lease: a period, on the leader's own clock, in which no other leader can be elected
//! (thesis, section 6.4.1).
//!
//! A member that replies to a round received it after the round was *sent*. From then on the member
//! grants no vote for `election_min` on its own clock, even across a restart or a term change; the
//! same holds for the leader. The lease therefore starts at the send time and is shortened by the
//! allowed clock drift. A leadership transfer revokes the lease, because members grant that vote at
//! once. A clock that goes backwards resets the lease.

use std::collections::VecDeque;
use std::time::Duration;

use crate::ids::Round;

#[derive(Default)]
pub(crate) struct Lease {
    /// The send time of each unconfirmed round.
    sent: VecDeque<(Round, Duration)>,
    /// The send time of the newest confirmed round.
    start: Option<Duration>,
    /// No lease is granted for the rest of this term.
    revoked: bool,
}

impl Lease {
    /// Records the send time of a new round.
    pub(crate) fn begin(&mut self, round: Round, sent: Duration) {
        self.sent.push_back((round, sent));
    }

    /// Extends the lease after a quorum has replied to `round`.
    pub(crate) fn confirm(&mut self, round: Round) {
        while let Some((_, sent)) = self.sent.pop_front_if(|(begun, _)| *begun <= round) {
            self.start = Some(sent);
        }
    }

    /// Returns the expiry time of a lease of duration `length`.
    pub(crate) fn end(&self, length: Duration) -> Option<Duration> {
        self.start.filter(|_| !self.revoked).map(|start| start + length)
    }

    /// Disables leases for this term, because another member may now become leader at any time.
    pub(crate) fn revoke(&mut self) {
        self.revoked = true;
    }

    /// Discards all recorded times, after the clock went backwards.
    pub(crate) fn reset(&mut self) {
        self.sent.clear();
        self.start = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Lease {
        fn is_valid(&self, now: Duration, length: Duration) -> bool {
            self.end(length).is_some_and(|end| now < end)
        }
    }

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn lease_starts_when_round_is_sent() {
        let mut lease = Lease::default();
        lease.begin(Round(1), 100 * MS);
        lease.begin(Round(2), 140 * MS);
        assert!(!lease.is_valid(150 * MS, 100 * MS));
        lease.confirm(Round(1));
        assert!(lease.is_valid(199 * MS, 100 * MS));
        assert!(!lease.is_valid(200 * MS, 100 * MS));
        lease.confirm(Round(2));
        assert!(lease.is_valid(239 * MS, 100 * MS));
        lease.begin(Round(3), 180 * MS);
        lease.reset();
        lease.confirm(Round(3));
        assert!(!lease.is_valid(181 * MS, 100 * MS), "the round was sent before the clock jumped");
        lease.begin(Round(4), 190 * MS);
        lease.confirm(Round(4));
        assert!(lease.is_valid(191 * MS, 100 * MS));
        lease.revoke();
        assert!(!lease.is_valid(191 * MS, 100 * MS));
    }
}

//! Decides when a busy mount keeps a contended lock for a turn. Otherwise two mounts that change
//! one directory would complete only a few operations for each handover.

use std::{collections::BTreeMap, time::Duration};

use lockservice::Name;
use world::Time;

use crate::turn::turn_length;

/// How long an interruption is remembered.
const LIFETIME: Duration = Duration::from_secs(1);

/// The revocations without a turn after one that the mount did not use.
const SKIPPED_TURNS: u32 = 4;

struct Interruption {
    at: Time,
    /// The time that the revocation took.
    cost: Duration,
    uses: u64,
    /// The revocations, including the next one, that get no turn.
    skips: u32,
}

/// The locks whose last revocation made an operation on this mount wait.
#[derive(Default)]
pub(crate) struct Turns(BTreeMap<Name, Interruption>);

impl Turns {
    /// Records the end of a revocation that took `cost`.
    pub(crate) fn on_revoked(&mut self, name: Name, is_awaited: bool, cost: Duration, now: Time) {
        let skips = self.0.get(&name).map_or(0, |last| last.skips.saturating_sub(1));
        self.0.retain(|other, it| *other != name && now.since(it.at) < LIFETIME);
        if is_awaited {
            self.0.insert(name, Interruption { at: now, cost, uses: 0, skips });
        }
    }

    pub(crate) fn on_use(&mut self, name: Name) {
        if let Some(interruption) = self.0.get_mut(&name) {
            interruption.uses += 1;
        }
    }

    /// Records that a turn has only delayed the revocation in progress.
    pub(crate) fn on_unused_turn(&mut self, name: Name) {
        if let Some(interruption) = self.0.get_mut(&name) {
            interruption.skips = SKIPPED_TURNS + 1;
        }
    }

    /// The turn for a lock that is being revoked: about the time that it takes to move the lock
    /// away and back. Mounts that use a lock one after the other get none.
    pub(crate) fn length(&self, name: Name, at_least: Duration, now: Time) -> Option<Duration> {
        let last = self.0.get(&name).filter(|it| it.skips == 0 && now.since(it.at) < LIFETIME)?;
        Some(turn_length(last.cost, at_least))
    }

    /// A number that grows with each use of the lock.
    pub(crate) fn uses(&self, name: Name) -> u64 {
        self.0.get(&name).map_or(0, |it| it.uses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::turn::MAX_TURN;

    #[test]
    fn unused_turn_suspends_the_next_ones() {
        let mut turns = Turns::default();
        let name = Name(1);
        let cost = Duration::from_millis(3);
        turns.on_revoked(name, true, cost, Time::ZERO);
        turns.on_unused_turn(name);
        for revocation in 0..=SKIPPED_TURNS {
            turns.on_revoked(name, true, cost, Time::ZERO);
            assert_eq!(turns.length(name, cost, Time::ZERO).is_some(), revocation == SKIPPED_TURNS);
        }
    }

    #[test]
    fn only_a_recent_interruption_earns_a_turn() {
        let mut turns = Turns::default();
        let name = Name(1);
        let ms = Duration::from_millis;
        turns.on_revoked(name, true, ms(3), Time::ZERO);
        assert_eq!(turns.length(name, ms(8), Time::ZERO), Some(ms(12)));
        assert_eq!(turns.length(name, ms(8), Time::ZERO + LIFETIME), None);
        turns.on_revoked(name, true, ms(900), Time::ZERO);
        assert_eq!(turns.length(name, ms(8), Time::ZERO), Some(MAX_TURN));
        turns.on_revoked(name, false, ms(3), Time::ZERO);
        assert_eq!(turns.length(name, ms(8), Time::ZERO), None);
    }
}

//! The appends that this mount sends to other mounts, and when it takes the lock instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use lockservice::SessionId;
use world::Time;

use crate::layout::geometry::InodeNo;

/// A holder that was not used for this long is looked up again, because a request to a dead one
/// waits for its recovery.
const ROUTE_LIFETIME: Duration = Duration::from_secs(1);
/// The mount takes the lock after this many appends in a row for which the lock is better.
const MAX_STREAK: u32 = 8;

/// The mount that holds a file's lock exclusively.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Holder {
    pub session: SessionId,
    /// Its journal slot.
    pub slot: u32,
}

struct Route {
    holder: Holder,
    /// When the last append returned.
    used: Time,
    /// The end of the last record in the file.
    end: u64,
    streak: u32,
}

#[derive(Default)]
pub(crate) struct ForwardedAppends {
    routes: BTreeMap<InodeNo, Route>,
    /// The holders' slots that have a request in flight. Each has one receipt for this mount.
    in_flight: BTreeSet<u32>,
    last_sequence: u64,
    /// The number of appends that another mount has performed.
    pub completed: u64,
    /// The number of appends that were repeated because their holder died.
    pub repeated: u64,
}

impl ForwardedAppends {
    /// The holder that took the last record of `ino`, if that was recently.
    pub(crate) fn holder(&self, ino: InodeNo, now: Time) -> Option<Holder> {
        let route = self.routes.get(&ino).filter(|route| now.since(route.used) < ROUTE_LIFETIME);
        route.map(|route| route.holder)
    }

    /// Whether the next append to `ino` should take the lock. Starts a new count if so.
    pub(crate) fn take_streak(&mut self, ino: InodeNo) -> bool {
        self.routes.get(&ino).is_some_and(|route| route.streak >= MAX_STREAK)
            && self.routes.remove(&ino).is_some()
    }

    /// Returns the sequence number for a request to `slot`, or `None` while one is in flight.
    pub(crate) fn begin(&mut self, slot: u32) -> Option<u64> {
        self.in_flight.insert(slot).then(|| {
            self.last_sequence += 1;
            self.last_sequence
        })
    }

    pub(crate) fn end(&mut self, slot: u32) {
        self.in_flight.remove(&slot);
    }

    /// Records an append of `bytes` that took the time `during`. The lock is better if no other mount
    /// appends, or if this mount and the holder both append without a pause and so need turns.
    pub(crate) fn on_appended(
        &mut self,
        ino: InodeNo,
        bytes: Range<u64>,
        holder: Holder,
        is_holder_busy: bool,
        during: Range<Time>,
    ) {
        self.completed += 1;
        let last = self.routes.get(&ino).filter(|last| {
            let is_busy = during.start.since(last.used) < during.end.since(during.start);
            last.end == bytes.start || (is_busy && is_holder_busy)
        });
        let streak = last.map_or(0, |last| last.streak + 1);
        self.routes.insert(ino, Route { holder, used: during.end, end: bytes.end, streak });
    }

    pub(crate) fn forget(&mut self, ino: InodeNo) {
        self.routes.remove(&ino);
    }

    pub(crate) fn tick(&mut self, now: Time) {
        self.routes.retain(|_, route| now.since(route.used) < ROUTE_LIFETIME);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::{
        layout::receipt::{AppendId, Receipt},
        sharing::{
            message::append::Append,
            state::appends::served::{Arrival, Outcome, ServedAppends},
        },
        state::LARGE_COUNTS,
    };

    #[test]
    fn appends_of_ten_years_apply_once() {
        const SLOT: u32 = 3;
        for start in LARGE_COUNTS {
            let mut appender =
                ForwardedAppends { last_sequence: start, ..ForwardedAppends::default() };
            let mut holder = ServedAppends::default();
            for offset in 1..=3 {
                let sequence = appender.begin(SLOT).unwrap();
                let sent = Append { grant: start, sequence, ..Append::default() };
                let received = Append::decode(&sent.encode_to_vec()[..]).unwrap();
                let id = AppendId { grant: received.grant, sequence: received.sequence };
                assert_eq!(id, AppendId { grant: start, sequence: start + offset });
                assert_eq!(holder.begin(SLOT, id), Some(Arrival::New));
                let receipt = Receipt { id, offset };
                assert_eq!(Receipt::decode(&receipt.encode()), Some(receipt));
                let outcome = Outcome::Appended { offset, is_busy: false };
                holder.finish(SLOT, outcome);
                assert_eq!(holder.begin(SLOT, id), Some(Arrival::Repeated(outcome)));
                let previous = AppendId { sequence: sequence - 1, ..id };
                assert_eq!(holder.begin(SLOT, previous), Some(Arrival::Outdated));
                appender.end(SLOT);
            }
        }
    }
}

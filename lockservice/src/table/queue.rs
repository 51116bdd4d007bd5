//! The waiting acquires, indexed by arrival, session and range so that no lookup scans them all.
//!
//! Waiters with an identical `need` share a *wait list*. Lists are grouped into size classes by the
//! power of two that bounds their length. Within a class, a list that overlaps a span starts at
//! most one class length before the span, which bounds the search.

use std::collections::{BTreeMap, BTreeSet};

use super::visits;
use crate::protocol::{
    message::{Acquire, Ticket},
    name::{Mode, Name, SessionId, Span},
};

/// A waiting acquire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Waiter {
    pub(crate) session: SessionId,
    pub(crate) request: Acquire,
}

/// The queue positions of the waiters for one range.
#[derive(Default)]
pub(crate) struct WaitList {
    shared: BTreeSet<u64>,
    exclusive: BTreeSet<u64>,
}

impl WaitList {
    /// The positions of the waiters for `mode`.
    pub(crate) fn of(&self, mode: Mode) -> &BTreeSet<u64> {
        match mode {
            Mode::Shared => &self.shared,
            Mode::Exclusive => &self.exclusive,
        }
    }

    fn of_mut(&mut self, mode: Mode) -> &mut BTreeSet<u64> {
        match mode {
            Mode::Shared => &mut self.shared,
            Mode::Exclusive => &mut self.exclusive,
        }
    }

    /// The first position at or after `position`.
    fn next(&self, position: u64) -> Option<u64> {
        let shared = self.shared.range(position..).next();
        let exclusive = self.exclusive.range(position..).next();
        shared.into_iter().chain(exclusive).min().copied()
    }

    fn is_empty(&self) -> bool {
        self.shared.is_empty() && self.exclusive.is_empty()
    }
}

/// All waiters.
#[derive(Default)]
pub(crate) struct Queue {
    /// The position of the next waiter. Positions increase and give the arrival order.
    next: u64,
    waiters: BTreeMap<u64, Waiter>,
    sessions: BTreeSet<(SessionId, u64)>,
    counts: BTreeMap<SessionId, usize>,
    /// The wait lists by size class, then by range.
    wait_lists: BTreeMap<u32, BTreeMap<(Name, Name), WaitList>>,
}

/// The smallest `class` such that the length of `need` is at most `2^class`.
fn class(need: Span) -> u32 {
    u64::BITS - (need.end().0 - need.start().0 - 1).leading_zeros()
}

impl Queue {
    /// The position of the next waiter.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Restores the next position from a checkpoint.
    pub(crate) fn set_next(&mut self, next: u64) {
        self.next = next;
    }

    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn push(&mut self, waiter: Waiter) -> u64 {
        let position = self.next;
        self.next += 1;
        self.insert(position, waiter);
        position
    }

    /// Inserts a waiter at `position`.
    pub(crate) fn insert(&mut self, position: u64, waiter: Waiter) {
        let need = waiter.request.need;
        let wait_lists = self.wait_lists.entry(class(need)).or_default();
        let list = wait_lists.entry((need.start(), need.end())).or_default();
        list.of_mut(waiter.request.mode).insert(position);
        self.sessions.insert((waiter.session, position));
        *self.counts.entry(waiter.session).or_default() += 1;
        self.waiters.insert(position, waiter);
    }

    pub(crate) fn remove(&mut self, position: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&position)?;
        self.sessions.remove(&(waiter.session, position));
        if let Some(count) = self.counts.get_mut(&waiter.session) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&waiter.session);
            }
        }
        let need = waiter.request.need;
        let wait_lists = self.wait_lists.get_mut(&class(need))?;
        if let Some(list) = wait_lists.get_mut(&(need.start(), need.end())) {
            list.of_mut(waiter.request.mode).remove(&position);
            if list.is_empty() {
                wait_lists.remove(&(need.start(), need.end()));
            }
        }
        if wait_lists.is_empty() {
            self.wait_lists.remove(&class(need));
        }
        Some(waiter)
    }

    pub(crate) fn get(&self, position: u64) -> Option<&Waiter> {
        visits::count();
        self.waiters.get(&position)
    }

    /// Iterates over all waiters in arrival order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Waiter)> {
        self.waiters
            .iter()
            .inspect(|_| visits::count())
            .map(|(&position, waiter)| (position, waiter))
    }

    /// Iterates over the waiters before `position`, in arrival order.
    pub(crate) fn before(&self, position: u64) -> impl Iterator<Item = &Waiter> {
        self.waiters.range(..position).inspect(|_| visits::count()).map(|(_, waiter)| waiter)
    }

    /// Iterates over the waiters of `session`, in arrival order.
    pub(crate) fn of(&self, session: SessionId) -> impl Iterator<Item = (u64, &Waiter)> {
        self.sessions
            .range((session, 0)..=(session, u64::MAX))
            .filter_map(|&(_, position)| self.get(position).map(|waiter| (position, waiter)))
    }

    /// The number of waiters of `session`.
    pub(crate) fn count(&self, session: SessionId) -> usize {
        self.counts.get(&session).copied().unwrap_or_default()
    }

    /// The position of the waiter with `ticket`.
    pub(crate) fn find(&self, session: SessionId, ticket: Ticket) -> Option<u64> {
        self.of(session)
            .find(|(_, waiter)| waiter.request.ticket == ticket)
            .map(|(position, _)| position)
    }

    /// Iterates over the wait lists that overlap `within`.
    pub(crate) fn wait_lists(&self, within: Span) -> impl Iterator<Item = (Span, &WaitList)> {
        self.wait_lists.iter().flat_map(move |(&class, wait_lists)| {
            let longest = 1_u64.checked_shl(class).unwrap_or(u64::MAX);
            let from = Name(within.start().0.saturating_sub(longest));
            wait_lists.range((from, Name(0))..(within.end(), Name(0))).filter_map(
                move |(&(start, end), list)| {
                    visits::count();
                    Span::new(start, end).filter(|need| need.overlaps(within)).map(|n| (n, list))
                },
            )
        })
    }

    /// The first waiter for exactly `need` at or after `position`.
    pub(crate) fn next_in_list(&self, need: Span, position: u64) -> Option<(u64, &Waiter)> {
        visits::count();
        let list = self.wait_lists.get(&class(need))?.get(&(need.start(), need.end()))?;
        let position = list.next(position)?;
        self.waiters.get(&position).map(|waiter| (position, waiter))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Queue, Waiter, class};
    use crate::{
        Mode, Name, SessionId, Span,
        protocol::message::{Acquire, Ticket},
    };

    fn span(start: u64, end: u64) -> Span {
        Span::new(Name(start), Name(end)).unwrap()
    }

    fn waiter(need: Span, mode: Mode) -> Waiter {
        let request = Acquire { ticket: Ticket(0), need, wish: need, mode, wait: true };
        Waiter { session: SessionId(1), request }
    }

    #[test]
    fn size_class_is_ceil_log2() {
        for (len, expected) in [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (u64::MAX, 64)] {
            assert_eq!(class(span(0, len)), expected, "{len}");
        }
    }

    proptest! {
        #[test]
        fn overlap_lookup_matches_a_full_scan(
            needs in prop::collection::vec((0..200_u64, 1..90_u64), 0..60),
            removed in prop::collection::vec(0..60_u64, 0..20),
            (start, len) in (0..250_u64, 1..120_u64),
        ) {
            let mut queue = Queue::default();
            for (start, len) in &needs {
                queue.push(waiter(span(*start, start + len), Mode::Shared));
            }
            for position in removed {
                queue.remove(position);
            }
            let within = span(start, start + len);
            let mut found: Vec<Span> = queue.wait_lists(within).map(|(need, _)| need).collect();
            found.sort();
            let mut expected: Vec<Span> =
                queue.iter().map(|(_, w)| w.request.need).filter(|n| n.overlaps(within)).collect();
            expected.sort();
            expected.dedup();
            prop_assert_eq!(found, expected);
        }
    }
}

//! A queue of events in simulated time. Events with equal times keep their insertion order.

use std::{collections::BTreeMap, time::Duration};

/// Pending events, ordered by time and then by insertion.
#[derive(Debug)]
pub(crate) struct EventQueue<T> {
    entries: BTreeMap<(Duration, u64), T>,
    inserted: u64,
}

impl<T> Default for EventQueue<T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), inserted: 0 }
    }
}

impl<T> EventQueue<T> {
    /// Schedules `event` for the time `at`.
    pub(crate) fn push(&mut self, at: Duration, event: T) {
        self.inserted += 1;
        self.entries.insert((at, self.inserted), event);
    }

    /// Returns the time of the earliest event.
    pub(crate) fn next_time(&self) -> Option<Duration> {
        self.entries.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes the earliest event and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(Duration, T)> {
        self.entries.pop_first().map(|((at, _), event)| (at, event))
    }

    /// Removes the earliest event if it is due by `now`.
    pub(crate) fn pop_due(&mut self, now: Duration) -> Option<T> {
        self.next_time().filter(|at| *at <= now)?;
        self.pop().map(|(_, event)| event)
    }

    /// Drops the events that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.entries.retain(|_, event| keep(event));
    }

    /// Removes all events, in order.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.entries).into_values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, EventQueue};

    #[test]
    fn equal_times_keep_insertion_order() {
        let (soon, later) = (Duration::from_millis(1), Duration::from_millis(2));
        let mut queue = EventQueue::default();
        queue.push(later, 'c');
        queue.push(soon, 'a');
        queue.push(soon, 'b');
        assert_eq!(queue.next_time(), Some(soon));
        assert_eq!(
            (queue.pop_due(soon), queue.pop_due(soon), queue.pop_due(soon)),
            (Some('a'), Some('b'), None)
        );
        assert_eq!(queue.pop(), Some((later, 'c')));
        assert!(queue.is_empty());
    }
}

//! Records which files' locks this mount loses to other mounts, and which ones it is waiting for.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use crate::layout::geometry::InodeNo;

/// Revocations are counted in periods of this length. A ranking covers the current period and the
/// previous one.
const PERIOD: Duration = Duration::from_secs(300);
/// The most files that are counted in one period.
const MAX_FILES: usize = 1024;

/// Statistics for operators. The waits also decide which locks get a turn.
#[derive(Default)]
pub(crate) struct Contention {
    /// The number of the current period.
    period: u64,
    current: BTreeMap<InodeNo, u64>,
    previous: BTreeMap<InodeNo, u64>,
    /// The number of operations that wait for each file's lock.
    waiting: BTreeMap<InodeNo, u32>,
}

impl Contention {
    pub(crate) fn record_revocation(&mut self, ino: InodeNo, now: Time) {
        self.advance(now);
        if self.current.len() >= MAX_FILES && !self.current.contains_key(&ino) {
            // As in the Misra-Gries algorithm, a scan of many files cannot displace a frequent one.
            self.current.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
            return;
        }
        *self.current.entry(ino).or_default() += 1;
    }

    /// At most `limit` files with their numbers of revocations, highest first.
    pub(crate) fn most_revoked(&mut self, limit: usize, now: Time) -> Vec<(InodeNo, u64)> {
        self.advance(now);
        let mut totals = self.previous.clone();
        self.current.iter().for_each(|(ino, count)| *totals.entry(*ino).or_default() += count);
        let mut ranking: Vec<_> = totals.into_iter().collect();
        ranking.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        ranking.truncate(limit);
        ranking
    }

    pub(crate) fn begin_wait(&mut self, ino: InodeNo) {
        *self.waiting.entry(ino).or_default() += 1;
    }

    /// Tolerates a wait that began before a failure reset the state.
    pub(crate) fn end_wait(&mut self, ino: InodeNo) {
        if let Some(count) = self.waiting.remove(&ino).filter(|count| *count > 1) {
            self.waiting.insert(ino, count - 1);
        }
    }

    pub(crate) fn is_awaited(&self, ino: InodeNo) -> bool {
        self.waiting.contains_key(&ino)
    }

    pub(crate) fn awaited(&self) -> impl Iterator<Item = InodeNo> {
        self.waiting.keys().copied()
    }

    fn advance(&mut self, now: Time) {
        let period = now.as_duration().as_secs() / PERIOD.as_secs();
        if period > self.period {
            let ended = std::mem::take(&mut self.current);
            self.previous = if period == self.period + 1 { ended } else { BTreeMap::new() };
            self.period = period;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_file_outlasts_a_scan_and_then_ages_out() {
        let mut contention = Contention::default();
        let hot = InodeNo(1);
        for number in 2..10_000 {
            contention.record_revocation(InodeNo(number), Time::ZERO);
            if number % 100 == 0 {
                contention.record_revocation(hot, Time::ZERO);
            }
        }
        assert!(contention.current.len() <= MAX_FILES);
        let ranking = contention.most_revoked(1, Time::ZERO + PERIOD);
        assert!(matches!(ranking[..], [(ino, 80..=99)] if ino == hot), "{ranking:?}");
        assert_eq!(contention.most_revoked(1, Time::ZERO + PERIOD * 2), []);
    }
}

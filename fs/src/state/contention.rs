//! Records which files' locks this mount loses to other mounts, and which ones it is waiting for.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use world::Time;

use crate::layout::{geometry::InodeNo, inode::Timestamp};

/// Revocations are counted in periods of this length. A ranking covers the current period and the
/// previous one.
const PERIOD: Duration = Duration::from_secs(300);
/// The most files that are counted in one period.
const MAX_FILES: usize = 1024;
/// Fewer revocations show no pattern.
const MIN_MOVES: u64 = 20;
/// A file is mostly read if its lock moves this often for each change. One commit of a database can
/// move it several times.
const MOVES_PER_RARE_CHANGE: u64 = 10;

/// Why a lock keeps moving. If mounts see different patterns, the first one here is the most exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SharingPattern {
    /// Programs read a file that they have opened for reading and writing.
    ReadersWithWriteAccess,
    /// Several mounts use a file that keeps changing.
    ChangingFile,
    /// Several mounts use a directory that keeps changing.
    ChangingDirectory,
}

impl SharingPattern {
    /// The cause, and what a user can do about it.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::ReadersWithWriteAccess => {
                "programs that only read the file have it open for writing too: open it read-only, \
                 in SQLite with file:NAME?mode=ro"
            }
            Self::ChangingFile => {
                "several machines use the file while it changes: give each writer a file of its own, \
                 and open it read-only elsewhere"
            }
            Self::ChangingDirectory => {
                "several machines use the directory while it changes: give each machine a directory \
                 of its own to write in"
            }
        }
    }
}

/// A file whose lock keeps moving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MovingLock {
    /// The file.
    pub ino: InodeNo,
    /// The revocations in the last five to ten minutes.
    pub moves: u64,
    /// Their cause.
    pub pattern: SharingPattern,
}

/// What a mount knows about a file when its lock is revoked.
#[derive(Clone, Copy)]
pub(crate) struct Sighting {
    pub ctime: Timestamp,
    pub is_directory: bool,
    /// The file has data, and a program here has it open for reading and writing.
    pub is_read_exclusively: bool,
}

/// The revocations of one file.
#[derive(Clone, Copy, Default)]
struct Moves {
    count: u64,
    /// Those before which the file had changed, on any mount.
    after_change: u64,
    /// Those at which it was [read exclusively](Sighting::is_read_exclusively).
    while_read_exclusively: u64,
    latest: Option<Sighting>,
}

impl Moves {
    fn record(&mut self, sighting: Option<Sighting>) {
        self.count += 1;
        let Some(sighting) = sighting else { return };
        let earlier = self.latest.replace(sighting);
        self.after_change += u64::from(earlier.is_some_and(|it| it.ctime != sighting.ctime));
        self.while_read_exclusively += u64::from(sighting.is_read_exclusively);
    }

    fn add(&mut self, later: Self) {
        self.count += later.count;
        self.after_change += later.after_change;
        self.while_read_exclusively += later.while_read_exclusively;
        self.latest = later.latest.or(self.latest);
    }

    /// `None` if the cause is on another mount, or if the file only serves as a lock.
    fn pattern(self) -> Option<SharingPattern> {
        if self.latest?.is_directory {
            Some(SharingPattern::ChangingDirectory)
        } else if self.after_change * MOVES_PER_RARE_CHANGE >= self.count {
            Some(SharingPattern::ChangingFile)
        } else {
            (2 * self.while_read_exclusively >= self.count)
                .then_some(SharingPattern::ReadersWithWriteAccess)
        }
    }
}

/// Statistics for operators. The waits also decide which locks get a turn.
#[derive(Default)]
pub(crate) struct Contention {
    /// The number of the current period.
    period: u64,
    current: BTreeMap<InodeNo, Moves>,
    previous: BTreeMap<InodeNo, Moves>,
    /// The number of operations that wait for each file's lock.
    waiting: BTreeMap<InodeNo, u32>,
}

impl Contention {
    pub(crate) fn record_revocation(
        &mut self,
        ino: InodeNo,
        sighting: Option<Sighting>,
        now: Time,
    ) {
        self.advance(now);
        if self.current.len() >= MAX_FILES && !self.current.contains_key(&ino) {
            // As in the Misra-Gries algorithm, a scan of many files cannot displace a frequent one.
            self.current.retain(|_, moves| {
                moves.count -= 1;
                moves.count > 0
            });
            return;
        }
        self.current.entry(ino).or_default().record(sighting);
    }

    /// At most `limit` files with their numbers of revocations, highest first.
    pub(crate) fn most_revoked(&mut self, limit: usize, now: Time) -> Vec<(InodeNo, u64)> {
        self.ranking(limit, now).into_iter().map(|(ino, moves)| (ino, moves.count)).collect()
    }

    /// Those of [`Self::most_revoked`] that show a pattern.
    pub(crate) fn moving_locks(&mut self, limit: usize, now: Time) -> Vec<MovingLock> {
        let explain = |(ino, moves): (InodeNo, Moves)| {
            let pattern = moves.pattern().filter(|_| moves.count >= MIN_MOVES)?;
            Some(MovingLock { ino, moves: moves.count, pattern })
        };
        self.ranking(limit, now).into_iter().filter_map(explain).collect()
    }

    fn ranking(&mut self, limit: usize, now: Time) -> Vec<(InodeNo, Moves)> {
        self.advance(now);
        let mut totals = self.previous.clone();
        self.current.iter().for_each(|(ino, moves)| totals.entry(*ino).or_default().add(*moves));
        let mut ranking: Vec<_> = totals.into_iter().collect();
        ranking.sort_by_key(|(_, moves)| std::cmp::Reverse(moves.count));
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
    fn pattern_follows_from_changes_and_access() {
        use SharingPattern::*;
        // The moves, the moves for each change, and the other two facts of a sighting.
        for (moves, per_change, is_directory, is_read_exclusively, expected) in [
            (100, 1000, false, true, Some(ReadersWithWriteAccess)),
            (100, 50, false, true, Some(ReadersWithWriteAccess)),
            (100, 4, false, true, Some(ChangingFile)),
            (100, 1, false, false, Some(ChangingFile)),
            (100, 1, true, false, Some(ChangingDirectory)),
            (100, 1000, false, false, None),
            (5, 1, false, true, None),
        ] {
            let mut contention = Contention::default();
            for number in 0..moves {
                let ctime = Timestamp { seconds: number / per_change, nanos: 0 };
                let sighting = Some(Sighting { ctime, is_directory, is_read_exclusively });
                let now = Time::ZERO + PERIOD * u32::from(number >= moves / 2);
                contention.record_revocation(InodeNo(7), sighting, now);
            }
            let found = contention.moving_locks(1, Time::ZERO + PERIOD).pop();
            assert_eq!(found.map(|it| it.pattern), expected, "{moves}, {per_change}");
        }
    }

    #[test]
    fn frequent_file_outlasts_a_scan_and_then_ages_out() {
        let mut contention = Contention::default();
        let hot = InodeNo(1);
        for number in 2..10_000 {
            contention.record_revocation(InodeNo(number), None, Time::ZERO);
            if number % 100 == 0 {
                contention.record_revocation(hot, None, Time::ZERO);
            }
        }
        assert!(contention.current.len() <= MAX_FILES);
        let ranking = contention.most_revoked(1, Time::ZERO + PERIOD);
        assert!(matches!(ranking[..], [(ino, 80..=99)] if ino == hot), "{ranking:?}");
        assert_eq!(contention.most_revoked(1, Time::ZERO + PERIOD * 2), []);
    }
}

//! Explains the locks that keep moving, in a client's log and in its lease renewals.

use std::{collections::BTreeMap, time::Duration};

use fs::{InodeNo, MovingLock, SharingPattern};
use world::Time;

/// The key of the [`Patterns`] in the stats of a lease renewal.
pub const PATTERNS_KEY: &str = "sharing_patterns";
/// A lock that has moved this often in five to ten minutes is worth a warning.
const MOVES_TO_WARN: u64 = 100;
/// A workload may share a file on purpose, so its warning is repeated only after this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Why the lock of each inode keeps moving.
pub type Patterns = BTreeMap<u64, SharingPattern>;

/// The files that the log has named lately.
#[derive(Default)]
pub(crate) struct Warnings(BTreeMap<InodeNo, Time>);

impl Warnings {
    /// Logs those of `locks` that are due. `paths` has the known paths by inode number.
    pub(crate) fn log(&mut self, locks: &[MovingLock], paths: &BTreeMap<u64, String>, now: Time) {
        for MovingLock { ino, moves, pattern } in self.take_due(locks, now) {
            let path = paths.get(&ino.0).cloned().unwrap_or_else(|| format!("inode {}", ino.0));
            let remedy = pattern.remedy();
            tracing::warn!(
                path,
                moves,
                remedy,
                "a lock keeps moving between machines, which is slow"
            );
        }
    }

    fn take_due(&mut self, locks: &[MovingLock], now: Time) -> Vec<MovingLock> {
        self.0.retain(|_, logged| now.since(*logged) < WARNING_INTERVAL);
        let is_due = |it: &MovingLock| it.moves >= MOVES_TO_WARN && !self.0.contains_key(&it.ino);
        let due: Vec<_> = locks.iter().copied().filter(is_due).collect();
        self.0.extend(due.iter().map(|it| (it.ino, now)));
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_file_is_named_once_an_hour() {
        let mut warnings = Warnings::default();
        let warns = [(0, 30), (1, 300), (2, 900), (60, 900), (61, 900)].map(|(minute, moves)| {
            let lock = MovingLock { ino: InodeNo(7), moves, pattern: SharingPattern::ChangingFile };
            !warnings.take_due(&[lock], Time::ZERO + Duration::from_secs(60 * minute)).is_empty()
        });
        assert_eq!(warns, [false, true, false, false, true]);
    }
}

//! The length of a turn, for the locks of inodes and for advisory locks alike.

use std::time::Duration;

/// A turn lasts this many times as long as it took to move the lock.
pub(crate) const COST_FACTOR: u32 = 4;
pub(crate) const MAX_TURN: Duration = Duration::from_millis(50);

/// How long a busy mount keeps a lock that took `cost` to move. `shortest` is the configured minimum.
pub(crate) fn turn_length(cost: Duration, shortest: Duration) -> Duration {
    (cost * COST_FACTOR).min(MAX_TURN).max(shortest)
}

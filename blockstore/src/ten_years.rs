//! Start values for tests of counters in a long-running cluster.

/// A counter passes 2^32 with its second step from the first value, and 2^55 from the second one.
/// 2^55 exceeds ten years at 100 million steps a second.
pub(crate) const COUNTER_STARTS: [u64; 2] = [(1 << 32) - 2, (1 << 55) - 2];

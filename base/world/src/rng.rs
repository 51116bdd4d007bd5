//! Randomness: seeds for the state machines, new identifiers, and delays at fault points.

use std::time::Duration;

/// A source of random numbers.
pub trait Rng: Send + Sync {
    /// Fills `bytes` with random bytes.
    fn fill(&self, bytes: &mut [u8]);

    /// Returns a uniformly distributed number.
    fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns the delay to inject at the fault point `point`. Only a simulation injects delays.
    fn fault_delay(&self, _point: &'static str) -> Option<Duration> {
        None
    }
}

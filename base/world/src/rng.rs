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
    #[expect(deprecated, reason = "an implementation may override the old name")]
    fn fault_delay(&self, point: &'static str) -> Option<Duration> {
        self.hold_up(point)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `next_u64`")]
    fn roll(&self) -> u64 {
        self.next_u64()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `fault_delay`")]
    fn hold_up(&self, _point: &'static str) -> Option<Duration> {
        None
    }
}

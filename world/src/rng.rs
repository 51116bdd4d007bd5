//! Randomness: seeds for the pure machines, fresh identifiers, and the whims of a simulated world. What they identify, and
//! who is held up, is not known here.

use std::time::Duration;

/// Where random numbers come from.
pub trait Dice: Send + Sync {
    /// Fills `bytes` with random bytes.
    fn fill(&self, bytes: &mut [u8]);

    /// A random number.
    fn roll(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// How long whoever comes to this point of the code is held up. The real world holds nobody up.
    fn hold_up(&self, point: &'static str) -> Option<Duration> {
        let _ = point;
        None
    }
}

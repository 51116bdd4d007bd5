//! Decides what a torn cut keeps.

use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};

/// A seeded random number generator.
pub(crate) struct Rng(SplitMix64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        let mut stream = SplitMix64::seed_from_u64(seed);
        // Earlier releases skip the first number, and a seed must repeat their cuts.
        stream.next_u64();
        Self(stream)
    }

    /// Returns a number below `count`, which must not be zero.
    pub(crate) fn pick(&mut self, count: usize) -> usize {
        (self.0.next_u64() % count as u64) as usize
    }

    /// Returns true with a probability of `percent` in 100.
    pub(crate) fn chance(&mut self, percent: u8) -> bool {
        self.pick(100) < usize::from(percent)
    }
}

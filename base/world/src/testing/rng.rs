//! Random numbers that are the same in every run.

use parking_lot::Mutex;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};

use crate::Rng;

pub(crate) struct SeededRng(Mutex<SplitMix64>);

impl SeededRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Mutex::new(SplitMix64::seed_from_u64(seed)))
    }

    /// Takes the seed from `PLUMERIA_SEED`, if that is set.
    pub(crate) fn from_environment() -> Self {
        let seed = std::env::var("PLUMERIA_SEED").ok().and_then(|seed| seed.parse().ok());
        Self::new(seed.unwrap_or(0))
    }
}

impl Rng for SeededRng {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill_bytes(bytes);
    }
}

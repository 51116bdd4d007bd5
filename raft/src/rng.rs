//! The seeded RNG for election timeouts and incarnation ids.
//!
//! SplitMix64 is implemented here because a seed must give the same run on every machine and
//! release.

use std::time::Duration;

pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a duration in `from..to`, with microsecond resolution.
    pub(crate) fn between(&mut self, from: Duration, to: Duration) -> Duration {
        let span = u64::try_from(to.saturating_sub(from).as_micros()).unwrap_or(u64::MAX).max(1);
        from + Duration::from_micros(self.next_u64() % span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_seeded_and_uniform() {
        let (from, to) = (Duration::from_millis(150), Duration::from_millis(300));
        let draw = |seed| {
            let mut rng = Rng::new(seed);
            (0..100).map(|_| rng.between(from, to)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1), draw(1));
        let differ = draw(1).iter().zip(draw(2)).filter(|(a, b)| **a != *b).count();
        assert!(differ > 95, "{differ} of 100 differ");
        assert!(draw(3).iter().all(|time| (from..to).contains(time)));
        let late = draw(4).iter().filter(|time| **time > (from + to) / 2).count();
        assert!((30..70).contains(&late), "{late} of 100 in the second half");
    }
}

//! The pauses between the attempts of an operation that keeps failing.

use std::time::Duration;

use crate::{World, rng::Rng};

/// A pause that doubles after each attempt, up to a limit. A random part of up to a half is left out,
/// so that operations which have failed together do not retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    next: Duration,
    limit: Duration,
}

impl Backoff {
    /// Starts at `first`.
    #[must_use]
    pub const fn new(first: Duration, limit: Duration) -> Self {
        Self { next: first, limit }
    }

    /// The state after so many further attempts.
    #[must_use]
    pub fn after(self, attempts: u32) -> Self {
        let next = self.next.saturating_mul(2_u32.saturating_pow(attempts));
        Self { next: next.min(self.limit), ..self }
    }

    /// Returns the pause before the next attempt.
    pub fn next_pause(&mut self, rng: &dyn Rng) -> Duration {
        let half = self.next / 2;
        *self = self.after(1);
        half + half * u32::from(rng.next_u64() as u8) / u32::from(u8::MAX)
    }

    /// Waits until the next attempt.
    pub async fn wait(&mut self, world: &World) {
        world.clock.sleep(self.next_pause(world.rng())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Constant(u8);

    impl Rng for Constant {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    #[test]
    fn pauses_double_up_to_the_limit() {
        let start = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
        for (random, expected) in [(0, [1, 2, 4, 5, 5]), (u8::MAX, [2, 4, 8, 10, 10])] {
            let mut backoff = start;
            assert_eq!([(); 5].map(|()| backoff.next_pause(&Constant(random)).as_secs()), expected);
            assert_eq!(backoff, start.after(u32::MAX));
        }
    }
}

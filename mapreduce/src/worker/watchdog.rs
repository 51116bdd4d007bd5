//! Whose turn it is on the thread of a native task: a function's of the job, or the framework's, which the function calls
//! to read, write or count. A function whose turn never ends cannot be told from one that works long, except by time. What the
//! function does is not known here.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use world::World;

use crate::{data::shuffle::order::Partition, error::Error};

/// How often it is looked whether the turn has changed, at most and at least.
const LOOKS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Turns so far; the functions' are the odd ones. Only the thread itself changes it, several times for each record: it
/// costs as little as can be.
#[derive(Default)]
pub(crate) struct Turns(AtomicU64);

impl Turns {
    fn pass(&self) {
        self.0.store(self.0.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Does `work` of the other side: of a function where the framework is at its turn, of the framework where a function is.
    #[inline(always)]
    pub(crate) fn pass_to<T>(&self, work: impl FnOnce() -> T) -> T {
        self.pass();
        let done = work();
        self.pass();
        done
    }

    /// Ready when a function has been at its turn for `limit`: it has neither read, written nor counted anything. Time that the
    /// framework takes is nobody's fault.
    pub(crate) async fn overdue(&self, world: &World, limit: Duration) {
        if limit.is_zero() {
            return std::future::pending().await;
        }
        let (mut seen, mut since) = (self.0.load(Ordering::Relaxed), world.clock.now());
        loop {
            let now = world.clock.now();
            let turn = self.0.load(Ordering::Relaxed);
            if turn != seen || turn.is_multiple_of(2) {
                (seen, since) = (turn, now);
            } else if now.since(since) >= limit {
                return;
            }
            world.clock.sleep_until(now + (limit / 8).clamp(LOOKS.0, LOOKS.1)).await;
        }
    }
}

/// A partitioner of the job.
pub(crate) struct Spreads {
    pub(crate) partition: Arc<dyn Partition>,
    pub(crate) turns: Arc<Turns>,
}

impl Partition for Spreads {
    fn of(&self, key: &[u8], partitions: u32) -> Result<u32, Error> {
        self.turns.pass_to(|| self.partition.of(key, partitions))
    }

    fn of_hashed(&self, key: &[u8], hash: u64, partitions: u32) -> Result<u32, Error> {
        self.turns.pass_to(|| self.partition.of_hashed(key, hash, partitions))
    }
}

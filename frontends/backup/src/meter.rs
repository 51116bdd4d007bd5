//! Reports the progress of a transfer, and limits its rate.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::{Time, World};

/// The idle time that a transfer may make up for at full speed.
const MAX_BURST: Duration = Duration::from_secs(1);

/// Receives the progress of a command.
pub trait Progress: Send + Sync {
    /// A step with `total` units of work begins.
    fn begin(&self, step: Step, total: u64);
    /// The current step has done `units` more.
    fn advance(&self, units: u64);
}

/// A part of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Copies or compares data. The unit is a byte of the volume.
    Copy,
    /// Reads the indexes of the backups, and perhaps their data. The unit is an index.
    Scan,
}

/// Ignores the progress.
impl Progress for () {
    fn begin(&self, _: Step, _: u64) {}
    fn advance(&self, _: u64) {}
}

/// The observer and the rate limit of one command.
#[derive(Clone)]
pub struct Meter {
    pub(crate) progress: Arc<dyn Progress>,
    bytes_per_second: Option<NonZeroU64>,
    /// When the bytes so far are within the limit.
    due: Arc<Mutex<Option<Time>>>,
}

impl Meter {
    /// `bytes_per_second` limits the data that moves to or from the repository.
    #[must_use]
    pub fn new(progress: Arc<dyn Progress>, bytes_per_second: Option<NonZeroU64>) -> Self {
        Self { progress, bytes_per_second, due: Arc::default() }
    }

    /// Waits until the limit allows `bytes` more.
    pub(crate) async fn throttle(&self, world: &World, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let now = world.clock.now();
        let cost = Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
        let due = {
            let mut due = self.due.lock();
            let start = due.map_or(now, |due| due.max(now - MAX_BURST));
            *due.insert(start + cost)
        };
        if due > now {
            world.clock.sleep_until(due).await;
        }
    }
}

impl Default for Meter {
    fn default() -> Self {
        Self::new(Arc::new(()), None)
    }
}

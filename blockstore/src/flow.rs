//! How fast the data of a client moves, for the layers that size their own queues by it.

use std::time::Duration;

use world::Time;

/// The direction of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the servers.
    Read,
    /// To the servers.
    Write,
}

/// What a client has measured in one direction.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    /// The bytes per second that the links and the servers deliver. Never zero.
    pub rate: u64,
    /// How long a large request takes, with its time in queues.
    pub latency: Duration,
    /// When the last such request succeeded.
    pub advanced: Time,
}

impl Flow {
    /// The bytes that move in `time`.
    #[must_use]
    pub fn bytes_in(self, time: Duration) -> u64 {
        (self.rate as f64 * time.as_secs_f64()) as u64
    }
}

//! Metrics: their definitions, the instruments that record them, and their Prometheus text form.
//!
//! There is no global registry, because one process may run several servers. Each component owns
//! its instruments, and adds their values to a [`Snapshot`] on request.

pub mod catalog;
mod histogram;
mod recent;
mod snapshot;
mod text;
pub mod waits;

pub use histogram::{Distribution, Histogram};
pub use recent::Recent;
pub use snapshot::Snapshot;
pub use text::CONTENT_TYPE;

use prometheus::core::{Atomic as _, AtomicU64};

/// A count that only increases.
pub struct Counter(AtomicU64);

impl Default for Counter {
    fn default() -> Self {
        Self(AtomicU64::new(0))
    }
}

impl Counter {
    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.inc_by(amount);
    }

    /// The current count.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.get()
    }
}

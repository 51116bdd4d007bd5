//! Test doubles for all crates: a fake clock, a faulty disk, and a runtime with virtual time.

mod clock;
mod disk;
pub(crate) mod link;
pub(crate) mod net;
pub(crate) mod rng;
pub(crate) mod simulate;
mod threads;

pub use clock::FakeClock;
pub use disk::{Call, FaultyDisk, Operation};
pub use simulate::{simulate, simulate_from};

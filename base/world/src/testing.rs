//! Test doubles for all crates: a fake clock, a faulty disk, and a runtime with virtual time.

mod clock;
mod disk;
mod simulate;

pub use clock::FakeClock;
pub use disk::{Call, FaultyDisk, Operation};
pub use simulate::{simulate, simulate_from};

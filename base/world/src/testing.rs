//! Test doubles for all crates: a fake clock, a faulty disk, and a runtime with virtual time.

mod clock;
mod disk;
pub(crate) mod link;
pub(crate) mod net;
pub(crate) mod rng;
pub(crate) mod simulate;
mod threads;
mod waits;

pub use clock::FakeClock;
pub use disk::{Call, FaultyDisk, Operation};
pub use link::{Link, LinkTraffic};
pub use macros::virtual_time;
pub use simulate::{simulate, simulate_from};
pub use waits::{
    DEADLINE, block_until, eventually, run_in_virtual_time, seeded, sleep, test_world, timeout,
};

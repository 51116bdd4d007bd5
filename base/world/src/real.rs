//! The production implementation, on tokio and rustix.
//!
//! Only this module may use the clock, file and spawn calls that `clippy.toml` disallows.
#![expect(
    clippy::disallowed_methods,
    reason = "this module wraps the disallowed calls for all other crates"
)]

pub(crate) mod clock;
pub(crate) mod crash;
pub(crate) mod descriptors;
mod direct;
pub(crate) mod disk;
pub mod heap;
pub(crate) mod known_hosts;
pub(crate) mod net;
mod owner;
mod private;
pub(crate) mod process;
mod resident;
pub(crate) mod resolve;
pub(crate) mod rng;
mod sharing;
pub(crate) mod task;
mod temporary;
pub(crate) mod used_files;
pub(crate) mod user;

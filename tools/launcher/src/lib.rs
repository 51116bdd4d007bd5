//! Starts clusters of real processes for the mounted tests and the benchmarks.
//!
//! A [`Launcher`] owns a scratch directory, and the processes and mounts in it. The caller supplies
//! the configuration files. The crate knows `plumeria` only by its command line, so it can also
//! run the binary of another release.
#![expect(clippy::disallowed_methods, reason = "the launcher drives real processes and files")]

mod cluster;
mod mounts;
mod network;
mod process;
mod scratch;
mod wait;

pub use cluster::Launcher;
pub use mounts::{detach, is_mounted, mount_points};
pub use network::free_ports;
pub use process::{Notifications, Process};
pub use scratch::Scratch;
pub use wait::retry;

//! Runs and administers the servers of a cluster.
//!
//! [`role`] assembles a coordinator or a block server from the library crates. [`dev`] runs a whole
//! cluster, and [`node`] the servers of one machine. [`admin`] reads and changes a running cluster, and
//! [`recover`] rebuilds one that has lost its coordinators.
//!
//! The crate neither parses arguments nor prints. Progress reaches the caller through values and
//! callbacks. Child processes run the current program, which must accept the subcommands of
//! `plumeria`.
#![expect(
    clippy::disallowed_methods,
    reason = "this crate manages configuration files and processes directly"
)]

pub mod admin;
mod check;
pub mod dev;
pub mod doctor;
pub mod drain;
mod events;
mod inodes;
mod nesting;
pub mod node;
pub mod recover;
pub mod repair;
pub mod role;

pub use admin::acknowledge::acknowledge;
pub use admin::observer::{
    margin::margin_of_map, tasks::background_tasks, warnings::mean_sync_seconds,
};
pub use admin::remaining::check_without_coordinator;
pub use check::{Check, Checked, Contents};
pub use drain::disks::{check_replacement, groups_left, remove_disk};
pub use events::{
    notifier::start_notifier,
    read_events,
    recorder::Recorder,
    trial::{Tested, send_test_message},
};
pub use node::setup::fast::{FastHalf, half_bytes};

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
#[doc(hidden)]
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
pub mod shell;

/// Items for Plumeria's own crates. They are no part of the API.
#[doc(hidden)]
pub mod internal {
    pub use crate::admin::acknowledge::acknowledge;
    pub use crate::admin::observer::{
        margin::margin_of_map, tasks::background_tasks, warnings::mean_sync_seconds,
    };
    pub use crate::admin::remaining::check_without_coordinator;
    pub use crate::check::{Check, Checked, Contents};
    pub use crate::drain::internal::{check_replacement, groups_left, remove_disk};
    pub use crate::events::{
        notifier::start_notifier,
        read_events,
        recorder::Recorder,
        trial::{Tested, send_test_message},
    };
    pub use crate::node::setup::fast::{FastHalf, half_bytes};
}

//! What the user asks of a test.

use std::time::Duration;

use crate::plan::{Fault, Point};

/// The user's shell commands.
pub struct Commands {
    pub set_up: Option<String>,
    pub run: String,
    pub check: String,
}

pub struct Options {
    /// `None` tests Plumeria with the built-in workload.
    pub commands: Option<Commands>,
    /// How many mounts run the workload: 1 or 2.
    pub mounts: usize,
    /// The number of rounds with a fault.
    pub rounds: u32,
    /// These take turns. There is at least one.
    pub faults: Vec<Fault>,
    /// `None` leaves the choice to the seed.
    pub after: Option<Point>,
    pub seed: u64,
    /// The limit for the workload.
    pub time_limit: Duration,
    /// The limit for the set-up command, the check and `fsck`, whose times depend on the data.
    pub check_time_limit: Duration,
    /// The limit for each other step.
    pub timeout: Duration,
    pub lease: Duration,
    /// The disks of a power loss only pretend to sync, to show that the test detects a loss.
    pub lying_disks: bool,
}

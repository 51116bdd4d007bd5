//! How a recovery reports its progress.

use std::time::Duration;

use world::Address;

/// A step of a recovery.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// Waiting for the reports of the block servers at this address.
    Surveying(&'a Address),
    /// The plan is acceptable, and is not executed.
    EndingDryRun,
    /// Waiting until the replicas of each chain are equal.
    Resyncing,
    /// Replaying the journals of this volume.
    Replaying(&'a str),
    /// Checking the file system of this volume.
    Checking(&'a str),
    /// Waiting this long for the leases of the old mounts to end.
    AwaitingLeases(Duration),
}

/// What a [`Meter`] counts.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// The share of its blocks that the slowest block server has listed.
    Listing,
    /// Resynced placement groups.
    Groups,
    /// Directory entries that were searched for files in doubt.
    Names,
}

/// The progress of one step, which ends when the meter is dropped.
pub trait Meter: Send + Sync {
    /// Adds one to the position.
    fn advance(&self);
    /// Sets the position.
    fn set_position(&self, position: u64);
    /// Describes the current state.
    fn set_message(&self, message: String);
}

/// Receives the progress of a recovery.
pub trait Progress: Sync {
    /// Called at the start of each step.
    fn begin(&self, step: Step<'_>);
    /// Returns a meter from zero to `length`.
    fn meter(&self, unit: Unit, length: u64) -> Box<dyn Meter>;
}

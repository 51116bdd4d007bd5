//! Simulates the block store: production block servers, volume map and disk clients.
//!
//! The `blockstore` crate reaches clocks, tasks, randomness, disks and peers through `world::World`
//! and its own traits. Here those are the machines of an
//! [`Executor`](crate::runtime::executor::Executor), a network that carries encoded messages, and a
//! [`SimDisk`](crate::runtime::disk::SimDisk) below each storage engine.

pub(crate) mod authority;
pub(crate) mod cluster;
pub(crate) mod faults;
mod history;
pub(crate) mod links;
pub mod live_cluster;
pub(crate) mod map_group;
pub(crate) mod net;
pub(crate) mod outdated_copies;
pub mod page_workload;
pub(crate) mod replicas;
mod schedule;

pub use faults::Fault;

use crate::{Error, Report, Simulation, runtime::simulation};
use schedule::Schedule;

/// Options for one schedule.
pub type Options = simulation::Options<Fault>;

/// The names of the invariants. A few hundred schedules exercise all of them.
pub const INVARIANTS: [&str; 10] = [
    history::ACKNOWLEDGED,
    history::FLUSHED,
    history::CHECKSUMS,
    history::STALE,
    history::BOUNDED,
    authority::lease::NAME,
    history::FENCED,
    authority::heads::NAME,
    history::REGISTER,
    replicas::NAME,
];

/// The invariants of the schedules that have snapshots.
pub const SNAPSHOT_INVARIANTS: [&str; 2] =
    [schedule::snapshots::UNCHANGED, schedule::snapshots::COLLECTED];

/// The invariant of the schedules that end with a copy to disks that are too small.
pub const ROOM_INVARIANT: &str = schedule::room::NAME;

/// The block store simulation.
pub struct Blockstore;

impl Simulation for Blockstore {
    const NAME: &'static str = "blockstore";
    type Fault = Fault;

    fn faults() -> Vec<(&'static str, Fault)> {
        Fault::ALL.into_iter().map(|fault| (fault.name(), fault)).collect()
    }

    fn trace(seed: u64, options: &Options) -> (Result<Report, Error>, Vec<String>) {
        Schedule::new(seed, options).run()
    }
}

//! Schedules of the virtual disk: block servers, the volume map and clients, all of them the real code, in a simulated
//! world.
//!
//! The code of `blockstore` reaches clock, tasks, chance, disks and peers through `world::World` and its own traits; here
//! these are machines of an [`crate::runtime::executor::Executor`], a network of messages as bytes, and disks that lose power,
//! fail, fill and rot ([`crate::runtime::disk`]) under the real engine. [`Blockstore`] makes a schedule from a seed.

pub(crate) mod authority;
pub(crate) mod cluster;
pub(crate) mod faults;
mod history;
pub mod live_cluster;
pub(crate) mod map_group;
pub(crate) mod net;
pub mod page_workload;
pub(crate) mod replicas;
mod schedule;

pub use faults::Fault;

use crate::{Error, Report, Simulation, runtime::simulation};
use schedule::Schedule;

/// How to run a schedule.
pub type Options = simulation::Options<Fault>;

/// What must hold, by name; every one is judged in the course of some hundred schedules.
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

/// The simulation of the virtual disk.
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

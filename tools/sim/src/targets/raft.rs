//! Simulates a Raft group of one to seven members with clients, an operator and faults.
//!
//! Each [`Member`] drives its node as the `raft` crate requires of a host, on a disk that loses
//! unsynced data. Clients use a small key-value store through sessions. The invariants in [`check`]
//! are checked after every step, and the client history at the end.

pub mod check;
mod command;
mod disk;
pub(crate) mod faults;
pub(crate) mod group;
mod inject;
mod machine;
pub(crate) mod member;
mod model;
pub(crate) mod net;
mod output;
pub(crate) mod rollback;
mod schedule;
pub mod timing;

pub use command::{Command, Reply, Request, Step, Value};
pub use disk::Disk;
pub use faults::Fault;
pub use machine::{Applied, Machine, StateMachine};
pub use member::Member;
pub use model::{History, Store};

use crate::{Error, Report, Simulation, runtime::simulation};
use schedule::Schedule;
pub(crate) use schedule::members;

/// Options for one schedule.
pub type Options = simulation::Options<Fault>;

/// The Raft simulation.
pub struct Raft;

impl Simulation for Raft {
    const NAME: &'static str = "raft";
    type Fault = Fault;

    fn faults() -> Vec<(&'static str, Fault)> {
        Fault::ALL.into_iter().map(|fault| (fault.name(), fault)).collect()
    }

    fn trace(seed: u64, options: &Options) -> (Result<Report, Error>, Vec<String>) {
        Schedule::new(seed, options).run()
    }
}

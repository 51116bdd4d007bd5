//! Simulates the lock service: production servers, clerks and registry clients on a Raft group.
//!
//! A schedule has three or five coordinators and three to six clients on one
//! [`executor`](crate::runtime::executor). Each coordinator runs a [`lockservice::Server`] on a
//! member of a simulated [Raft group](crate::targets::raft) that replicates the lock table. Each
//! client runs a [`lockservice::Clerk`]. In place of a file system, a client has a cache of values
//! that it writes back to a shared store, and a journal that is replayed if it dies.
//!
//! Clocks drift. Messages are delayed, lost, duplicated and blocked. Members crash and are
//! partitioned, clients are frozen and killed, and deposed leaders keep acting for a while. Most
//! clients outlast their lease, and resume after an outage or a partition. Some are replaced by
//! a new process, which inherits their locks and their cache. Half of the schedules
//! have two or three shards and move lock groups between them.
//!
//! The lock invariants L1 to L5 and Raft's invariants are checked after every step. After healing,
//! every waiter must get its lock and every dead session must be recovered. The histories of grants
//! and registry operations must be linearizable.

mod advisory_locks;
mod cache;
pub(crate) mod check;
mod client;
mod engine;
mod history;
mod names;
mod net;
mod process;
pub(crate) mod quorum;
mod schedule;
mod shards;
mod state_machine;
mod store;
mod workload;

use crate::{
    Error, Report, Simulation,
    targets::raft::{Fault, Options},
};

/// The lock service simulation. Its configurable faults are those of the Raft group.
pub struct Lockservice;

impl Simulation for Lockservice {
    const NAME: &'static str = "lockservice";
    type Fault = Fault;

    fn faults() -> Vec<(&'static str, Fault)> {
        Fault::ALL.into_iter().map(|fault| (fault.name(), fault)).collect()
    }

    fn trace(seed: u64, options: &Options) -> (Result<Report, Error>, Vec<String>) {
        schedule::Schedule::new(seed, options).run()
    }
}

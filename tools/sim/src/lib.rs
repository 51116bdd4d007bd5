//! Deterministic simulation of Plumeria, and fault injection for real processes.
//!
//! A *schedule* is one run of production code against a simulated network, simulated disks and
//! simulated time, with injected faults. One seed determines the whole run, so the seed alone
//! reproduces a failure. Invariants are checked throughout. At the end all faults are healed and
//! the system must make progress.
//!
//! | Module | Contents |
//! |---|---|
//! | [`runtime`] | RNG, executor, simulated disk, and the [`Simulation`] interface |
//! | [`linearizability`] | checker for client histories |
//! | [`targets`] | the systems under test, each with its workload, faults and invariants |
//!
//! Each module imports only from `runtime` and `linearizability`. The library prints nothing; the
//! `plumeria-sim` binary does.

pub mod linearizability;
pub mod runtime;
pub mod targets;

pub use faultfs;
pub use runtime::{
    error::Error,
    simulation::{Counters, Options, Report, Simulation},
};

//! Coordination primitives built on the registry: membership, election, mutex, reader/writer lock,
//! double barrier, configuration and counter. Most follow the ZooKeeper paper (Hunt et al., ATC'10,
//! section 2.4).
//!
//! Every wait has a deadline. A queued client watches only its predecessor, which avoids a
//! thundering herd. Locks and memberships end with the session.

mod barrier;
mod config;
mod counter;
mod election;
mod members;
mod mutex;
mod queue;
mod read_write;

#[cfg(test)]
mod tests;

pub use barrier::DoubleBarrier;
pub use config::Configuration;
pub use counter::Counter;
pub use election::{Candidate, Election};
pub use members::Members;
pub use mutex::Mutex;
pub use queue::QueueEntry;
pub use read_write::ReadWriteLock;

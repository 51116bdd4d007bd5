//! Assembles the coordinator and the block server from the library crates. A client uses the same
//! interface for a service in its own process (function calls) and a remote one (RPC).

pub(crate) mod adoption;
pub mod block;
pub(crate) mod coordinator;
mod coordinator_disk;
mod coordinator_peers;
mod coordinator_report;
pub mod daemon;
pub(crate) mod disk;
mod enrollment;
pub mod exit_watcher;
pub(crate) mod generation;
pub(crate) mod limitations;
mod publisher;
mod quota_reader;
mod quota_watch;
pub(crate) mod rollback;
mod slow_link;

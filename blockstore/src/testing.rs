//! Test doubles, for this crate and for the crates built on it. None of them stores data durably.
//!
//! - [`MemoryDisk`] replaces the whole block store behind [`crate::VirtualDisk`].
//! - [`MemStore`] replaces the storage engine of one block server.
//! - [`crate::map::MapServer::solo`] runs the volume map without replication.

mod mem_store;
mod memory_disk;
#[cfg(test)]
mod transcripts;

#[cfg(test)]
pub(crate) use crate::map::solo_log::SoloLog;
pub use mem_store::MemStore;
pub use memory_disk::{MemoryDisk, MemorySession};

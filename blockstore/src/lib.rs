//! The block store: a sparse, replicated, checksummed virtual disk.
//!
//! The crate deals in volumes, groups, chains, blocks and pages. Writers are identified by an
//! opaque [`Fence`]; locks and files belong to the layers above.
//!
//! - [`VirtualDisk`] is the interface, and [`client`] implements it for a cluster.
//! - [`map`] is the volume map, which assigns each group of chunks to a chain of servers.
//! - [`server`] is the block server. The private module `chain` holds its replication rules.
//! - [`store`] is the block server's storage interface, and [`engine`] implements it on disk.
//! - [`protocol`] defines the messages between these parts, and [`ids`] their identifiers.
//! - [`quorum`] commits the newest part of a client's journal on a quorum of servers.
//! - [`rebuild`] makes a new volume map from the block servers after the coordinators are lost.
//! - [`scrub`] verifies and repairs a server's data in the background.
//! - [`snapshot`] is the catalog of snapshots, and [`usage`] measures their space.
//! - [`volume_usage`] measures the space of each volume.
//! - [`changes`] describes the differences between two snapshots.
//! - [`testing`] has in-memory test doubles.

pub mod bug;
mod chain;
pub mod changes;
pub mod client;
mod credit;
mod disk;
pub mod engine;
mod error;
mod flow;
pub mod fuzz;
pub mod ids;
pub mod map;
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::disallowed_types,
    clippy::allow_attributes_without_reason,
    clippy::wildcard_imports,
    reason = "generated from proto/blockstore.proto"
)]
pub(crate) mod pb {
    tonic::include_proto!("plumeria.blockstore");
}
pub mod protocol;
pub mod quorum;
pub mod rebuild;
pub mod scrub;
pub mod server;
pub mod snapshot;
pub mod store;
#[cfg(test)]
mod ten_years;
pub mod testing;
mod timing;
pub mod usage;
mod version;
pub mod volume_usage;

pub use credit::Credit;
pub use disk::{
    BLOCK, CHUNK, Durability, Fence, Offset, PAGE, SECTOR, Space, SpaceRequest, Traffic,
    VirtualDisk,
};
pub use engine::ballast::release_ballast_if_full;
pub use engine::{
    config::EngineOptions,
    halves::{MOVED as HALF_ENTRIES, half_in, is_half, missing_half, recorded_half},
    space::reserve_of,
};
pub use error::Error;
pub use flow::{Direction, Flow};
pub use map::api::{MapReply, MapRequest};
pub use protocol::room::{PausedBackfill, Room, RoomOfServer, Shortage, capacity};
pub use snapshot::undo::{DEFAULT_UNDO_LIMIT, NoUndo, UNDO_LIFETIME_SECONDS};
pub use store::chunks::wrong_chunk_rows;
pub use store::lookups::{cache_miss, is_cache_only};
pub use timing::{DEFAULT_DEADLINE, JOURNAL_ATTEMPT_TIMEOUT, READ_ATTEMPT_TIMEOUT};

//! Items for Plumeria's own crates. They are no part of the API.

use std::{io, path::Path, time::Duration};

pub use crate::credit::Credit;
pub use crate::engine::{
    config::EngineOptions,
    halves::{MOVED as HALF_ENTRIES, half_in, is_half, missing_half, recorded_half},
    space::reserve_of,
};
pub use crate::flow::{Direction, Flow};
pub use crate::map::api::{MapReply, MapRequest};
pub use crate::protocol::room::{PausedBackfill, Room, RoomOfServer, Shortage, capacity};
pub use crate::snapshot::undo::{DEFAULT_UNDO_LIMIT, NoUndo, UNDO_LIFETIME_SECONDS};
pub use crate::store::lookups::{cache_miss, is_cache_only};
pub use crate::timing::{DEFAULT_DEADLINE, JOURNAL_ATTEMPT_TIMEOUT, READ_ATTEMPT_TIMEOUT};
use crate::{
    changes::{ChangedRange, ListError},
    client::Client,
    disk::Fence,
    engine::ballast::Ballast,
    ids::{ServerId, Volume},
    map::Map,
    protocol::identity::MapStatus,
    server::Server,
    snapshot::{Catalog, Snapshot},
    store::{HashRange, Store, chunks},
};

/// For how long `server` has been waiting for a small sync of its disk.
#[must_use]
pub fn disk_stall(server: &Server) -> Duration {
    server.disk_stall()
}

/// Describes a difference between the rows of the chunks of `store` and a listing of its blocks. Nothing
/// may change the store meanwhile.
#[must_use]
pub fn wrong_chunk_rows(store: &dyn Store, hashes: HashRange) -> Option<String> {
    chunks::compare_with_listing(store, hashes).ok().flatten()
}

/// Frees the space that the stopped server in `dir` holds back, if its disk is too full for a start.
///
/// # Errors
/// If the disk fails.
pub fn release_ballast_if_full(disk: &dyn world::Disk, dir: &Path) -> io::Result<()> {
    Ballast::release_if_full(disk, dir)
}

/// The version of the map at the last accepted loss or disaster recovery, or zero. Either may have
/// changed the bytes of existing snapshots.
#[must_use]
pub const fn last_loss(status: &MapStatus) -> u64 {
    status.last_loss
}

/// The id of the directory that `server` last registered with.
#[must_use]
pub fn directory_of(map: &Map, server: ServerId) -> Option<u128> {
    map.registered_directory(server).ok()?
}

/// The session that has last reverted `volume`, or zero.
#[must_use]
pub fn last_revert(catalog: &Catalog, volume: Volume) -> Fence {
    catalog.last_revert(volume)
}

/// Whether `snapshot` was taken before files were restored, and expires.
#[must_use]
pub const fn is_undo(snapshot: &Snapshot) -> bool {
    snapshot.is_undo
}

/// How many such snapshots `volume` may have.
#[must_use]
pub fn undo_limit(catalog: &Catalog, volume: Volume) -> u32 {
    catalog.undo_limit(volume)
}

/// Checks that `volume` may get such a snapshot at `now`, in seconds since 1970.
///
/// # Errors
/// Why it may not.
pub fn check_undo(catalog: &Catalog, volume: Volume, now: i64) -> Result<(), NoUndo> {
    catalog.check_undo(volume, now)
}

/// The ascending ranges of blocks that the view of `client` stores in the chunk with this number. They
/// include every write that was acknowledged before the call. The view may be written meanwhile.
///
/// # Errors
/// As for [`crate::client::ChangeList::next`].
pub async fn stored_blocks(client: &Client, chunk: u64) -> Result<Vec<ChangedRange>, ListError> {
    client.stored_blocks(chunk, false).await
}

/// Those of the [`stored_blocks`] that no snapshot or clone keeps. Overwriting them takes no space.
///
/// # Errors
/// As for [`crate::client::ChangeList::next`].
pub async fn own_blocks(client: &Client, chunk: u64) -> Result<Vec<ChangedRange>, ListError> {
    client.stored_blocks(chunk, true).await
}

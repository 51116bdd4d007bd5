//! Items for Plumeria's own crates. They are no part of the API.

use std::time::Duration;

use crate::{protocol::identity::MapStatus, server::Server};

/// For how long `server` has been waiting for a small sync of its disk.
#[must_use]
pub fn disk_stall(server: &Server) -> Duration {
    server.disk_stall()
}

/// The version of the map at the last accepted loss or disaster recovery, or zero. Either may have
/// changed the bytes of existing snapshots.
#[must_use]
pub const fn last_loss(status: &MapStatus) -> u64 {
    status.last_loss
}

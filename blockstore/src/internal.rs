//! Items for Plumeria's own crates. They are no part of the API.

use std::time::Duration;

use crate::server::Server;

/// For how long `server` has been waiting for a small sync of its disk.
#[must_use]
pub fn disk_stall(server: &Server) -> Duration {
    server.disk_stall()
}

//! The report on a block server that runs on an old image of its disk.
//!
//! The leader's side is `map::service::rollbacks`.

use crate::ids::ServerId;

/// A block server that is kept from registering, because its disk is older than the map has recorded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RolledBackServer {
    /// The server.
    pub server: ServerId,
    /// The number of its groups that no running server has. Without any, it needs no consent.
    pub unavailable_groups: u64,
    /// The other members of those groups' chains, unless they are rolled back too.
    pub awaited: Vec<ServerId>,
}

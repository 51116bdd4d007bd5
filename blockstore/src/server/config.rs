//! The settings of a block server.

use world::Address;

use crate::ids::ServerId;

/// The configuration of a [`super::Server`].
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The server's number.
    pub server: ServerId,
    /// The address that the map publishes for the server.
    pub address: Address,
    /// Bytes of the disk withheld from ordinary writes, for journals, metadata and discards.
    pub reserve: u64,
    /// A joiner that lacks at most this many blocks is added to the chain. The resync copies the
    /// rest while the chain waits.
    pub few: usize,
    /// Limit on the blocks in one page of a block list.
    pub page: usize,
}

impl ServerConfig {
    /// The default limits.
    #[must_use]
    pub fn new(server: ServerId, address: Address) -> Self {
        Self { server, address, reserve: crate::disk::MIN_RESERVE, few: 32, page: 8192 }
    }
}

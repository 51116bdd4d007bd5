//! Makes a change of the catalog take effect in every chain.

use std::sync::Arc;

use super::{Client, ClientConfig};
use crate::{
    disk::{Offset, VirtualDisk as _},
    error::Error,
    protocol::codec,
    snapshot::Catalog,
};

impl Client {
    /// Sends a barrier, which changes nothing, through every chain, and flushes it.
    ///
    /// Afterwards every member has `catalog` or a later one, and all mutations of the epochs that
    /// `catalog` has ended are durable. The content of its snapshots is therefore final.
    ///
    /// The chains begin a new epoch at different moments. For a snapshot that is consistent across
    /// chunks, no client may write from the command that begins it until this call returns.
    ///
    /// # Errors
    /// As for a write.
    pub async fn sync_catalog(&self, catalog: &Catalog) -> Result<(), Error> {
        let core = &self.core;
        let barrier = codec::encode_barrier(core.config.volume, catalog.revision());
        let config = ClientConfig { volume: barrier.volume, ..core.config.clone() };
        let sync =
            Self::open(&core.world, core.map.clone(), Arc::clone(&core.dial), config).await?;
        sync.discard(Offset(barrier.offset), barrier.length).await?;
        sync.flush().await
    }
}

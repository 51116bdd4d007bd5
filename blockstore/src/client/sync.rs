//! Makes a change of the catalog take effect in every chain.

use std::sync::Arc;

use super::{Client, ClientConfig};
use crate::{
    disk::{Offset, PAGE, VirtualDisk as _},
    error::Error,
    ids::Target,
    snapshot::Catalog,
};

impl Client {
    /// Sends a mutation that changes nothing through every chain, and flushes it.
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
        let volume = core.config.volume.with(Target::Sync(catalog.revision()));
        let config = ClientConfig { volume, ..core.config.clone() };
        let sync =
            Self::open(&core.world, core.map.clone(), Arc::clone(&core.dial), config).await?;
        sync.discard(Offset(0), u64::MAX - (PAGE - 1)).await?;
        sync.flush().await
    }
}

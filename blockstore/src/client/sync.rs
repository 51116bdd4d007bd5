//! Makes a change of the catalog take effect in every chain.

use std::sync::Arc;

use super::{Client, MutationOptions, group_state::Part};
use crate::{error::Error, snapshot::Catalog};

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
        // A separate client keeps the barrier apart from the writes of this one.
        let dial = Arc::clone(&core.dial);
        let sender = Self::open(&core.world, core.map.clone(), dial, core.config.clone()).await?;
        let barrier = Part::barrier(catalog.revision());
        let table = sender.core.table();
        let parts = table.all.iter().map(|state| (Arc::clone(state), barrier.clone())).collect();
        sender.core.mutate(parts, MutationOptions::default()).await?;
        sender.core.flush().await
    }
}

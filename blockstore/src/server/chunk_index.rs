//! Builds the store's record of its chunks after an upgrade, and checks it for the scrub.

use std::sync::Arc;

use super::context::Context;
use crate::{
    protocol::message::Refusal,
    store::{HashRange, chunks::ChunkIndex},
};

/// Takes at most half of the disk's time.
pub(super) async fn build(context: Arc<Context>) {
    let Context { world, store, .. } = &*context;
    let is_complete = || store.chunk_index().is_none_or(ChunkIndex::is_complete);
    if is_complete() {
        return;
    }
    tracing::info!("upgrading the index in the background: recording the blocks of each chunk");
    while !is_complete() {
        let (store, began) = (Arc::clone(store), world.clock.now());
        let step = move || store.chunk_index().map_or(Ok(()), ChunkIndex::build_step);
        if let Err(error) = world.blocking(step).await {
            context.refuse(&error);
            return;
        }
        world.clock.sleep(world.clock.now().since(began)).await;
    }
    tracing::info!("the upgrade of the index is complete");
}

/// Compares the record with the blocks, from the start of `unchecked` to at least the hash `through`.
pub(super) async fn check(
    context: &Context,
    unchecked: &mut Option<HashRange>,
    through: u64,
) -> Result<(), Refusal> {
    while let Some(hashes) = unchecked.filter(|it| it.first <= through) {
        let store = Arc::clone(&context.store);
        let step = move || {
            let index = store.chunk_index().filter(|it| it.is_complete());
            index.map_or(Ok((0, None)), |it| it.correct(hashes))
        };
        let rows;
        (rows, *unchecked) =
            context.world.blocking(step).await.map_err(|it| context.refuse(&it))?;
        if rows > 0 {
            context.metrics.note_checksum_error();
            tracing::error!(
                rows,
                "the scrub has corrected the index's record of chunks; incremental backups may \
                 have missed changes, so run `plumeria backup create --full` for each repository"
            );
        }
    }
    Ok(())
}

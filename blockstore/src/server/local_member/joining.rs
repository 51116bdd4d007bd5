//! Paces the backfills that this server receives to its disk.
//!
//! A backlog would delay the clients of other chains with large commits, and those of the joined chain
//! during the final resync. Committing each block would leave a hard disk no time for data. So one batch
//! is committed while the next one arrives, however many heads send.

use std::collections::BTreeSet;

use tokio::sync::Mutex;

use crate::{
    disk::BLOCK,
    store::{CommitFuture, HashRange, Store, StoreError},
};

#[derive(Default)]
pub(super) struct Batches(Mutex<State>);

#[derive(Default)]
struct State {
    /// The groups and the size of the batch that is arriving.
    groups: BTreeSet<HashRange>,
    bytes: u64,
    previous: Option<CommitFuture>,
}

impl Batches {
    /// Counts a block that was installed in `group`, and waits until there is room for more.
    pub(super) async fn add(&self, store: &dyn Store, group: HashRange) -> Result<(), StoreError> {
        let mut state = self.0.lock().await;
        state.groups.insert(group);
        state.bytes += BLOCK;
        if state.bytes < store.batch_bytes() {
            return Ok(());
        }
        if let Some(previous) = &mut state.previous {
            let committed = previous.await;
            state.previous = None;
            committed?;
        }
        let groups = std::mem::take(&mut state.groups).into_iter().collect();
        (state.bytes, state.previous) = (0, Some(store.commit(groups)));
        Ok(())
    }
}

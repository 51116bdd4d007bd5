//! Finds out whether a full server will get space back from garbage collection.
//!
//! A mount counts no space for overwriting a block that no snapshot keeps. But if that block is from an
//! earlier epoch, the write takes a new slot, and the old one is free only after the head has purged it.
//! Any member can fill up that way, also with the garbage of chains that it does not head.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use world::Time;

use super::Replication;
use crate::{
    chain::Phase, protocol::message::Refusal, server::replica::ChainReplica,
    store::garbage::next_garbage,
};

impl Replication {
    /// Whether a serving replica has versions that no view reads. If none has, the sample of the free
    /// space includes all purges. Only a full server asks, and reads only the groups that have changed.
    pub(super) async fn awaits_collection(&self, deadline: Time) -> Result<bool, Refusal> {
        let search = async {
            let mut is_settled = self.garbage_search.lock().await;
            for replica in self.context.replicas.all() {
                if self.has_garbage(&replica, &mut is_settled).await? {
                    return Ok(true);
                }
            }
            if !*is_settled {
                self.space.settle().await?;
                *is_settled = true;
            }
            Ok(false)
        };
        let found = self.context.world.until(deadline, search).await;
        found.unwrap_or(Err(Refusal::Waiting(self.context.server)))
    }

    async fn has_garbage(
        &self,
        replica: &ChainReplica,
        is_settled: &mut bool,
    ) -> Result<bool, Refusal> {
        let catalog = {
            let machine = replica.machine.lock();
            if machine.phase() != Phase::Serving || !machine.catalog().is_in_use() {
                return Ok(false);
            }
            machine.catalog()
        };
        // The search stays at the garbage that it has found, so that a retry costs one lookup. When that
        // is gone, it finishes its pass, and makes one more if the group has changed meanwhile.
        for is_last_pass in [false, true] {
            while let Some(hashes) = { *replica.unsearched.lock() } {
                *is_settled = false;
                let store = Arc::clone(&self.context.store);
                let catalog = Arc::clone(&catalog);
                let find = move || next_garbage(&*store, &catalog, Some(hashes));
                let found = self.context.world.blocking(find).await;
                let (garbage, rest) = found.map_err(|error| self.context.refuse(&error))?;
                if garbage.iter().any(|(_, it)| !it.unreferenced.is_empty()) {
                    return Ok(true);
                }
                *replica.unsearched.lock() = rest;
            }
            if !is_last_pass && replica.has_changed.swap(false, SeqCst) {
                *replica.unsearched.lock() = Some(replica.hashes);
            }
        }
        Ok(false)
    }
}

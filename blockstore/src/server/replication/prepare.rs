//! Prepares a mutation for the store. After a volume's first snapshot that may read the disk, so it
//! happens before the machine is locked, while no other mutation of the group can be applied.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use tokio::sync::OwnedSemaphorePermit;

use super::Replication;
use crate::{
    disk::{BLOCK, CHUNK},
    ids::{BlockVersion, Target},
    protocol::{
        message::{Change, Refusal},
        mutation::Mutation,
        mutation_codec,
    },
    server::replica::ChainReplica,
    snapshot::{Catalog, Lineage},
    store::{Store, StoreError, copy_on_write::Edit},
};

/// Limit on the discards of more than one chunk whose whiteouts are in memory at a time.
pub(super) const MAX_LARGE_DISCARDS: usize = 2;

/// How a mutation changes the store.
#[derive(Default)]
pub(super) struct Prepared {
    /// `None` if the store takes the mutation as it is.
    edit: Option<Edit>,
    /// Held until the edit is committed.
    permit: Option<OwnedSemaphorePermit>,
}

impl Prepared {
    /// The disk space that the mutation takes beyond its own data.
    pub(super) fn copied_bytes(&self) -> u64 {
        self.edit.as_ref().map_or(0, Edit::copied_bytes)
    }

    /// The hashes of the chunks in which the mutation replaces blocks, with repetitions.
    pub(super) fn chunks(&self) -> impl Iterator<Item = u64> {
        self.edit.iter().flat_map(Edit::chunks)
    }
}

impl Replication {
    /// Prepares a stamped mutation. Refuses with [`Refusal::NotReady`] if `catalog` is too old.
    pub(super) async fn prepare(
        &self,
        replica: &ChainReplica,
        catalog: &Catalog,
        mutation: &Mutation,
    ) -> Result<Prepared, Refusal> {
        let edit = match mutation {
            Mutation::Data(change) => return self.prepare_data(replica, catalog, change).await,
            Mutation::Barrier(barrier) if barrier.revision > catalog.revision() => {
                return Err(Refusal::NotReady);
            }
            Mutation::Barrier(_) => {
                self.stamps.record().await;
                Edit::default()
            }
            Mutation::Purge(purge) => Edit::purge(purge),
        };
        Ok(Prepared { edit: Some(edit), permit: None })
    }

    async fn prepare_data(
        &self,
        replica: &ChainReplica,
        catalog: &Catalog,
        change: &Change,
    ) -> Result<Prepared, Refusal> {
        match change.volume().target() {
            Target::Base => Ok(Prepared::default()),
            Target::Epoch(epoch) => {
                let family = catalog.family(change.volume());
                let view = family.and_then(|it| it.lineage_of(epoch)).ok_or(Refusal::NotReady)?;
                self.prepare_copies(replica, view, change).await
            }
            _ => Err(Refusal::Invalid("the volume cannot be changed".to_owned())),
        }
    }

    async fn prepare_copies(
        &self,
        replica: &ChainReplica,
        view: Lineage,
        change: &Change,
    ) -> Result<Prepared, Refusal> {
        // A rebuilt map finds the blocks of an epoch only through the servers' copies of the catalog.
        self.stamps.record().await;
        let store = Arc::clone(&self.context.store);
        let group = replica.hashes;
        let mut permit = None;
        let edit = match change.clone() {
            Change::Write(write) => {
                let (volume, first) = (write.volume, write.offset);
                let last = first + (write.body.len() as u64 - 1);
                let find =
                    move |store: &dyn Store| Edit::sources(store, &view, volume, first, last);
                let sources = self.context.look_up(find).await?;
                if sources.is_empty() {
                    Edit::write(&*store, &write, &sources)
                } else {
                    self.context
                        .world
                        .blocking(move || Edit::write(&*store, &write, &sources))
                        .await
                }
            }
            Change::Discard(discard) => {
                if discard.length > CHUNK {
                    permit = Arc::clone(&self.large_discards).acquire_owned().await.ok();
                }
                self.context
                    .world
                    .blocking(move || Edit::discard(&*store, &view, group, discard))
                    .await
            }
        };
        let edit = edit.map_err(|error| self.context.refuse(&error))?;
        let is_large = edit.chunks().count() as u64 > CHUNK / BLOCK;
        Ok(Prepared { edit: Some(edit), permit: permit.filter(|_| is_large) })
    }

    /// Applies a prepared mutation. The caller holds the machine's lock.
    pub(super) fn apply(
        &self,
        replica: &ChainReplica,
        mutation: &Mutation,
        prepared: &Prepared,
        version: BlockVersion,
    ) -> Result<(), StoreError> {
        match &prepared.edit {
            None => self.context.store.apply(
                replica.hashes,
                &mutation_codec::encode_mutation(mutation),
                version,
            ),
            Some(edit) => {
                edit.apply(&*self.context.store, replica.hashes, version)?;
                replica.has_changed.store(true, SeqCst);
                Ok(())
            }
        }
    }

    /// Commits the whiteouts of a large discard in the background, to free their memory.
    pub(super) fn finish_apply(&self, replica: &ChainReplica, prepared: Prepared) {
        let Some(permit) = prepared.permit else { return };
        let commit = self.context.store.commit(vec![replica.hashes]);
        self.context.world.spawn("block-commit-discard", async move {
            // A failure stops the store, which the next request reports.
            let _ = commit.await;
            drop(permit);
        });
    }
}

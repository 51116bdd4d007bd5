//! The head's admission of a mutation: it stamps the mutation with the volume's current epoch, gives
//! it the next position in the chain's order, and applies it.

use world::Time;

use super::{Replication, prepare::Prepared};
use crate::{
    bug::Bug,
    chain::Admission,
    ids::{BlockId, BlockVersion, ChainVersion, Target, Volume},
    protocol::{
        message::{Change, Refusal, Ticket},
        mutation::Mutation,
    },
    server::replica::ChainReplica,
    snapshot::Catalog,
    store::{Store, StoreError, epochs},
};

/// Where a mutation comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Client,
    /// The head's garbage collection, which has no session.
    Collector,
}

impl Replication {
    /// Admits a client's mutation, and replaces its volume number with the stamped one.
    pub(super) async fn admit_from_client(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        ticket: &Ticket,
        mutation: &mut Mutation,
        deadline: Time,
    ) -> Result<Admission, Refusal> {
        // The condition is checked under the machine's lock, so its rows must be in the cache by then.
        if let Some(Change::Write(write)) = mutation.data()
            && write.condition.is_some()
        {
            let catalog = replica.machine.lock().catalog();
            let volume = catalog.stamp(write.volume).unwrap_or(write.volume);
            let block = BlockId::containing(volume, write.offset);
            self.context.look_up(move |store| current_version(store, &catalog, block)).await?;
        }
        // Each attempt stamps the volume that the client named.
        let volume = mutation.data().map(Change::volume);
        if mutation.changes_base()
            && let Some(admission) =
                self.admit(replica, chain, Origin::Client, ticket, mutation, Prepared::default())?
        {
            return Ok(admission);
        }
        let _turn = replica.ordering.lock().await;
        loop {
            let (catalog, is_duplicate) = {
                let machine = replica.machine.lock();
                machine.check_serving(chain).map_err(|refusal| replica.explain(refusal))?;
                (machine.catalog(), machine.is_duplicate(ticket))
            };
            if let Mutation::Data(change) = mutation
                && let Some(volume) = volume
            {
                change
                    .set_volume(catalog.stamp(volume).map_err(|missing| missing.refusal(volume))?);
            }
            let prepared = match is_duplicate {
                true => Prepared::default(),
                false => self.prepare(replica, &catalog, mutation).await?,
            };
            if !self.space.has_space_to_copy(prepared.copied_bytes())
                && let Some(refusal) = self.refusal(true, deadline).await?
            {
                return Err(refusal);
            }
            let changed = mutation.data().map(|change| changed_chunks(change, &prepared));
            if let Some(admission) =
                self.admit(replica, chain, Origin::Client, ticket, mutation, prepared)?
            {
                if let Some((change, changed)) = mutation.data().zip(changed) {
                    self.note_garbage(replica, &catalog, change, changed);
                }
                return Ok(admission);
            }
        }
    }

    /// Records the `chunks` of a mutation if it may leave versions that no view reads.
    fn note_garbage(
        &self,
        replica: &ChainReplica,
        catalog: &Catalog,
        change: &Change,
        chunks: Vec<u64>,
    ) {
        let volume = change.volume();
        let Some(family) = catalog.family(volume) else { return };
        let is_deletion = matches!(change, Change::Discard(_)) && !chunks.is_empty();
        if is_deletion || !family.keeps_overwritten_blocks(volume.epoch()) {
            replica.garbage.lock().extend(chunks);
        }
        if is_deletion {
            self.context.deletions.note();
        }
    }

    /// Orders and applies a mutation under one lock, so that the store sees mutations in order.
    /// Returns `None` if the mutation's epoch is not the current one.
    pub(super) fn admit(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        origin: Origin,
        ticket: &Ticket,
        mutation: &Mutation,
        prepared: Prepared,
    ) -> Result<Option<Admission>, Refusal> {
        // Store errors are handled after the lock is released, because they stop the server and
        // wake the machine's waiters.
        let mut lookup_error = None;
        let (admission, applied) = {
            let mut machine = replica.machine.lock();
            // Checked under the lock, which the confirmation of a fence takes afterwards.
            self.context.lease.check()?;
            let catalog = machine.catalog();
            if mutation.data().is_some_and(|change| is_outdated(&catalog, change.volume())) {
                return Ok(None);
            }
            let fenced = origin == Origin::Client
                && self.fences.contains(ticket.writer.session)
                && !Bug::AdmitFenced.is_enabled();
            let version = |block| {
                current_version(&*self.context.store, &catalog, block).map_err(|error| {
                    lookup_error = Some(error);
                    Refusal::Stopped(self.context.server)
                })
            };
            let admission = machine.admit(chain, ticket, mutation, fenced, version);
            let applied = match admission {
                Admission::New(order) => {
                    self.apply(replica, mutation, &prepared, BlockVersion { chain, order })
                }
                _ => Ok(()),
            };
            (admission, applied)
        };
        if let Some(error) = lookup_error.or(applied.err()) {
            return Err(self.context.refuse(&error));
        }
        self.finish_apply(replica, prepared);
        if let Admission::Refused(Refusal::Fenced(session)) = admission {
            tracing::warn!(
                session = session.0,
                group = replica.group.0,
                "refused a write from a fenced session"
            );
        }
        Ok(Some(admission))
    }
}

/// The version of a block of the volume's current content, for a conditional write.
fn current_version(
    store: &dyn Store,
    catalog: &Catalog,
    block: BlockId,
) -> Result<BlockVersion, StoreError> {
    let family = catalog.family(block.volume);
    let stored = match family.and_then(|family| family.writer_of(block.volume.epoch())) {
        Some(view) => epochs::resolve(store, view, block)?,
        None => block,
    };
    let is_whiteout = stored.volume.is_epoch() && !store.has_pages(stored)?;
    if is_whiteout { Ok(BlockVersion::default()) } else { store.version(stored) }
}

/// Whether a mutation of `volume` would change an epoch that has ended.
fn is_outdated(catalog: &Catalog, volume: Volume) -> bool {
    match volume.target() {
        Target::Base if Bug::WriteIntoSnapshot.is_enabled() => false,
        Target::Base | Target::Epoch(_) => {
            catalog.family(volume).is_some_and(|family| family.writer_of(volume.epoch()).is_none())
        }
        _ => false,
    }
}

/// The hashes of the chunks in which a mutation replaces versions.
fn changed_chunks(change: &Change, prepared: &Prepared) -> Vec<u64> {
    let mut chunks = match change {
        Change::Write(write) => vec![BlockId::containing(write.volume, write.offset).hash()],
        Change::Discard(_) => prepared.chunks().collect(),
    };
    chunks.dedup();
    chunks
}

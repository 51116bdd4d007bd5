//! Reads a volume or a snapshot from the store, and measures the space of snapshots.

use std::{collections::BTreeMap, sync::Arc};

use world::Time;

use super::{ChainReplica, Server, ServerCore};
use crate::{
    bug::{self, Bug},
    chain::Phase,
    disk::BLOCK,
    ids::{BlockId, ChainVersion, Target, Volume},
    protocol::message::Refusal,
    snapshot::{Catalog, NoView},
    store::{
        HashRange, ReadResult, Store, StoreError, Verify,
        epochs::{self, Piece},
    },
};

/// How often a read is repeated because garbage was collected while it ran.
const MAX_ATTEMPTS: u32 = 4;

/// For each snapshot's id, the bytes that deleting it would free.
pub(crate) type Exclusive = BTreeMap<u32, u64>;

impl NoView {
    /// The reply to a request for `volume`.
    pub(crate) fn refusal(self, volume: Volume) -> Refusal {
        match (self, volume.target()) {
            (Self::NotYet, _) => Refusal::NotReady,
            (Self::Gone, Target::Branch(_)) => {
                Refusal::Invalid("the volume was deleted".to_owned())
            }
            (Self::Gone, _) => Refusal::Invalid("the snapshot was deleted".to_owned()),
        }
    }
}

impl ServerCore {
    /// See [`crate::protocol::message::Service::volume_name`].
    pub(super) fn volume_name(&self, volume: Volume) -> Result<String, Refusal> {
        let catalog = self.stamps.catalog();
        let missing = || catalog.view(volume).err().unwrap_or(NoView::Gone).refusal(volume);
        catalog.name_of(volume).map(str::to_owned).ok_or_else(missing)
    }

    /// Reads from this member's store.
    pub(super) async fn read_view(
        self: &Arc<Self>,
        (replica, chain): (&Arc<ChainReplica>, ChainVersion),
        read: Piece,
        verify: Verify,
    ) -> Result<ReadResult, Refusal> {
        for _ in 0..MAX_ATTEMPTS {
            let (catalog, purges) = {
                let machine = replica.machine.lock();
                machine.check_serving(chain).map_err(|refusal| replica.explain(refusal))?;
                (machine.catalog(), machine.purges())
            };
            let found = match catalog.view(read.volume) {
                Ok(None) => self.read_piece(replica, read, verify).await?,
                Ok(Some(view)) => {
                    let pieces = read.split(&*self.store, view).map_err(|it| self.refuse(&it))?;
                    let mut results = Vec::with_capacity(pieces.len());
                    for piece in &pieces {
                        results.push(self.read_piece(replica, *piece, verify).await?);
                    }
                    epochs::concatenate(&pieces, results)
                }
                Err(missing) => return Err(missing.refusal(read.volume)),
            };
            // A version that was overwritten and purged during the read has been read as zeros.
            if replica.machine.lock().purges() == purges || bug::is_enabled(Bug::ReadPurgedBlock) {
                return Ok(found);
            }
        }
        Err(Refusal::NotReady)
    }

    async fn read_piece(
        self: &Arc<Self>,
        replica: &Arc<ChainReplica>,
        Piece { volume, offset, length }: Piece,
        verify: Verify,
    ) -> Result<ReadResult, Refusal> {
        let attempt = || self.store.try_read_with(volume, offset, length, verify);
        if let Some(found) = attempt() {
            return Ok(found);
        }
        let miss = self.polling.begin();
        if let Some(found) = miss.poll(length, attempt).await {
            return Ok(found);
        }
        let store = Arc::clone(&self.store);
        let read =
            self.world.blocking(move || store.read_with(volume, offset, length, verify)).await;
        read.map_err(|error| {
            if let StoreError::Damaged { offset } = error {
                self.start_repair(replica, BlockId::containing(volume, offset));
            }
            self.refuse(&error)
        })
    }
}

impl Server {
    /// Reads a volume's current content from this server's store, whether or not the server is in
    /// sync. For checks of the replicas; may block.
    ///
    /// # Errors
    /// As for [`Store::read`].
    #[doc(hidden)]
    pub fn read_stored(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
    ) -> Result<ReadResult, StoreError> {
        let (store, read) = (&*self.core.store, Piece { volume, offset, length });
        let pieces = match self.core.stamps.catalog().view(volume) {
            Ok(Some(view)) => read.split(store, view)?,
            _ => vec![read],
        };
        let results = pieces.iter().map(|it| store.read(it.volume, it.offset, it.length));
        Ok(epochs::concatenate(&pieces, results.collect::<Result<_, _>>()?))
    }

    /// Measures the snapshots of `volume` in the groups that this server heads, and returns the
    /// number of those groups too. Returns `None` if that takes until `deadline`, or the server does
    /// not have `revision` of the catalog yet.
    pub(crate) async fn measure_snapshots(
        &self,
        (volume, revision): (Volume, u32),
        deadline: Time,
    ) -> Option<(u32, Exclusive)> {
        let core = &self.core;
        core.check_lease().ok()?;
        let headed = |replica: &Arc<ChainReplica>| {
            let machine = replica.machine.lock();
            let is_head = machine.phase() == Phase::Serving && machine.is_head();
            is_head.then(|| (replica.hashes, machine.catalog()))
        };
        let groups: Vec<_> = core.replicas.read().values().filter_map(headed).collect();
        let (count, mut total) = (groups.len() as u32, Exclusive::new());
        for (hashes, catalog) in groups {
            if catalog.revision() < revision || core.world.clock.now() >= deadline {
                return None;
            }
            let store = Arc::clone(&core.store);
            let measure = move || measure(&*store, &catalog, volume, hashes, total);
            total = core.world.blocking(measure).await.ok()?;
        }
        Some((count, total))
    }
}

/// Adds the space in one group to `total`. Blocks.
fn measure(
    store: &dyn Store,
    catalog: &Catalog,
    volume: Volume,
    group: HashRange,
    mut total: Exclusive,
) -> Result<Exclusive, StoreError> {
    let Some(family) = catalog.family(volume) else { return Ok(total) };
    let (mut hashes, mut verdicts) = (Some(group), BTreeMap::new());
    while let Some(chunk) = epochs::next_chunk(store, &mut hashes)? {
        if chunk.volume != volume.base() {
            continue;
        }
        verdicts.clear();
        for (block, epochs) in chunk.versions(store)? {
            for (epoch, id) in verdicts.entry(epochs).or_insert_with_key(|it| family.exclusive(it))
            {
                if store.has_pages(chunk.version(block, *epoch))? {
                    *total.entry(*id).or_default() += BLOCK;
                }
            }
        }
    }
    Ok(total)
}

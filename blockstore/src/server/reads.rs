//! The read path: reads of a volume or a snapshot at any member of a chain.

mod polling;
mod repair;

use std::sync::Arc;

use world::Time;

use self::{polling::Polling, repair::ReadRepair};
use super::{
    context::Context, local_member::LocalMember, members::Members, peers::Peers,
    replica::ChainReplica, stamps::Stamps,
};
use crate::{
    bug::Bug,
    disk::{CHUNK, SECTOR},
    ids::{BlockId, ChainVersion, Group, Volume, chunk_hash},
    protocol::{
        message::{Freshness, MAX_BODY, Refusal},
        request::{Read, Reply, Request},
    },
    snapshot::NoView,
    store::{
        ReadResult, StoreError, Verify,
        epochs::{self, Piece},
    },
};

/// How often a read is repeated because garbage was collected while it ran.
const MAX_ATTEMPTS: u32 = 4;

/// Serves reads, and repairs the damage that they find.
pub(super) struct Reads {
    context: Arc<Context>,
    peers: Arc<Peers>,
    stamps: Arc<Stamps>,
    repair: Arc<ReadRepair>,
    polling: Polling,
}

impl Reads {
    pub(super) fn new(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        stamps: &Arc<Stamps>,
        local: &Arc<LocalMember>,
        members: &Arc<Members>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            peers: Arc::clone(peers),
            stamps: Arc::clone(stamps),
            repair: ReadRepair::new(context, local, members),
            polling: Polling::default(),
        }
    }

    /// Handles [`Request::Read`]. If a strong read overlaps an incomplete mutation, the member
    /// asks the tail, and relays the read there unless the tail has that mutation (as in CRAQ).
    pub(super) async fn read(
        &self,
        read: Read,
        verify: Verify,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        check_range(&read)?;
        let replica = self.context.replicas.get(read.group)?;
        replica.check(read.chain, chunk_hash(read.volume, read.offset / CHUNK))?;
        let piece = Piece { volume: read.volume, offset: read.offset, length: read.length };
        let found = self.read_view(&replica, read.chain, piece, verify).await?;
        self.context.world.fault_point("chain: read").await;
        // Checked after the read, so that the tail must have every mutation that the data may
        // include.
        let (dirty, tail) = {
            let machine = replica.machine.lock();
            machine.check_serving(read.chain)?;
            let is_weak = read.freshness != Freshness::Strong || Bug::ShowUncommitted.is_enabled();
            if is_weak || machine.is_tail() {
                (None, None)
            } else {
                let dirty = machine.dirty(read.volume, read.offset, read.length);
                (dirty, machine.tail().cloned())
            }
        };
        self.context.lease.check_fresh(read.freshness)?;
        let (Some(order), Some(tail)) = (dirty, tail) else {
            return Ok(data(read.chain, found));
        };
        let request = Request::Applied { group: read.group, chain: read.chain };
        match self.peers.call(&tail, request, deadline).await? {
            Reply::Applied { chain, order: applied } if chain == read.chain && applied >= order => {
                Ok(data(read.chain, found))
            }
            Reply::Applied { .. } => self.peers.call(&tail, Request::Read(read), deadline).await,
            _ => Err(Refusal::Waiting(tail.server)),
        }
    }

    /// Handles [`Request::Applied`].
    pub(super) fn applied(&self, group: Group, chain: ChainVersion) -> Result<Reply, Refusal> {
        let replica = self.context.replicas.get(group)?;
        let machine = replica.machine.lock();
        machine.check_serving(chain)?;
        if !machine.is_tail() {
            return Err(Refusal::Misplaced);
        }
        Ok(Reply::Applied { chain, order: machine.applied() })
    }

    /// See [`crate::protocol::service::LocalService::volume_name`].
    pub(super) fn volume_name(&self, volume: Volume) -> Result<String, Refusal> {
        let catalog = self.stamps.catalog();
        let missing = || catalog.view(volume).err().unwrap_or(NoView::Gone).refusal(volume);
        catalog.name_of(volume).map(str::to_owned).ok_or_else(missing)
    }

    /// See [`super::Server::read_stored`].
    pub(super) fn read_stored(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
    ) -> Result<ReadResult, StoreError> {
        let store = &*self.context.store;
        let read = Piece { volume, offset, length };
        let pieces = match self.stamps.catalog().view(volume) {
            Ok(Some(view)) => read.split(store, view)?,
            _ => vec![read],
        };
        let results = pieces.iter().map(|it| store.read(it.volume, it.offset, it.length));
        Ok(epochs::concatenate(&pieces, results.collect::<Result<_, _>>()?))
    }

    /// Reads from this member's store.
    async fn read_view(
        &self,
        replica: &Arc<ChainReplica>,
        chain: ChainVersion,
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
                    let view = view.clone();
                    let pieces =
                        self.context.look_up(move |store| read.split(store, &view)).await?;
                    let mut results = Vec::with_capacity(pieces.len());
                    for piece in &pieces {
                        results.push(self.read_piece(replica, *piece, verify).await?);
                    }
                    epochs::concatenate(&pieces, results)
                }
                Err(missing) => return Err(missing.refusal(read.volume)),
            };
            // A version that was overwritten and purged during the read has been read as zeros.
            if replica.machine.lock().purges() == purges || Bug::ReadPurgedBlock.is_enabled() {
                return Ok(found);
            }
        }
        Err(Refusal::NotReady)
    }

    async fn read_piece(
        &self,
        replica: &Arc<ChainReplica>,
        piece: Piece,
        verify: Verify,
    ) -> Result<ReadResult, Refusal> {
        let Piece { volume, offset, length } = piece;
        let mut read = Arc::clone(&self.context.store).begin_read(volume, offset, length, verify);
        if let Some(found) = read.attempt() {
            return Ok(found);
        }
        let miss = self.polling.begin();
        if let Some(found) = miss.poll(length, || read.poll()).await {
            return Ok(found);
        }
        let read = self.context.world.blocking(move || read.wait()).await;
        read.map_err(|error| {
            if let StoreError::Damaged { offset } = error {
                self.repair.start(replica, BlockId::containing(volume, offset));
            }
            self.context.refuse(&error)
        })
    }
}

/// Validates the alignment and the bounds of a read.
fn check_range(read: &Read) -> Result<(), Refusal> {
    let length = u64::from(read.length);
    let aligned = read.offset.is_multiple_of(SECTOR) && length.is_multiple_of(SECTOR);
    if !aligned || length == 0 || length > MAX_BODY as u64 {
        return Err(Refusal::Invalid("a read must cover whole sectors, at most 4 MiB".to_owned()));
    }
    let last = read.offset.checked_add(length - 1);
    if last.is_none_or(|last| read.offset / CHUNK != last / CHUNK) {
        return Err(Refusal::Invalid("a read must stay within one chunk".to_owned()));
    }
    Ok(())
}

fn data(chain: ChainVersion, found: ReadResult) -> Reply {
    Reply::Data { chain, sums: found.sums, body: found.body }
}

//! Handlers for reads, flushes, and the head's requests during a resync or backfill.

use std::sync::Arc;

use world::Time;

use super::ServerCore;
use crate::{
    bug::{self, Bug},
    chain::Phase,
    disk::{CHUNK, SECTOR},
    ids::{BlockId, ChainVersion, Group, Volume, chunk_hash},
    protocol::message::{BlockContent, DedupRecord, Freshness, MAX_BODY, Refusal, Reply, Request},
    store::{ReadResult, Verify, epochs::Piece},
};

/// The fields of a [`Request::Read`].
#[derive(Clone, Copy)]
pub(super) struct Read {
    pub(super) group: Group,
    pub(super) chain: ChainVersion,
    pub(super) volume: Volume,
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) freshness: Freshness,
}

impl Read {
    fn check(&self) -> Result<(), Refusal> {
        let length = u64::from(self.length);
        let aligned = self.offset.is_multiple_of(SECTOR) && length.is_multiple_of(SECTOR);
        if !aligned || length == 0 || length > MAX_BODY as u64 {
            return Err(Refusal::Invalid(
                "a read must cover whole sectors, at most 4 MiB".to_owned(),
            ));
        }
        let last = self.offset.checked_add(length - 1);
        if last.is_none_or(|last| self.offset / CHUNK != last / CHUNK) {
            return Err(Refusal::Invalid("a read must stay within one chunk".to_owned()));
        }
        Ok(())
    }

    fn request(self) -> Request {
        Request::Read {
            group: self.group,
            chain: self.chain,
            volume: self.volume,
            offset: self.offset,
            length: self.length,
            freshness: self.freshness,
        }
    }
}

impl ServerCore {
    /// Handles [`Request::Read`]. If a strong read overlaps an incomplete mutation, the member asks
    /// the tail, and relays the read there unless the tail has that mutation (as in CRAQ).
    pub(super) async fn read(
        self: &Arc<Self>,
        read: Read,
        verify: Verify,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        read.check()?;
        let replica = self.replica(read.group)?;
        replica.check(read.chain, chunk_hash(read.volume, read.offset / CHUNK))?;
        let piece = Piece { volume: read.volume, offset: read.offset, length: read.length };
        let found = self.read_view((&replica, read.chain), piece, verify).await?;
        self.world.fault_point("chain: read").await;
        // Checked after the read, so that the tail must have every mutation that the data may
        // include.
        let (dirty, tail) = {
            let machine = replica.machine.lock();
            machine.check_serving(read.chain)?;
            let is_weak =
                read.freshness != Freshness::Strong || bug::is_enabled(Bug::ShowUncommitted);
            if is_weak || machine.is_tail() {
                (None, None)
            } else {
                let dirty = machine.dirty(read.volume, read.offset, read.length);
                (dirty, machine.tail().cloned())
            }
        };
        self.check_fresh(read.freshness)?;
        let (Some(order), Some(tail)) = (dirty, tail) else {
            return Ok(data(read.chain, found));
        };
        let peer = self.peer(&tail);
        let request = Request::Applied { group: read.group, chain: read.chain };
        match peer.call(request, deadline).await {
            Ok(Reply::Applied { chain, order: applied })
                if chain == read.chain && applied >= order =>
            {
                Ok(data(read.chain, found))
            }
            Ok(Reply::Applied { .. }) => match peer.call(read.request(), deadline).await {
                Ok(Reply::Refused(refusal)) => Err(refusal),
                Ok(reply) => Ok(reply),
                Err(_) => Err(Refusal::Waiting(tail.server)),
            },
            Ok(Reply::Refused(refusal)) => Err(refusal),
            Ok(_) | Err(_) => Err(Refusal::Waiting(tail.server)),
        }
    }

    /// Handles [`Request::Flush`].
    pub(super) async fn flush(&self, groups: &[(Group, ChainVersion)]) -> Result<Reply, Refusal> {
        let mut scope = Vec::with_capacity(groups.len());
        let mut last = ChainVersion(0);
        for (group, chain) in groups {
            let replica = self.replica(*group)?;
            replica
                .machine
                .lock()
                .check_serving(*chain)
                .map_err(|refusal| replica.explain(refusal))?;
            scope.push(replica.hashes);
            last = *chain;
        }
        if !bug::is_enabled(Bug::FlushNothing) {
            self.store.commit(scope).await.map_err(|error| self.refuse(&error))?;
        }
        for (group, chain) in groups {
            self.replica(*group)?.machine.lock().check_serving(*chain)?;
        }
        Ok(Reply::Done { chain: last })
    }

    /// Handles [`Request::Applied`].
    pub(super) fn applied(&self, group: Group, chain: ChainVersion) -> Result<Reply, Refusal> {
        let replica = self.replica(group)?;
        let machine = replica.machine.lock();
        machine.check_serving(chain)?;
        if !machine.is_tail() {
            return Err(Refusal::Misplaced);
        }
        Ok(Reply::Applied { chain, order: machine.applied() })
    }

    /// Handles [`Request::Fetch`].
    pub(super) async fn fetch(
        &self,
        group: Group,
        chain: ChainVersion,
        block: BlockId,
    ) -> Result<Reply, Refusal> {
        let replica = self.replica(group)?;
        // The sender's rights were checked only for `group`.
        replica.check(chain, block.hash())?;
        replica.machine.lock().check_version(chain)?;
        let store = Arc::clone(&self.store);
        let fetched = self.world.blocking(move || store.fetch(block)).await;
        let content = fetched.map_err(|error| self.refuse(&error))?;
        Ok(Reply::Block { chain, content })
    }

    /// Handles [`Request::Install`].
    pub(super) async fn install(
        &self,
        group: Group,
        chain: ChainVersion,
        block: BlockId,
        content: BlockContent,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        if !content.check() {
            return Err(Refusal::Garbled);
        }
        let replica = self.replica(group)?;
        replica.check(chain, block.hash())?;
        replica.machine.lock().check_version(chain)?;
        self.stamps.record().await;
        self.wait_for_memory(deadline).await?;
        let full = self.charge_space(content.body.len() as u64);
        let (installed, phase) = {
            let mut machine = replica.machine.lock();
            machine.check_version(chain)?;
            match machine.phase() {
                Phase::Resyncing => {}
                // A backfill must not use the space that this server's own chains need.
                Phase::Joining if full => return Err(Refusal::NoSpace(self.config.server)),
                Phase::Joining => {}
                // A retry after the resync has ended: the block is already installed.
                Phase::Serving => return Ok(Reply::Done { chain }),
                Phase::Out | Phase::Leaving => return Err(Refusal::Misplaced),
            }
            if machine.catalog().is_in_use() {
                replica.garbage.lock().add_chunks([block.hash()]);
            }
            let now = machine.stage(block, content);
            (now.map_or(Ok(()), |content| self.store.install(block, &content)), machine.phase())
        };
        installed.map_err(|error| self.refuse(&error))?;
        if phase == Phase::Joining {
            // Committing each block paces the backfill to the disk. A backlog would delay the
            // clients of other chains with large commits, and those of this chain during the final
            // resync.
            self.store.commit(vec![replica.hashes]).await.map_err(|error| self.refuse(&error))?;
        }
        Ok(Reply::Done { chain })
    }

    /// Handles [`Request::Serve`].
    pub(super) async fn serve(
        &self,
        group: Group,
        chain: ChainVersion,
        seen: &[DedupRecord],
    ) -> Result<Reply, Refusal> {
        let replica = self.replica(group)?;
        replica.machine.lock().check_version(chain)?;
        self.stamps.record().await;
        let installed = {
            let mut machine = replica.machine.lock();
            let staged = machine.finish_resync(chain, seen)?;
            staged.iter().try_for_each(|(block, content)| self.store.install(*block, content))
        };
        installed.map_err(|error| self.refuse(&error))?;
        let commit = self.store.commit(vec![replica.hashes]);
        commit.await.map_err(|error| self.refuse(&error))?;
        replica.machine.lock().serve(chain)?;
        replica.wake_all();
        Ok(Reply::Done { chain })
    }
}

fn data(chain: ChainVersion, found: ReadResult) -> Reply {
    Reply::Data { chain, sums: found.sums, body: found.body }
}

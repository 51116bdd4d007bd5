//! Refuses the writes for which any member of a chain has no room.
//!
//! Space grants normally stop clients earlier. But an older client counts a scattered write as a
//! sixteenth of what it takes. Only the head can refuse a write, so a full member applies it and answers
//! the first attempt with [`Refusal::NoSpace`]. From then on the head asks that member before each write
//! that adds a block, until the member has room again.

use world::Time;

use super::Replication;
use crate::{
    bug::InternalBug,
    disk::BLOCK,
    ids::{BlockId, ChainVersion, ServerId},
    protocol::{
        message::{Change, Refusal, Write},
        mutation::Mutation,
        request::{ServerReply, ServerRequest},
    },
    server::replica::ChainReplica,
    store::{Store, StoreError, epochs},
};

fn write_of(mutation: &Mutation) -> Option<&Write> {
    match mutation.data()? {
        Change::Write(write) => Some(write),
        Change::Discard(_) => None,
    }
}

/// The numbers of the blocks that `write` changes.
fn blocks_of(write: &Write) -> std::ops::Range<u64> {
    let last = write.offset + (write.body.len() as u64).saturating_sub(1);
    write.offset / BLOCK..last / BLOCK + 1
}

impl Replication {
    /// At the head: whether all members can take a client's mutation.
    pub(super) async fn chain_has_room(
        &self,
        replica: &ChainReplica,
        mutation: &Mutation,
        deadline: Time,
    ) -> Result<bool, Refusal> {
        let Some(write) = write_of(mutation) else { return Ok(true) };
        if !self.has_room(replica, write, deadline).await? {
            return Ok(false);
        }
        let full = replica.full_members.lock().clone();
        if full.is_empty() || self.is_overwrite(replica, write).await? {
            return Ok(true);
        }
        for server in full {
            if !self.ask_for_room(replica, server, write.durable, deadline).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// At another member, before it applies a mutation: whether the head should have refused it.
    pub(super) async fn must_warn_head(
        &self,
        replica: &ChainReplica,
        mutation: &Mutation,
        deadline: Time,
    ) -> Result<bool, Refusal> {
        let Some(write) = write_of(mutation) else { return Ok(false) };
        Ok(!self.has_room(replica, write, deadline).await?
            && !InternalBug::OnlyHeadRefuses.is_enabled())
    }

    /// Handles [`ServerRequest::HasRoom`].
    pub(in crate::server) async fn answer_room(
        &self,
        may_use_reserve: bool,
        deadline: Time,
    ) -> Result<ServerReply, Refusal> {
        self.space.make_room(0, deadline).await?;
        match self.space.has_room(may_use_reserve) {
            true => Ok(ServerReply::Done { chain: ChainVersion::default() }),
            false => Err(self.space.refusal()),
        }
    }

    /// Accounts for `write`, and returns whether this server's disk can take it.
    async fn has_room(
        &self,
        replica: &ChainReplica,
        write: &Write,
        deadline: Time,
    ) -> Result<bool, Refusal> {
        let bytes = match InternalBug::ChargeWrittenBytes.is_enabled() {
            true => write.body.len() as u64,
            false => blocks_of(write).count() as u64 * BLOCK,
        };
        self.space.make_room(bytes, deadline).await?;
        Ok(self.space.has_room(write.durable)
            || self.space.has_room(true) && self.is_overwrite(replica, write).await?)
    }

    async fn ask_for_room(
        &self,
        replica: &ChainReplica,
        server: ServerId,
        may_use_reserve: bool,
        deadline: Time,
    ) -> Result<bool, Refusal> {
        let member = {
            let machine = replica.machine.lock();
            machine.chain().and_then(|it| it.serving().find(|it| it.server == server)).cloned()
        };
        if let Some(member) = &member {
            match self
                .peers
                .call(member, ServerRequest::HasRoom { may_use_reserve }, deadline)
                .await
            {
                Err(Refusal::NoSpace(_)) => return Ok(false),
                Err(_) => return Err(Refusal::Waiting(server)),
                Ok(_) => {}
            }
        }
        if member.is_none() || !may_use_reserve {
            replica.full_members.lock().remove(&server);
        }
        Ok(true)
    }

    /// Whether `write` only replaces blocks that no other view keeps.
    async fn is_overwrite(&self, replica: &ChainReplica, write: &Write) -> Result<bool, Refusal> {
        let (catalog, blocks) = (replica.machine.lock().catalog(), blocks_of(write));
        let Ok(volume) = catalog.stamp(write.volume) else { return Ok(false) };
        let replaces_all = move |store: &dyn Store| {
            let family = catalog.family(volume);
            let views = family.and_then(|it| Some((it.writer_of(volume.epoch())?, it)));
            let is_replaced = |block| -> Result<bool, StoreError> {
                let Some((live, family)) = views else { return store.has_pages(block) };
                let stored = epochs::resolve(store, live, block)?;
                let shared = family.shared_part(live);
                Ok(shared.is_none_or(|it| !it.contains(stored.volume.epoch()))
                    && store.has_pages(stored)?)
            };
            for block in blocks.clone() {
                if !is_replaced(BlockId { volume, block })? {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        self.context.look_up(replaces_all).await
    }
}

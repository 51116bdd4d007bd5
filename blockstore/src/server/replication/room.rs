//! Refuses the writes for which any member of a chain has no room.
//!
//! Space grants normally stop clients earlier. But a client may count a scattered write as a
//! sixteenth of what it takes. Only the head can refuse a write, so a full member applies it and answers
//! the first attempt with [`Refusal::NoSpace`]. From then on the head asks that member before each write
//! that adds a block, until the member has room again.
//!
//! A full server that [awaits garbage collection](super::uncollected) makes such writes wait instead,
//! because that garbage has taken space which was granted.

use world::Time;

use super::Replication;
use crate::{
    bug::Bug,
    disk::BLOCK,
    ids::{BlockId, ChainVersion, ServerId},
    protocol::{
        message::{Change, Refusal, Write},
        mutation::Mutation,
        request::{Reply, Request},
    },
    server::replica::ChainReplica,
    store::{
        Store, StoreError,
        epochs::{self, Blocks},
    },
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

/// What a write does to the slots of a server. Ascending by the space that it takes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SlotUse {
    /// It changes blocks of the current epoch.
    InPlace,
    /// It takes new slots, and makes as many old ones garbage.
    Replaces,
    Adds,
}

impl Replication {
    /// At the head: whether a member of the chain is known to be full.
    pub(in crate::server) fn has_full_member(&self, replica: &ChainReplica) -> bool {
        !self.space.has_room(false) || !replica.full_members.lock().is_empty()
    }

    /// At the head: why a member cannot take a client's mutation, if one cannot.
    pub(super) async fn refusal_by_chain(
        &self,
        replica: &ChainReplica,
        mutation: &Mutation,
        deadline: Time,
    ) -> Result<Option<Refusal>, Refusal> {
        let Some(write) = write_of(mutation) else { return Ok(None) };
        let refusal = self.refusal_of_write(replica, write, deadline).await?;
        let full = replica.full_members.lock().clone();
        if refusal.is_some() || full.is_empty() {
            return Ok(refusal);
        }
        let slot_use = self.slot_use(replica, write).await?;
        for server in full.into_iter().filter(|_| slot_use != SlotUse::InPlace) {
            let has_room = self.ask_for_room(replica, server, write.durable, deadline).await;
            match has_room {
                Ok(false) if slot_use == SlotUse::Adds => return Ok(Some(self.space.refusal())),
                Ok(_) => {}
                Err(refusal) => return Ok(Some(refusal)),
            }
        }
        Ok(None)
    }

    /// At another member, before it applies a mutation: whether the head should have refused it.
    pub(super) async fn must_warn_head(
        &self,
        replica: &ChainReplica,
        mutation: &Mutation,
        deadline: Time,
    ) -> Result<bool, Refusal> {
        let Some(write) = write_of(mutation) else { return Ok(false) };
        Ok(self.refusal_of_write(replica, write, deadline).await?.is_some()
            && !Bug::OnlyHeadRefuses.is_enabled())
    }

    /// Handles [`Request::HasRoom`].
    pub(in crate::server) async fn answer_room(
        &self,
        may_use_reserve: bool,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        self.space.make_room(0, deadline).await?;
        let refusal = self.refusal(may_use_reserve, deadline).await?;
        refusal.map_or(Ok(Reply::Done { chain: ChainVersion::default() }), Err)
    }

    /// Why this server cannot give a write new slots, if it cannot.
    pub(super) async fn refusal(
        &self,
        may_use_reserve: bool,
        deadline: Time,
    ) -> Result<Option<Refusal>, Refusal> {
        if !self.space.has_room(may_use_reserve) && self.awaits_collection(deadline).await? {
            return Ok(Some(Refusal::Waiting(self.context.server)));
        }
        Ok((!self.space.has_room(may_use_reserve)).then(|| self.space.refusal()))
    }

    /// Accounts for `write`, and returns why this server's disk cannot take it, if it cannot.
    async fn refusal_of_write(
        &self,
        replica: &ChainReplica,
        write: &Write,
        deadline: Time,
    ) -> Result<Option<Refusal>, Refusal> {
        let bytes = match Bug::ChargeWrittenBytes.is_enabled() {
            true => write.body.len() as u64,
            false => blocks_of(write).count() as u64 * BLOCK,
        };
        self.space.make_room(bytes, deadline).await?;
        if self.space.has_room(write.durable) {
            return Ok(None);
        }
        match self.slot_use(replica, write).await? {
            SlotUse::Adds => self.refusal(write.durable, deadline).await,
            SlotUse::Replaces if self.awaits_collection(deadline).await? => {
                Ok(Some(Refusal::Waiting(self.context.server)))
            }
            SlotUse::Replaces | SlotUse::InPlace => self.refusal(true, deadline).await,
        }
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
            match self.peers.call(member, Request::HasRoom { may_use_reserve }, deadline).await {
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

    async fn slot_use(&self, replica: &ChainReplica, write: &Write) -> Result<SlotUse, Refusal> {
        let (catalog, blocks) = (replica.machine.lock().catalog(), blocks_of(write));
        let Ok(volume) = catalog.stamp(write.volume) else { return Ok(SlotUse::Adds) };
        let of_all = move |store: &dyn Store| {
            let family = catalog.family(volume);
            let views = family.and_then(|it| Some((it.writer_of(volume.epoch())?, it)));
            let of_block = |block| -> Result<SlotUse, StoreError> {
                let stored = views.map_or(Ok(block), |it| epochs::resolve(store, it.0, block))?;
                if !store.has_pages(stored)? {
                    return Ok(SlotUse::Adds);
                }
                let Some((live, family)) = views.filter(|_| stored != block) else {
                    return Ok(SlotUse::InPlace);
                };
                let versions = Blocks::only(block).versions(store)?;
                let is_shared = versions.values().any(|epochs| family.is_shared(live, epochs));
                Ok(if is_shared { SlotUse::Adds } else { SlotUse::Replaces })
            };
            blocks.clone().try_fold(SlotUse::InPlace, |most, block| {
                Ok(most.max(of_block(BlockId { volume, block })?))
            })
        };
        self.context.look_up(of_all).await
    }
}

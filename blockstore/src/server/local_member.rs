//! This server's side of the requests that go to each member of a chain: flushes, and the head's
//! requests during a resync, a backfill or a repair.

mod joining;
mod listing;

use std::sync::Arc;

use world::Time;

use super::{backfill_room::BackfillRoom, context::Context, space::SpaceAdmission, stamps::Stamps};
use crate::{
    bug::Bug,
    chain::Phase,
    disk::BLOCK,
    ids::{BlockId, ChainVersion, Group},
    protocol::{
        message::{BlockContent, DedupRecord, Refusal},
        request::{MemberRequest, Reply},
    },
};

/// Lists, copies and commits the blocks of this server.
pub(super) struct LocalMember {
    context: Arc<Context>,
    stamps: Arc<Stamps>,
    space: Arc<SpaceAdmission>,
    backfill_room: Arc<BackfillRoom>,
    /// Limit on the blocks in one page of a block list.
    page: usize,
    batches: joining::Batches,
}

impl LocalMember {
    pub(super) fn new(
        context: &Arc<Context>,
        stamps: &Arc<Stamps>,
        space: &Arc<SpaceAdmission>,
        backfill_room: &Arc<BackfillRoom>,
        page: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            stamps: Arc::clone(stamps),
            space: Arc::clone(space),
            backfill_room: Arc::clone(backfill_room),
            page,
            batches: joining::Batches::default(),
        })
    }

    pub(super) async fn handle(
        &self,
        request: MemberRequest,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        let is_change = matches!(
            request,
            MemberRequest::Flush { .. }
                | MemberRequest::Install { .. }
                | MemberRequest::Serve { .. }
        );
        let reply = match request {
            MemberRequest::Flush { groups } => self.flush(&groups).await,
            MemberRequest::Digests { group, chain, level, ranges } => {
                self.digests(group, chain, level, ranges).await.map(Reply::Digests)
            }
            MemberRequest::List { group, chain, chunks, after } => {
                self.list(group, chain, chunks, after).await
            }
            MemberRequest::Fetch { group, chain, block } => self.fetch(group, chain, block).await,
            MemberRequest::Install { group, chain, block, content } => {
                self.install(group, chain, block, content, deadline).await
            }
            MemberRequest::Serve { group, chain, seen } => self.serve(group, chain, &seen).await,
        };
        if is_change {
            self.stamps.note_change();
        }
        reply
    }

    /// Commits `groups`, each of which must be serving the given chain version.
    async fn flush(&self, groups: &[(Group, ChainVersion)]) -> Result<Reply, Refusal> {
        let mut scope = Vec::with_capacity(groups.len());
        let mut last = ChainVersion(0);
        for (group, chain) in groups {
            let replica = self.context.replicas.get(*group)?;
            replica
                .machine
                .lock()
                .check_serving(*chain)
                .map_err(|refusal| replica.explain(refusal))?;
            scope.push(replica.hashes);
            last = *chain;
        }
        if !Bug::FlushNothing.is_enabled() {
            self.context.store.commit(scope).await.map_err(|error| self.context.refuse(&error))?;
        }
        for (group, chain) in groups {
            self.context.replicas.get(*group)?.machine.lock().check_serving(*chain)?;
        }
        Ok(Reply::Done { chain: last })
    }

    /// Reads a whole block, for another replica.
    pub(super) async fn fetch(
        &self,
        group: Group,
        chain: ChainVersion,
        block: BlockId,
    ) -> Result<Reply, Refusal> {
        let replica = self.context.replicas.get(group)?;
        // The sender's rights were checked only for `group`.
        replica.check(chain, block.hash())?;
        replica.machine.lock().check_version(chain)?;
        let store = Arc::clone(&self.context.store);
        let fetched = self.context.world.blocking(move || store.fetch(block)).await;
        let content = fetched.map_err(|error| self.context.refuse(&error))?;
        Ok(Reply::Block { chain, content })
    }

    /// Replaces a whole block with the head's copy.
    async fn install(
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
        let replica = self.context.replicas.get(group)?;
        replica.check(chain, block.hash())?;
        replica.machine.lock().check_version(chain)?;
        self.stamps.record().await;
        self.space.wait_for_memory(deadline).await?;
        let is_deletion = content.pages | content.lost == 0;
        let is_joining = replica.machine.lock().phase() == Phase::Joining;
        let full = !is_deletion
            && (is_joining && !self.backfill_room.admits(group, chain, block).await?
                || self.space.charge(BLOCK));
        let (installed, phase) = {
            let mut machine = replica.machine.lock();
            machine.check_version(chain)?;
            match machine.phase() {
                Phase::Resyncing => {}
                // A backfill must not use the space that this server's own chains need.
                Phase::Joining if full => return Err(Refusal::NoSpace(self.context.server)),
                Phase::Joining => {}
                // A retry after the resync has ended: the block is already installed.
                Phase::Serving => return Ok(Reply::Done { chain }),
                Phase::Out | Phase::Leaving => return Err(Refusal::Misplaced),
            }
            let now = machine.stage(block, content);
            (
                now.map_or(Ok(()), |content| self.context.store.install(block, &content)),
                machine.phase(),
            )
        };
        installed.map_err(|error| self.context.refuse(&error))?;
        if phase == Phase::Joining {
            let paced = self.batches.add(&*self.context.store, replica.hashes).await;
            paced.map_err(|error| self.context.refuse(&error))?;
        }
        Ok(Reply::Done { chain })
    }

    /// Ends a resync, and starts serving once its result is durable.
    async fn serve(
        &self,
        group: Group,
        chain: ChainVersion,
        seen: &[DedupRecord],
    ) -> Result<Reply, Refusal> {
        let replica = self.context.replicas.get(group)?;
        replica.machine.lock().check_version(chain)?;
        self.stamps.record().await;
        let installed = {
            let mut machine = replica.machine.lock();
            let staged = machine.finish_resync(chain, seen)?;
            staged
                .iter()
                .try_for_each(|(block, content)| self.context.store.install(*block, content))
        };
        installed.map_err(|error| self.context.refuse(&error))?;
        let commit = self.context.store.commit(vec![replica.hashes]);
        commit.await.map_err(|error| self.context.refuse(&error))?;
        replica.machine.lock().serve(chain)?;
        replica.wake_all();
        Ok(Reply::Done { chain })
    }
}

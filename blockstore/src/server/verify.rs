//! Verifies this server's replica of one group for a scrub: reads every block from the disk,
//! compares its version with those of the other members, and repairs what is damaged or outdated.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures_util::future::try_join_all;

use super::{chunk_index, context::Context, members::Members, replica::ChainReplica};
use crate::{
    bug::Bug,
    chain::{
        Phase,
        judge::{Judgement, judge},
        listing::ListMerger,
        reconcile::Inventory,
    },
    ids::{BlockId, BlockVersion, ChainVersion},
    protocol::{
        link::Member,
        message::{BlockContent, Refusal},
        request::{MemberRequest, Reply},
    },
    store::{HashRange, StoreError, overlay::Key},
};

/// Blocks that are read at a time: 2 MiB.
const BATCH_BLOCKS: usize = 32;
/// How often a block that is being changed is looked at.
const MAX_ATTEMPTS: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// What was wrong with a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Defect {
    /// The block was damaged or outdated, and is intact now.
    Repaired,
    /// These pages could not be repaired.
    Lost(u16),
    /// See [`Judgement::Conflict`].
    Conflict,
}

/// The result of verifying consecutive blocks.
pub(crate) struct Batch {
    /// The hash of the last block's chunk.
    pub(crate) hash: u64,
    pub(crate) blocks: u64,
    pub(crate) bytes: u64,
    pub(crate) defects: Vec<(BlockId, Defect)>,
}

/// The verification of one group. A change of the chain's version fails it.
pub(crate) struct GroupVerifier {
    context: Arc<Context>,
    members: Arc<Members>,
    replica: Arc<ChainReplica>,
    chain: ChainVersion,
    /// Whether this server is a member of `chain`.
    is_member: bool,
    /// The members of `chain` that serve.
    serving: Vec<Member>,
    merger: ListMerger,
    /// Chunks with a lower hash are already verified.
    from: u64,
    /// The chunks whose record in the index is yet to be compared with their blocks.
    unchecked: Option<HashRange>,
    /// The listed blocks, each with whether the members listed different versions.
    queue: VecDeque<(BlockId, bool)>,
}

impl GroupVerifier {
    /// Begins to verify the first group of this server that has hashes at or above `from`. That includes
    /// a group that the server has yet to join, because its backfill only compares versions.
    pub(super) fn first(context: &Arc<Context>, members: &Arc<Members>, from: u64) -> Option<Self> {
        let replicas = context.replicas.read();
        let mut later = replicas.values().filter(|replica| replica.hashes.last >= from);
        later.find_map(|replica| {
            let machine = replica.machine.lock();
            let is_member = matches!(machine.phase(), Phase::Serving | Phase::Resyncing);
            let keeps_blocks = !machine.can_drop_blocks() && !Bug::ScrubOnlyAsMember.is_enabled();
            let chain = machine.chain().filter(|_| is_member || keeps_blocks)?;
            let serving: Vec<Member> = chain.serving().cloned().collect();
            Some(Self {
                context: Arc::clone(context),
                members: Arc::clone(members),
                replica: Arc::clone(replica),
                chain: chain.version,
                is_member,
                merger: ListMerger::new(serving.len()),
                serving,
                from,
                unchecked: Some(HashRange {
                    first: from.max(replica.hashes.first),
                    ..replica.hashes
                }),
                queue: VecDeque::new(),
            })
        })
    }

    pub(crate) fn hashes(&self) -> HashRange {
        self.replica.hashes
    }

    /// Verifies the next blocks. Returns `None` at the end of the group.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<Batch>, Refusal> {
        if !self.is_member {
            return if self.has_blocks().await? { Err(Refusal::NotReady) } else { Ok(None) };
        }
        self.check_in_sync()?;
        while self.queue.is_empty() {
            let compared =
                self.members.compare(&self.replica, self.chain, &self.serving, &mut self.merger);
            let Some(inventories) = compared.await.map_err(|(_, refusal)| refusal)? else {
                chunk_index::check(&self.context, &mut self.unchecked, u64::MAX).await?;
                return Ok(None);
            };
            self.enqueue(&inventories);
            self.uncache_queue().await;
        }
        let listed: Vec<_> = self.queue.drain(..self.queue.len().min(BATCH_BLOCKS)).collect();
        let read = self.read_from_disk(listed.iter().map(|(block, _)| *block).collect()).await?;
        let mut batch = Batch { hash: 0, blocks: 0, bytes: 0, defects: Vec::new() };
        for ((block, differs), content) in listed.into_iter().zip(read) {
            batch.hash = block.hash();
            batch.blocks += 1;
            batch.bytes += content.body.len() as u64;
            if content.lost != 0 {
                self.context.metrics.note_checksum_error();
            }
            if differs || content.lost != 0 {
                batch.defects.extend(self.repair(block).await?.map(|defect| (block, defect)));
            }
        }
        chunk_index::check(&self.context, &mut self.unchecked, batch.hash).await?;
        Ok(Some(batch))
    }

    async fn has_blocks(&self) -> Result<bool, Refusal> {
        let hashes = self.replica.hashes;
        self.context.look_up(move |store| Ok(!store.list(hashes, None, 1)?.0.is_empty())).await
    }

    /// Until the resync has ended on all members, some may still have blocks that it deletes.
    fn check_in_sync(&self) -> Result<(), Refusal> {
        self.context.lease.check()?;
        let machine = self.replica.machine.lock();
        machine.check_serving(self.chain)?;
        let is_in_sync = machine.chain().is_some_and(|chain| chain.equal);
        if is_in_sync { Ok(()) } else { Err(Refusal::NotReady) }
    }

    fn enqueue(&mut self, inventories: &[Inventory]) {
        let listed = inventories.iter().flat_map(|inventory| inventory.blocks.keys());
        let keys: BTreeSet<Key> =
            listed.filter(|block| block.hash() >= self.from).map(|block| Key::of(*block)).collect();
        self.queue.extend(keys.into_iter().map(|Key { id, .. }| {
            let agree = |pair: &[Inventory]| pair[0].blocks.get(&id) == pair[1].blocks.get(&id);
            (id, !inventories.windows(2).all(agree))
        }));
    }

    /// A cached page would hide damage on the disk. Dropping the pages before each batch would also drop
    /// what the kernel has read ahead, so that the disk would read everything twice. Pages that are written
    /// after the listing are left to the next scrub.
    async fn uncache_queue(&self) {
        let store = Arc::clone(&self.context.store);
        let blocks: Vec<_> = self.queue.iter().map(|(block, _)| *block).collect();
        self.context.world.blocking(move || store.uncache(&blocks)).await;
    }

    async fn read_from_disk(&self, blocks: Vec<BlockId>) -> Result<Vec<BlockContent>, Refusal> {
        let store = Arc::clone(&self.context.store);
        let read = self.context.world.blocking(move || {
            let read: Result<Vec<_>, StoreError> =
                blocks.iter().map(|block| store.fetch(*block)).collect();
            // Caching all that a scrub reads would evict useful pages.
            store.uncache(&blocks);
            read
        });
        read.await.map_err(|error| self.context.refuse(&error))
    }

    /// Compares the block with the other members' copies, and repairs this server's.
    async fn repair(&self, block: BlockId) -> Result<Option<Defect>, Refusal> {
        let mut lost = 0;
        for _ in 0..MAX_ATTEMPTS {
            let before = self.settled();
            let (own, others) = self.fetch_copies(block).await?;
            let settled = before.filter(|_| self.settled() == before);
            lost = own.lost;
            match judge(&own, &others, settled, block.volume.is_epoch()) {
                Judgement::Intact => return Ok(None),
                Judgement::Lost(pages) => return Ok(Some(Defect::Lost(pages))),
                Judgement::Conflict => return Ok(Some(Defect::Conflict)),
                Judgement::Replace(content) if self.install(block, &own, &content, settled)? => {
                    let committed = self.context.store.commit(vec![self.replica.hashes]).await;
                    committed.map_err(|error| self.context.refuse(&error))?;
                    self.context.metrics.repaired_blocks.add(1);
                    let is_whole = content.lost == 0;
                    return Ok(Some(if is_whole {
                        Defect::Repaired
                    } else {
                        Defect::Lost(content.lost)
                    }));
                }
                Judgement::Replace(_) | Judgement::Changing => {}
            }
            self.context.world.clock.sleep(RETRY_INTERVAL).await;
        }
        // Copies that differ while the chain is never idle are left to the next scrub.
        Ok((lost != 0).then_some(Defect::Lost(lost)))
    }

    /// The last mutation applied here, if the tail has it too.
    fn settled(&self) -> Option<BlockVersion> {
        let machine = self.replica.machine.lock();
        machine.is_idle().then(|| BlockVersion { chain: self.chain, order: machine.applied() })
    }

    /// Returns this server's copy, and those of the other members.
    async fn fetch_copies(
        &self,
        block: BlockId,
    ) -> Result<(BlockContent, Vec<BlockContent>), Refusal> {
        let request = MemberRequest::Fetch { group: self.replica.group, chain: self.chain, block };
        let copies = self.serving.iter().map(|member| async {
            match self.members.call(member, request.clone()).await {
                Ok(Reply::Block { content, .. }) if content.check() => Ok(content),
                Ok(_) => Err(Refusal::Garbled),
                Err((_, refusal)) => Err(refusal),
            }
        });
        let mut copies = try_join_all(copies).await?;
        let own = self.serving.iter().position(|member| member.server == self.context.server);
        Ok((copies.remove(own.ok_or(Refusal::Misplaced)?), copies))
    }

    /// Replaces `own` with `content`, unless a mutation has intervened. The machine's lock excludes
    /// mutations.
    fn install(
        &self,
        block: BlockId,
        own: &BlockContent,
        content: &BlockContent,
        settled: Option<BlockVersion>,
    ) -> Result<bool, Refusal> {
        let store = &self.context.store;
        let machine = self.replica.machine.lock();
        machine.check_serving(self.chain)?;
        // A discard leaves no version, so another version needs the whole chain to be unchanged.
        let is_unchanged = content.version == own.version
            || settled.is_some_and(|settled| settled.order == machine.applied());
        Ok(is_unchanged
            && store.version(block).is_ok_and(|version| version == own.version)
            && store.install(block, content).is_ok())
    }
}

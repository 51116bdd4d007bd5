//! Read repair. Pages that fail their checksum are replaced from other members that have the same
//! block version. Meanwhile the client reads from another member.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{
    ids::{BlockId, ChainVersion},
    protocol::{
        link::Member,
        message::BlockContent,
        request::{MemberRequest, Reply},
    },
    server::{
        context::Context, local_member::LocalMember, members::Members, replica::ChainReplica,
    },
};

/// Limit on repair attempts. Concurrent writes change the block's version, which fails an attempt.
const MAX_ATTEMPTS: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The repairs that reads have started.
pub(super) struct ReadRepair {
    context: Arc<Context>,
    local: Arc<LocalMember>,
    members: Arc<Members>,
    /// Damaged blocks that are being repaired.
    repairing: Mutex<BTreeSet<BlockId>>,
}

impl ReadRepair {
    pub(super) fn new(
        context: &Arc<Context>,
        local: &Arc<LocalMember>,
        members: &Arc<Members>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            local: Arc::clone(local),
            members: Arc::clone(members),
            repairing: Mutex::default(),
        })
    }

    /// Starts to repair a block, unless a repair is already running.
    pub(super) fn start(self: &Arc<Self>, replica: &Arc<ChainReplica>, block: BlockId) {
        if self.repairing.lock().insert(block) {
            let repair = Arc::clone(self);
            let replica = Arc::clone(replica);
            self.context.world.spawn("block-repair", async move {
                let repaired = repair.repair_block(&replica, block).await;
                let server = repair.context.server.0;
                if repaired {
                    repair.context.metrics.repaired_blocks.add(1);
                    tracing::info!(server, at = block.start(), "repaired a damaged block");
                } else {
                    repair.context.metrics.failed_repairs.add(1);
                    tracing::error!(
                        server,
                        at = block.start(),
                        "cannot repair a damaged block yet; the next read retries"
                    );
                }
                repair.repairing.lock().remove(&block);
            });
        }
    }

    async fn repair_block(&self, replica: &ChainReplica, block: BlockId) -> bool {
        for _ in 0..MAX_ATTEMPTS {
            let (chain, others) = {
                let machine = replica.machine.lock();
                let Some(config) = machine.chain() else { return false };
                let others = config.serving().filter(|other| other.server != self.context.server);
                (config.version, others.cloned().collect::<Vec<Member>>())
            };
            if let Some(content) = self.repaired_copy(replica, chain, block, &others).await
                && self.install_if_unchanged(replica, chain, block, &content)
            {
                return self.context.store.commit(vec![replica.hashes]).await.is_ok();
            }
            if self.context.lease.is_stopped() {
                return false;
            }
            self.context.world.clock.sleep(RETRY_INTERVAL).await;
        }
        false
    }

    /// Returns the local block with its damaged pages replaced from `others`; `None` if a page has
    /// no good copy.
    async fn repaired_copy(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        block: BlockId,
        others: &[Member],
    ) -> Option<BlockContent> {
        let own = self.local.fetch(replica.group, chain, block).await;
        let Ok(Reply::Block { mut content, .. }) = own else { return None };
        for other in others {
            if content.lost == 0 {
                break;
            }
            let request = MemberRequest::Fetch { group: replica.group, chain, block };
            if let Ok(Reply::Block { content: copy, .. }) = self.members.call(other, request).await
                && copy.check()
            {
                content.repair_from(&copy);
            }
        }
        (content.lost == 0).then_some(content)
    }

    /// Installs `content` if the block still has the same version. The machine's lock excludes
    /// mutations.
    fn install_if_unchanged(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        block: BlockId,
        content: &BlockContent,
    ) -> bool {
        let machine = replica.machine.lock();
        machine.check_serving(chain).is_ok()
            && self.context.store.version(block).is_ok_and(|version| version == content.version)
            && self.context.store.install(block, content).is_ok()
    }
}

//! Read repair. Pages that fail their checksum are replaced from other members that have the same
//! block version. Meanwhile the client reads from another member.

use std::{sync::Arc, time::Duration};

use super::{ChainReplica, ServerCore};
use crate::{
    ids::{BlockId, ChainVersion},
    protocol::{
        link::Member,
        message::{BlockContent, Reply, Request},
    },
};

/// Limit on repair attempts. Concurrent writes change the block's version, which fails an attempt.
const MAX_ATTEMPTS: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

impl ServerCore {
    /// Starts to repair a block, unless a repair is already running.
    pub(super) fn start_repair(self: &Arc<Self>, replica: &Arc<ChainReplica>, block: BlockId) {
        if self.repairing.lock().insert(block) {
            let (core, replica) = (Arc::clone(self), Arc::clone(replica));
            self.world.spawn("block-repair", async move {
                let repaired = core.repair_block(&replica, block).await;
                let server = core.config.server.0;
                if repaired {
                    core.metrics.repaired_blocks.add(1);
                    tracing::info!(server, at = block.start(), "repaired a damaged block");
                } else {
                    core.metrics.failed_repairs.add(1);
                    tracing::error!(
                        server,
                        at = block.start(),
                        "cannot repair a damaged block yet; the next read retries"
                    );
                }
                core.repairing.lock().remove(&block);
            });
        }
    }

    async fn repair_block(&self, replica: &ChainReplica, block: BlockId) -> bool {
        for _ in 0..MAX_ATTEMPTS {
            let (chain, others) = {
                let machine = replica.machine.lock();
                let Some(config) = machine.chain() else { return false };
                let others = config.serving().filter(|other| other.server != self.config.server);
                (config.version, others.cloned().collect::<Vec<Member>>())
            };
            if let Some(content) = self.repaired_copy(replica, chain, block, &others).await
                && self.install_if_unchanged(replica, chain, block, &content)
            {
                return self.store.commit(vec![replica.hashes]).await.is_ok();
            }
            if self.lease.is_stopped() {
                return false;
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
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
        let own = self.fetch(replica.group, chain, block).await;
        let Ok(Reply::Block { mut content, .. }) = own else { return None };
        for other in others {
            if content.lost == 0 {
                break;
            }
            let request = Request::Fetch { group: replica.group, chain, block };
            if let Ok(Reply::Block { content: copy, .. }) = self.call_member(other, request).await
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
            && self.store.version(block).is_ok_and(|version| version == content.version)
            && self.store.install(block, content).is_ok()
    }
}

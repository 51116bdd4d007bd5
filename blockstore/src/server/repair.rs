//! Read repair. Pages that fail their checksum are replaced from other members that have the same
//! block version. Meanwhile the client reads from another member.

use std::{sync::Arc, time::Duration};

use super::{Inner, Seat};
use crate::{
    ids::{BlockId, ChainVersion},
    protocol::{
        link::Member,
        message::{BlockContent, Reply, Request},
    },
};

/// Limit on repair attempts. Concurrent writes change the block's version, which fails an attempt.
const TRIES: u32 = 20;
const PAUSE: Duration = Duration::from_millis(20);

impl Inner {
    /// Starts to repair a block, unless a repair is already running.
    pub(super) fn mend(self: &Arc<Self>, seat: &Arc<Seat>, block: BlockId) {
        if self.mending.lock().insert(block) {
            let (inner, seat) = (Arc::clone(self), Arc::clone(seat));
            self.world.spawn("block-mend", async move {
                let mended = inner.mend_block(&seat, block).await;
                let server = inner.config.server.0;
                if mended {
                    tracing::info!(server, at = block.start(), "repaired a damaged block");
                } else {
                    tracing::error!(
                        server,
                        at = block.start(),
                        "cannot repair a damaged block yet; the next read retries"
                    );
                }
                inner.mending.lock().remove(&block);
            });
        }
    }

    async fn mend_block(&self, seat: &Seat, block: BlockId) -> bool {
        for _ in 0..TRIES {
            let (chain, others) = {
                let machine = seat.machine.lock();
                let Some(row) = machine.chain() else { return false };
                let others = row.serving().filter(|other| other.server != self.config.server);
                (row.version, others.cloned().collect::<Vec<Member>>())
            };
            if let Some(content) = self.complete(seat, chain, block, &others).await
                && self.replace(seat, chain, block, &content)
            {
                return self.store.commit(vec![seat.hashes]).await.is_ok();
            }
            if self.lease.is_stopped() {
                return false;
            }
            self.world.clock.sleep(PAUSE).await;
        }
        false
    }

    /// Returns the local block with its damaged pages replaced from `others`; `None` if a page has
    /// no good copy.
    async fn complete(
        &self,
        seat: &Seat,
        chain: ChainVersion,
        block: BlockId,
        others: &[Member],
    ) -> Option<BlockContent> {
        let own = self.fetch(seat.group, chain, block).await;
        let Ok(Reply::Block { mut content, .. }) = own else { return None };
        for other in others {
            if content.lost == 0 {
                break;
            }
            let request = Request::Fetch { group: seat.group, chain, block };
            if let Ok(Reply::Block { content: copy, .. }) = self.ask(other, request).await
                && copy.check()
            {
                content.repair_from(&copy);
            }
        }
        (content.lost == 0).then_some(content)
    }

    /// Installs `content` if the block still has the same version. The machine's lock excludes
    /// mutations.
    fn replace(
        &self,
        seat: &Seat,
        chain: ChainVersion,
        block: BlockId,
        content: &BlockContent,
    ) -> bool {
        let machine = seat.machine.lock();
        machine.serves(chain).is_ok()
            && self.store.version(block).is_ok_and(|version| version == content.version)
            && self.store.install(block, content).is_ok()
    }
}

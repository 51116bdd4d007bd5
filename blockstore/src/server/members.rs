//! Requests to the members of a chain, of which this server may be one.

mod compare;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use world::Time;

use super::{context::Context, local_member::LocalMember, peers::Peers, replica::ChainReplica};
use crate::{
    chain::reconcile::Transfer,
    ids::{BlockVersion, ChainVersion},
    protocol::{
        link::Member,
        message::{BlockContent, Refusal},
        request::{MemberRequest, Reply, Request},
    },
    timing::PEER_TIMEOUT,
};

/// Timeout of the check that a member is reachable.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// A member that did not carry out a request, and the reason.
pub(super) type Failed = (Member, Refusal);

/// Calls other members over the network, and this server directly.
pub(super) struct Members {
    context: Arc<Context>,
    peers: Arc<Peers>,
    local: Arc<LocalMember>,
}

impl Members {
    pub(super) fn new(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        local: &Arc<LocalMember>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            peers: Arc::clone(peers),
            local: Arc::clone(local),
        })
    }

    /// Sends a request to a member, which may be this server.
    pub(super) async fn call(
        &self,
        member: &Member,
        request: MemberRequest,
    ) -> Result<Reply, Failed> {
        let deadline = self.context.world.clock.now() + PEER_TIMEOUT;
        let reply = if member.server == self.context.server {
            self.local.handle(request, deadline).await
        } else {
            self.peers.call(member, Request::Member(request), deadline).await
        };
        reply.map_err(|refusal| (member.clone(), refusal))
    }

    /// Checks that the incarnation of `member` is reachable.
    pub(super) async fn ping(&self, member: &Member) -> Result<(), Failed> {
        if member.server == self.context.server {
            return Ok(());
        }
        let deadline = self.context.world.clock.now() + PING_TIMEOUT;
        match self.peers.call(member, Request::Status, deadline).await {
            Ok(Reply::Status(status)) if status.incarnation == member.incarnation => Ok(()),
            _ => Err((member.clone(), Refusal::Waiting(member.server))),
        }
    }

    /// Assembles a block from `sources`. Pages without a good copy are marked as lost.
    pub(super) async fn fetch_best_copy(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        sources: &[&Member],
        transfer: &Transfer,
    ) -> Result<BlockContent, Failed> {
        if transfer.version == BlockVersion::default() {
            return Ok(BlockContent::default());
        }
        let all_lost = BlockContent { lost: u16::MAX, ..BlockContent::default() };
        let mut best = BlockContent { version: transfer.version, ..all_lost };
        let mut found = false;
        for source in sources {
            let request =
                MemberRequest::Fetch { group: replica.group, chain, block: transfer.block };
            match self.call(source, request).await {
                Ok(Reply::Block { content, .. }) if content.check() => {
                    if found {
                        best.repair_from(&content);
                    } else {
                        (best, found) = (content, true);
                    }
                    if best.lost == 0 {
                        break;
                    }
                }
                Ok(_) | Err((_, Refusal::Damaged { .. })) => {}
                Err(refused) => return Err(refused),
            }
        }
        if best.pages | best.lost == 0 && !transfer.block.volume.is_epoch() {
            // A deleted block has no version of its own, so use the tombstone's.
            best.version = transfer.version;
        }
        Ok(best)
    }

    /// Commits the group on all members, like a client's flush.
    pub(super) async fn flush(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        deadline: Time,
    ) -> Result<(), Refusal> {
        let members = match replica.machine.lock().chain() {
            Some(config) => config.serving().cloned().collect::<Vec<_>>(),
            None => return Err(Refusal::Stale(ChainVersion(0))),
        };
        let flush = members.iter().map(|member| {
            self.call(member, MemberRequest::Flush { groups: vec![(replica.group, chain)] })
        });
        let done = self.context.world.until(deadline, join_all(flush)).await;
        let done = done.map_err(|_| Refusal::Waiting(self.context.server))?;
        done.into_iter().try_for_each(|answer| answer.map(drop).map_err(|(_, refusal)| refusal))
    }
}

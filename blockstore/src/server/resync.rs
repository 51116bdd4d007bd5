//! Resyncs a chain after its version changes. The head compares the blocks of all members, copies
//! those that `chain::reconcile` selects, and then lets the members serve.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join_all, try_join_all};
use world::Time;

use super::{ChainReplica, ServerCore};
use crate::{
    chain::{
        Phase,
        reconcile::{Transfer, authoritative, fallback_sources, plan},
    },
    ids::{BlockVersion, ChainVersion},
    protocol::{
        link::{Member, ReplicaState},
        message::{BlockContent, DedupRecord, Refusal, Reply, Request},
    },
};

/// Timeout of a request to another member.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(200);
/// Timeout of the check that a member is reachable.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit on the blocks that one resync copies concurrently.
const MAX_CONCURRENT_COPIES: usize = 16;
/// Limit on the chains that one head resyncs concurrently.
pub(super) const MAX_CONCURRENT_RESYNCS: usize = 32;

impl ServerCore {
    /// Retries the resync until it succeeds or the chain version changes.
    pub(super) async fn resync(self: Arc<Self>, replica: Arc<ChainReplica>, chain: ChainVersion) {
        let mut backoff = MIN_BACKOFF;
        loop {
            {
                let machine = replica.machine.lock();
                if machine.version() != chain || machine.phase() != Phase::Resyncing {
                    return;
                }
            }
            if self.lease.is_stopped() {
                return;
            }
            let result = match self.resync_permits.acquire().await {
                Ok(_permit) => self.try_resync(&replica, chain).await,
                Err(_) => return,
            };
            match result {
                Ok(copied) => {
                    tracing::debug!(group = replica.group.0, copied, "chain resynced");
                    *replica.blocked_by.lock() = None;
                    replica.wake_all();
                    self.reports.add_resynced(replica.group, chain);
                    return;
                }
                Err((server, refusal)) => {
                    tracing::debug!(group = replica.group.0, server = server.server.0, %refusal, "resync failed; retrying");
                    *replica.blocked_by.lock() = Some(match refusal {
                        Refusal::Waiting(server) => server,
                        _ => server.server,
                    });
                }
            }
            self.world.clock.sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Makes one attempt. Returns the number of blocks copied, or the member that refused.
    async fn try_resync(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
    ) -> Result<usize, (Member, Refusal)> {
        let members = match replica.machine.lock().chain() {
            Some(config) if config.version == chain => config.members.clone(),
            _ => return Ok(0),
        };
        // An unreachable member must not occupy a permit for the timeout of a whole attempt.
        try_join_all(members.iter().map(|member| self.ping(member))).await?;
        let states: Vec<ReplicaState> = members.iter().map(|member| member.standing).collect();
        let authoritative = authoritative(&states);
        let Some(first) = authoritative.first() else {
            // No member has the data. The map sends a new version when one returns.
            return Err((members[0].clone(), Refusal::NotReady));
        };
        tracing::trace!(
            group = replica.group.0,
            source = members[*first].server.0,
            "starting a resync"
        );
        let (mut merger, mut count) = (self.begin_comparison((replica, chain), &members).await?, 0);
        while let Some(inventories) = self.compare((replica, chain), &members, &mut merger).await? {
            let plan = plan(&states, &inventories);
            for batch in plan.chunks(MAX_CONCURRENT_COPIES) {
                let copied = batch.iter().map(|transfer| {
                    let fallbacks = || fallback_sources(&states, &inventories, transfer);
                    self.copy_block((replica, chain), &members, transfer, fallbacks)
                });
                try_join_all(copied).await?;
            }
            count += plan.len();
        }
        let mut dedup = merger.into_dedup_records();
        // Only authoritative members count: another member's mutations may have been lost.
        let dedup: Vec<DedupRecord> = authoritative
            .iter()
            .flat_map(|position| std::mem::take(&mut dedup[*position]))
            .collect();
        let serve = |member: &Member| {
            let member = member.clone();
            let request = Request::Serve { group: replica.group, chain, seen: dedup.clone() };
            async move { self.call_member(&member, request).await.map(drop) }
        };
        let serving = members.iter().filter(|member| member.standing != ReplicaState::Leaving);
        try_join_all(serving.skip(1).map(serve)).await?;
        serve(&members[0]).await?;
        Ok(count)
    }

    /// Sends a request to a member, which may be this server.
    pub(super) async fn call_member(
        &self,
        member: &Member,
        request: Request,
    ) -> Result<Reply, (Member, Refusal)> {
        let deadline = self.world.clock.now() + ATTEMPT_TIMEOUT;
        let refused = |refusal| (member.clone(), refusal);
        if member.server == self.config.server {
            return match request {
                Request::List { group, chain, after } => self.list(group, chain, after).await,
                Request::Fetch { group, chain, block } => self.fetch(group, chain, block).await,
                Request::Install { group, chain, block, content } => {
                    self.install(group, chain, block, content, deadline).await
                }
                Request::Serve { group, chain, seen: dedup } => {
                    self.serve(group, chain, &dedup).await
                }
                Request::Flush { groups } => self.flush(&groups).await,
                _ => Err(Refusal::Invalid("not a request between chain members".to_owned())),
            }
            .map_err(refused);
        }
        match self.peer(member).call(request, deadline).await {
            Ok(Reply::Refused(refusal)) => Err(refused(refusal)),
            Ok(reply) => Ok(reply),
            Err(_) => Err(refused(Refusal::Waiting(member.server))),
        }
    }

    async fn ping(&self, member: &Member) -> Result<(), (Member, Refusal)> {
        if member.server == self.config.server {
            return Ok(());
        }
        let deadline = self.world.clock.now() + PING_TIMEOUT;
        match self.peer(member).call(Request::Status, deadline).await {
            Ok(Reply::Status(status)) if status.incarnation == member.incarnation => Ok(()),
            _ => Err((member.clone(), Refusal::Waiting(member.server))),
        }
    }

    /// Copies a block to the members that have another version. `fallbacks` lists the members with
    /// an older version, for pages that have no good copy.
    async fn copy_block(
        &self,
        (replica, chain): (&ChainReplica, ChainVersion),
        members: &[Member],
        transfer: &Transfer,
        fallbacks: impl FnOnce() -> Vec<usize>,
    ) -> Result<(), (Member, Refusal)> {
        let sources: Vec<&Member> =
            transfer.from.iter().map(|position| &members[*position]).collect();
        let mut content = self.fetch_best_copy(replica, chain, &sources, transfer).await?;
        if content.lost != 0 {
            for position in fallbacks() {
                let request = Request::Fetch { group: replica.group, chain, block: transfer.block };
                if let Reply::Block { content: other, .. } =
                    self.call_member(&members[position], request).await?
                    && other.check()
                    // A member without the block reads an older epoch, not zeros.
                    && !(transfer.block.volume.is_epoch() && other.version == BlockVersion::default())
                {
                    content.fall_back(&other);
                }
            }
        }
        if content.lost != 0 {
            // The pages are installed as lost, so that no member returns an older version of them.
            let (block, pages) = (transfer.block.start(), content.lost.count_ones());
            tracing::error!(block, pages, "pages of a block are damaged on all replicas");
        }
        let installs = transfer.to.iter().map(|position| {
            let (block, content) = (transfer.block, content.clone());
            let request = Request::Install { group: replica.group, chain, block, content };
            self.call_member(&members[*position], request)
        });
        try_join_all(installs).await.map(drop)
    }

    /// Assembles a block from `sources`. Pages without a good copy are marked as lost.
    pub(super) async fn fetch_best_copy(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        sources: &[&Member],
        transfer: &Transfer,
    ) -> Result<BlockContent, (Member, Refusal)> {
        if transfer.version == BlockVersion::default() {
            return Ok(BlockContent::default());
        }
        let all_lost = BlockContent { lost: u16::MAX, ..BlockContent::default() };
        let mut best = BlockContent { version: transfer.version, ..all_lost };
        let mut found = false;
        for source in sources {
            let request = Request::Fetch { group: replica.group, chain, block: transfer.block };
            match self.call_member(source, request).await {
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
    pub(super) async fn flush_members(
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
            self.call_member(member, Request::Flush { groups: vec![(replica.group, chain)] })
        });
        let done = self.world.until(deadline, join_all(flush)).await;
        let done = done.map_err(|_| Refusal::Waiting(self.config.server))?;
        done.into_iter().try_for_each(|answer| answer.map(drop).map_err(|(_, refusal)| refusal))
    }
}

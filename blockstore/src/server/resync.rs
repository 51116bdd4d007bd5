//! Resyncs a chain after its version changes. The head compares the blocks of all members, copies
//! those that `chain::reconcile` selects, and then lets the members serve.

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use tokio::sync::Semaphore;
use world::{Backoff, background};

use super::{
    context::Context,
    members::{Failed, Members},
    replica::ChainReplica,
    reports::Reports,
};
use crate::{
    chain::{
        Phase,
        reconcile::{Transfer, authoritative, fallback_sources, plan},
    },
    ids::{BlockVersion, ChainVersion},
    protocol::{
        link::{Member, ReplicaState},
        message::{DedupRecord, Refusal},
        request::{MemberRequest, Reply},
    },
};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));
/// Limit on the blocks that one resync copies concurrently.
const MAX_CONCURRENT_COPIES: usize = 16;
/// Limit on the chains that one head resyncs concurrently.
const MAX_CONCURRENT_RESYNCS: usize = 32;

/// The resyncs of the chains that this server heads.
pub(super) struct Resyncs {
    context: Arc<Context>,
    members: Arc<Members>,
    reports: Arc<Reports>,
    permits: Semaphore,
}

impl Resyncs {
    pub(super) fn new(
        context: &Arc<Context>,
        members: &Arc<Members>,
        reports: &Arc<Reports>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            members: Arc::clone(members),
            reports: Arc::clone(reports),
            permits: Semaphore::new(MAX_CONCURRENT_RESYNCS),
        })
    }

    /// Resyncs version `chain` in the background.
    pub(super) fn start(self: &Arc<Self>, replica: &Arc<ChainReplica>, chain: ChainVersion) {
        background::spawn(
            &self.context.world,
            "resync",
            Arc::clone(self).run(Arc::clone(replica), chain),
        );
    }

    /// Retries the resync until it succeeds or the chain version changes.
    async fn run(self: Arc<Self>, replica: Arc<ChainReplica>, chain: ChainVersion) {
        let mut backoff = BACKOFF;
        loop {
            {
                let machine = replica.machine.lock();
                if machine.version() != chain || machine.phase() != Phase::Resyncing {
                    return;
                }
            }
            if self.context.lease.is_stopped() {
                return;
            }
            let result = match self.permits.acquire().await {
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
                    background::failed(&format_args!("block server {}: {refusal}", server.server));
                    tracing::debug!(group = replica.group.0, server = server.server.0, %refusal, "resync failed; retrying");
                    *replica.blocked_by.lock() = Some(match refusal {
                        Refusal::Waiting(server) => server,
                        _ => server.server,
                    });
                }
            }
            backoff.wait(&self.context.world).await;
        }
    }

    /// Makes one attempt. Returns the number of blocks copied, or the member that refused.
    async fn try_resync(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
    ) -> Result<usize, Failed> {
        let members = match replica.machine.lock().chain() {
            Some(config) if config.version == chain => config.members.clone(),
            _ => return Ok(0),
        };
        // An unreachable member must not occupy a permit for the timeout of a whole attempt.
        try_join_all(members.iter().map(|member| self.members.ping(member))).await?;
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
        let mut merger = self.members.begin_comparison(replica, chain, &members).await?;
        let mut count = 0;
        while let Some(inventories) =
            self.members.compare(replica, chain, &members, &mut merger).await?
        {
            let plan = plan(&states, &inventories);
            for batch in plan.chunks(MAX_CONCURRENT_COPIES) {
                let copied = batch.iter().map(|transfer| {
                    let fallbacks = || fallback_sources(&states, &inventories, transfer);
                    self.copy_block(replica, chain, &members, transfer, fallbacks)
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
            let request = MemberRequest::Serve { group: replica.group, chain, seen: dedup.clone() };
            async move { self.members.call(&member, request).await.map(drop) }
        };
        let serving = members.iter().filter(|member| member.standing != ReplicaState::Leaving);
        try_join_all(serving.skip(1).map(serve)).await?;
        serve(&members[0]).await?;
        Ok(count)
    }

    /// Copies a block to the members that have another version. `fallbacks` lists the members with
    /// an older version, for pages that have no good copy.
    async fn copy_block(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        members: &[Member],
        transfer: &Transfer,
        fallbacks: impl FnOnce() -> Vec<usize>,
    ) -> Result<(), Failed> {
        let sources: Vec<&Member> =
            transfer.from.iter().map(|position| &members[*position]).collect();
        let mut content = self.members.fetch_best_copy(replica, chain, &sources, transfer).await?;
        if content.lost != 0 {
            for position in fallbacks() {
                let request =
                    MemberRequest::Fetch { group: replica.group, chain, block: transfer.block };
                if let Reply::Block { content: other, .. } =
                    self.members.call(&members[position], request).await?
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
            let block = transfer.block.start();
            let pages = content.lost.count_ones();
            tracing::error!(block, pages, "pages of a block are damaged on all replicas");
        }
        let installs = transfer.to.iter().map(|position| {
            let request = MemberRequest::Install {
                group: replica.group,
                chain,
                block: transfer.block,
                content: content.clone(),
            };
            self.members.call(&members[*position], request)
        });
        try_join_all(installs).await.map(drop)
    }
}

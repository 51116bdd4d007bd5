//! Resyncs a chain after its version changes. The head lists the blocks of all members, copies
//! those that `chain::reconcile` selects, and then lets the members serve.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join_all, try_join_all};
use world::Time;

use super::{Inner, Seat};
use crate::{
    chain::{
        Phase,
        listing::{Page, Pages},
        reconcile::{Bring, Holding, judges, older, plan},
    },
    ids::{BlockVersion, ChainVersion},
    protocol::{
        link::{Member, ReplicaState},
        message::{BlockContent, DedupRecord, Refusal, Reply, Request},
    },
};

/// Timeout of a request to another member.
const ATTEMPT: Duration = Duration::from_secs(10);
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);
/// Timeout of the check that a member is reachable.
const PRESENT: Duration = Duration::from_secs(1);
/// Limit on the blocks that one resync copies concurrently.
const ABREAST: usize = 16;
/// Limit on the chains that one head resyncs concurrently.
pub(super) const MAX_CONCURRENT_RESYNCS: usize = 8;

impl Inner {
    /// Retries the resync until it succeeds or the chain version changes.
    pub(super) async fn equalize(self: Arc<Self>, seat: Arc<Seat>, chain: ChainVersion) {
        let mut pause = FIRST_PAUSE;
        loop {
            {
                let machine = seat.machine.lock();
                if machine.version() != chain || machine.phase() != Phase::Equalizing {
                    return;
                }
            }
            if self.lease.is_stopped() {
                return;
            }
            let tried = match self.resync_permits.acquire().await {
                Ok(_turn) => self.make_equal(&seat, chain).await,
                Err(_) => return,
            };
            match tried {
                Ok(brought) => {
                    tracing::debug!(group = seat.group.0, brought, "chain resynced");
                    *seat.stuck.lock() = None;
                    seat.moved();
                    self.reports.resynced.lock().insert(seat.group, chain);
                    self.reports.wake.notify_one();
                    return;
                }
                Err((server, refusal)) => {
                    tracing::debug!(group = seat.group.0, server = server.server.0, %refusal, "resync failed; retrying");
                    *seat.stuck.lock() = Some(match refusal {
                        Refusal::Waiting(server) => server,
                        _ => server.server,
                    });
                }
            }
            self.world.clock.sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Makes one attempt. Returns the number of blocks copied, or the member that refused.
    async fn make_equal(
        &self,
        seat: &Seat,
        chain: ChainVersion,
    ) -> Result<usize, (Member, Refusal)> {
        let members = match seat.machine.lock().chain() {
            Some(row) if row.version == chain => row.members.clone(),
            _ => return Ok(0),
        };
        // Listing is expensive, so first check that all members are reachable.
        try_join_all(members.iter().map(|member| self.present(member))).await?;
        let standings: Vec<ReplicaState> = members.iter().map(|member| member.standing).collect();
        let judges = judges(&standings);
        let Some(first) = judges.first() else {
            // No member has the data. The map sends a new version when one returns.
            return Err((members[0].clone(), Refusal::NotReady));
        };
        tracing::trace!(
            group = seat.group.0,
            judge = members[*first].server.0,
            "starting a resync"
        );
        let (mut pages, mut count) = (Pages::new(members.len()), 0);
        while let Some(holdings) = self.compare((seat, chain), &members, &mut pages).await? {
            let plan = plan(&standings, &holdings);
            for some in plan.chunks(ABREAST) {
                let brought = some.iter().map(|bring| {
                    let older = || older(&standings, &holdings, bring);
                    self.bring((seat, chain), &members, bring, older)
                });
                try_join_all(brought).await?;
            }
            count += plan.len();
        }
        let mut seen = pages.seen();
        // Only authoritative members count: another member's mutations may have been lost.
        let seen: Vec<DedupRecord> =
            judges.iter().flat_map(|place| std::mem::take(&mut seen[*place])).collect();
        let serve = |member: &Member| {
            let member = member.clone();
            let request = Request::Serve { group: seat.group, chain, seen: seen.clone() };
            async move { self.ask(&member, request).await.map(drop) }
        };
        let serving = members.iter().filter(|member| member.standing != ReplicaState::Leaving);
        try_join_all(serving.skip(1).map(serve)).await?;
        serve(&members[0]).await?;
        Ok(count)
    }

    /// Sends a request to a member, which may be this server.
    pub(super) async fn ask(
        &self,
        member: &Member,
        request: Request,
    ) -> Result<Reply, (Member, Refusal)> {
        let deadline = self.world.clock.now() + ATTEMPT;
        let refused = |refusal| (member.clone(), refusal);
        if member.server == self.config.server {
            return match request {
                Request::List { group, chain, after } => self.list(group, chain, after).await,
                Request::Fetch { group, chain, block } => self.fetch(group, chain, block).await,
                Request::Install { group, chain, block, content } => {
                    self.install(group, chain, block, content, deadline).await
                }
                Request::Serve { group, chain, seen } => self.serve(group, chain, &seen).await,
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

    async fn present(&self, member: &Member) -> Result<(), (Member, Refusal)> {
        if member.server == self.config.server {
            return Ok(());
        }
        let deadline = self.world.clock.now() + PRESENT;
        match self.peer(member).call(Request::Status, deadline).await {
            Ok(Reply::Status(status)) if status.incarnation == member.incarnation => Ok(()),
            _ => Err((member.clone(), Refusal::Waiting(member.server))),
        }
    }

    /// Fetches the next pages of the members' lists, and returns the next batch to compare; `None`
    /// after the last.
    pub(super) async fn compare(
        &self,
        (seat, chain): (&Seat, ChainVersion),
        members: &[Member],
        pages: &mut Pages,
    ) -> Result<Option<Vec<Holding>>, (Member, Refusal)> {
        let asked = pages.wanted().into_iter().map(|(place, after)| async move {
            let request = Request::List { group: seat.group, chain, after };
            match self.ask(&members[place], request).await? {
                Reply::Blocks { blocks, more, seen, swept, .. } => {
                    Ok((place, Page { blocks, more, seen, swept }))
                }
                _ => Err((
                    members[place].clone(),
                    Refusal::Invalid("unexpected reply to a list request".to_owned()),
                )),
            }
        });
        for (place, page) in try_join_all(asked).await? {
            pages.take(place, page);
        }
        Ok(pages.part())
    }

    /// Copies a block to the members that have another version. `fallbacks` lists the members with
    /// an older version, for pages that have no good copy.
    async fn bring(
        &self,
        (seat, chain): (&Seat, ChainVersion),
        members: &[Member],
        bring: &Bring,
        older: impl FnOnce() -> Vec<usize>,
    ) -> Result<(), (Member, Refusal)> {
        let sources: Vec<&Member> = bring.from.iter().map(|place| &members[*place]).collect();
        let mut content = self.content(seat, chain, &sources, bring).await?;
        if content.lost != 0 {
            for place in older() {
                let request = Request::Fetch { group: seat.group, chain, block: bring.block };
                if let Reply::Block { content: other, .. } =
                    self.ask(&members[place], request).await?
                    && other.check()
                {
                    content.fall_back(&other);
                }
            }
        }
        if content.lost != 0 {
            // The pages are installed as lost, so that no member returns an older version of them.
            let (block, pages) = (bring.block.start(), content.lost.count_ones());
            tracing::error!(block, pages, "pages of a block are damaged on all replicas");
        }
        let installs = bring.to.iter().map(|place| {
            let (block, content) = (bring.block, content.clone());
            let request = Request::Install { group: seat.group, chain, block, content };
            self.ask(&members[*place], request)
        });
        try_join_all(installs).await.map(drop)
    }

    /// Assembles a block from `sources`. Pages without a good copy are marked as lost.
    pub(super) async fn content(
        &self,
        seat: &Seat,
        chain: ChainVersion,
        sources: &[&Member],
        bring: &Bring,
    ) -> Result<BlockContent, (Member, Refusal)> {
        if bring.version == BlockVersion::default() {
            return Ok(BlockContent::default());
        }
        let everything = BlockContent { lost: u16::MAX, ..BlockContent::default() };
        let mut best = BlockContent { version: bring.version, ..everything };
        let mut found = false;
        for source in sources {
            let request = Request::Fetch { group: seat.group, chain, block: bring.block };
            match self.ask(source, request).await {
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
        if best.pages | best.lost == 0 {
            // A deleted block has no version of its own, so use the tombstone's.
            best.version = bring.version;
        }
        Ok(best)
    }

    /// Commits the group on all members, like a client's flush.
    pub(super) async fn flush_members(
        &self,
        seat: &Seat,
        chain: ChainVersion,
        deadline: Time,
    ) -> Result<(), Refusal> {
        let members = match seat.machine.lock().chain() {
            Some(row) => row.serving().cloned().collect::<Vec<_>>(),
            None => return Err(Refusal::Stale(ChainVersion(0))),
        };
        let flush = members
            .iter()
            .map(|member| self.ask(member, Request::Flush { groups: vec![(seat.group, chain)] }));
        let done = self.world.until(deadline, join_all(flush)).await;
        let done = done.map_err(|_| Refusal::Waiting(self.config.server))?;
        done.into_iter().try_for_each(|answer| answer.map(drop).map_err(|(_, refusal)| refusal))
    }
}

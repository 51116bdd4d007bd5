//! Backfills a joiner while its chain keeps serving.
//!
//! The head compares block versions and sends the differences, in rounds, until only the latest
//! changes are missing. The resync that adds the joiner copies those. A returning server therefore
//! receives only what it missed. One rate limit covers all backfills of a head.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use futures_util::{FutureExt, TryStreamExt, future::try_join_all, stream};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use world::{Backoff, Time, background, watch};

use super::{
    context::Context,
    members::{Failed, Members},
    replica::ChainReplica,
    reports::Reports,
};
use crate::{
    chain::{
        Phase,
        reconcile::{Transfer, plan},
    },
    disk::{BLOCK, PAGE},
    ids::{BlockId, BlockVersion, ChainVersion, ServerId},
    protocol::{
        link::{Member, ReplicaState},
        message::{BlockContent, Refusal},
        request::{MemberRequest, Reply},
    },
};

/// Limit on concurrent backfills per head. With two, one compares lists while the other writes.
const MAX_CONCURRENT_BACKFILLS: usize = 2;
/// Limit on batches in flight per head. The joiner paces them to its disk.
const MAX_BATCHES: usize = 4;
/// Bytes read for a joiner at a time.
const BATCH_BYTES: usize = 1 << 20;
/// The minimum size that a block counts for, since each block is a separate write at the joiner.
const MIN_BLOCK_COST: usize = 16 << 10;
/// After this many rounds the joiner is added anyway, even if the chain changes faster than it is
/// copied.
const MAX_ROUNDS: u32 = 8;
/// After comparing a group for a joiner that lacks room, a head waits this many times as long before the
/// next such comparison, up to the limit. A repair can be paused for weeks.
const FULL_JOINER_PAUSE_FACTOR: u32 = 9;
const MAX_FULL_JOINER_PAUSE: Duration = Duration::from_secs(120);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// The backfills of one head, and the limits that they share.
pub(super) struct Backfills {
    context: Arc<Context>,
    members: Arc<Members>,
    reports: Arc<Reports>,
    /// See [`super::ServerConfig::few`].
    few: usize,
    /// Permits to count a joiner's missing blocks.
    count_permits: Semaphore,
    /// Permits to copy blocks to a joiner.
    copy_permits: Semaphore,
    /// Permits for batches in flight.
    batch_permits: Semaphore,
    /// The rate limit in bytes per second. Zero means unlimited.
    rate: watch::Sender<u64>,
    /// When the rate limit allows the next block.
    next_send: Mutex<Time>,
    /// When the next group may be compared for a joiner that lacks room. Held during that comparison.
    next_retry: tokio::sync::Mutex<Time>,
}

impl Backfills {
    pub(super) fn new(
        context: &Arc<Context>,
        members: &Arc<Members>,
        reports: &Arc<Reports>,
        few: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            members: Arc::clone(members),
            reports: Arc::clone(reports),
            few,
            count_permits: Semaphore::new(MAX_CONCURRENT_BACKFILLS),
            copy_permits: Semaphore::new(MAX_CONCURRENT_BACKFILLS),
            batch_permits: Semaphore::new(MAX_BATCHES),
            rate: watch::Sender::new(0),
            next_send: Mutex::default(),
            next_retry: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn set_rate(&self, bytes_per_second: u64) {
        if *self.rate.borrow() != bytes_per_second {
            *self.next_send.lock() = Time::ZERO;
            self.rate.send_replace(bytes_per_second);
        }
    }

    /// Makes the next [`Self::start`] of each chain begin its backfill again.
    pub(super) fn restart_at_next_update(&self) {
        for replica in self.context.replicas.read().values() {
            *replica.backfill_target.lock() = None;
        }
    }

    /// Starts a backfill if this server heads a chain with a joiner, unless that backfill is
    /// already running.
    pub(super) fn start(self: &Arc<Self>, replica: &Arc<ChainReplica>) {
        let target = self.joiner(replica);
        let mut backfill_target = replica.backfill_target.lock();
        if *backfill_target == target {
            return;
        }
        backfill_target.clone_from(&target);
        replica.backlog.store(0, SeqCst);
        drop(backfill_target);
        if let Some(target) = target {
            background::spawn(
                &self.context.world,
                "backfill",
                Arc::clone(self).run(Arc::clone(replica), target),
            );
        }
    }

    /// The chain version and joiner that this server should backfill.
    fn joiner(&self, replica: &ChainReplica) -> Option<(ChainVersion, Member)> {
        let machine = replica.machine.lock();
        if machine.phase() != Phase::Serving || !machine.is_head() {
            return None;
        }
        let joiner = machine.chain()?.joiner.clone()?;
        Some((machine.version(), joiner))
    }

    /// Retries the backfill until the joiner is ready or the chain changes.
    async fn run(self: Arc<Self>, replica: Arc<ChainReplica>, target: (ChainVersion, Member)) {
        let (mut backoff, mut is_full) = (BACKOFF, false);
        let wanted =
            || self.joiner(&replica).as_ref() == Some(&target) && !self.context.lease.is_stopped();
        while wanted() {
            match self.backfill_rounds(&replica, &target, is_full).await {
                Ok(()) => {
                    // After a split, this group number belongs to another group with its own
                    // backfill.
                    if wanted() {
                        let (version, joiner) = target;
                        self.reports.add_ready(replica.group, version, joiner.server);
                    }
                    return;
                }
                Err((member, refusal)) => {
                    background::failed(&format_args!("block server {}: {refusal}", member.server));
                    tracing::debug!(group = replica.group.0, server = member.server.0, %refusal, "backfill failed; retrying");
                    is_full = matches!(refusal, Refusal::NoSpace(_));
                    if is_full {
                        // Space rarely becomes free quickly.
                        backoff = BACKOFF.after(u32::MAX);
                    }
                }
            }
            backoff.wait(&self.context.world).await;
        }
        let mut backfill_target = replica.backfill_target.lock();
        if backfill_target.as_ref() == Some(&target) {
            *backfill_target = None;
            replica.backlog.store(0, SeqCst);
        }
    }

    /// Copies missing blocks in rounds, until few enough are left for the final resync. A joiner that
    /// `is_full` first gets the deletions, which make room for the rest.
    async fn backfill_rounds(
        &self,
        replica: &ChainReplica,
        target: &(ChainVersion, Member),
        is_full: bool,
    ) -> Result<(), Failed> {
        let (version, joiner) = target;
        let members: Vec<Member> = {
            let machine = replica.machine.lock();
            machine.chain().map(|chain| chain.serving().cloned().collect()).unwrap_or_default()
        };
        let Some(me) = members.first() else {
            return Err((joiner.clone(), Refusal::NotReady));
        };
        let both = [me.clone(), joiner.clone()];
        let states = [ReplicaState::Serving, ReplicaState::Syncing];
        let clock = &self.context.world.clock;
        let mut retry_turn = None;
        if is_full {
            let next_retry = retry_turn.insert(self.next_retry.lock().await);
            clock.sleep_until(**next_retry).await;
        }
        // Counting has its own permits, so that the reported backlog covers all chains, and a
        // joiner that lacks nothing joins immediately.
        let mut permit = self.acquire_permit(&self.count_permits, replica, target).await?;
        for round in 1..=MAX_ROUNDS {
            let began = clock.now();
            // The lists are read twice, to count the blocks without keeping the lists in memory.
            let mut merger = self.members.begin_comparison(replica, *version, &both).await?;
            let mut blocks = 0;
            while let Some(batch) =
                self.members.compare(replica, *version, &both, &mut merger).await?
            {
                let mut transfers = plan(&states, &batch);
                let is_early = |it: &mut Transfer| is_full && it.version == BlockVersion::default();
                let deletions: Vec<Transfer> = transfers.extract_if(.., is_early).collect();
                self.send_blocks(replica, *version, joiner, &members, &deletions).await?;
                blocks += transfers.len();
            }
            if let Some(mut next_retry) = retry_turn.take() {
                let pause = clock.now().since(began) * FULL_JOINER_PAUSE_FACTOR;
                *next_retry = clock.now() + pause.min(MAX_FULL_JOINER_PAUSE);
            }
            tracing::debug!(
                group = replica.group.0,
                round,
                blocks,
                "counted the blocks to backfill"
            );
            replica.backlog.store(blocks as u64 * BLOCK, SeqCst);
            // The final resync copies the last changes, and cannot be refused for lack of space.
            // The first round must therefore copy even a few blocks.
            if blocks == 0 || round > 1 && blocks <= self.few {
                break;
            }
            if round == 1 {
                drop(permit);
                permit = self.acquire_permit(&self.copy_permits, replica, target).await?;
            }
            let mut merger = self.members.begin_comparison(replica, *version, &both).await?;
            while let Some(batch) =
                self.members.compare(replica, *version, &both, &mut merger).await?
            {
                self.send_blocks(replica, *version, joiner, &members, &plan(&states, &batch))
                    .await?;
            }
        }
        Ok(())
    }

    /// Sends the blocks in `plan`. Each batch is read while the joiner writes the previous ones.
    async fn send_blocks(
        &self,
        replica: &ChainReplica,
        version: ChainVersion,
        joiner: &Member,
        members: &[Member],
        plan: &[Transfer],
    ) -> Result<(), Failed> {
        let batches = stream::unfold(0, |from| async move {
            let rest = Some(&plan[from..]).filter(|rest| !rest.is_empty())?;
            let permit = self.batch_permits.acquire().await;
            let local = self.read_batch(rest).await;
            let next = from + local.len();
            Some((Ok((permit, from, local)), next))
        });
        let sent = batches.try_for_each_concurrent(None, |(permit, from, local)| async move {
            let send_block =
                |(at, local)| self.send_block(replica, version, joiner, members, &plan[at], local);
            try_join_all((from..).zip(local).map(send_block)).await?;
            drop(permit);
            Ok(())
        });
        sent.boxed().await
    }

    /// Acquires a permit. Fails if the chain's joiner has changed meanwhile.
    async fn acquire_permit<'a>(
        &self,
        permits: &'a Semaphore,
        replica: &ChainReplica,
        target: &(ChainVersion, Member),
    ) -> Result<SemaphorePermit<'a>, Failed> {
        match permits.acquire().await {
            Ok(permit) if self.joiner(replica).as_ref() == Some(target) => Ok(permit),
            _ => Err((target.1.clone(), Refusal::Misplaced)),
        }
    }

    /// Reads the local copies of one batch from the start of `blocks`, sequentially. Missing and
    /// damaged blocks are `None`.
    async fn read_batch(&self, blocks: &[Transfer]) -> Vec<Option<BlockContent>> {
        let store = Arc::clone(&self.context.store);
        let blocks: Vec<BlockId> = blocks
            .iter()
            .take(BATCH_BYTES / MIN_BLOCK_COST)
            .map(|transfer| transfer.block)
            .collect();
        let mut bytes = 0;
        let fetch = move |block| {
            (bytes < BATCH_BYTES).then(|| {
                let local =
                    store.fetch(block).ok().filter(|local| local.pages != 0 && local.lost == 0);
                bytes += local
                    .as_ref()
                    .map_or(BLOCK as usize, |local| local.body.len().max(MIN_BLOCK_COST));
                local
            })
        };
        self.context.world.blocking(move || blocks.into_iter().map_while(fetch).collect()).await
    }

    /// Sends one block. `local` is the copy of this server, if that is undamaged.
    async fn send_block(
        &self,
        replica: &ChainReplica,
        version: ChainVersion,
        joiner: &Member,
        members: &[Member],
        transfer: &Transfer,
        local: Option<BlockContent>,
    ) -> Result<(), Failed> {
        // Data read under another chain version must not be sent under this one.
        replica
            .machine
            .lock()
            .check_version(version)
            .map_err(|refusal| (joiner.clone(), refusal))?;
        let content = match local {
            Some(content) => content,
            // The head's copy may be damaged, and the leaving member may have the last good one.
            None => {
                self.members
                    .fetch_best_copy(replica, version, &Vec::from_iter(members), transfer)
                    .await?
            }
        };
        if content.lost != 0 {
            // A write in flight may have left the members with different versions. Sending the
            // block would make the joiner appear to be in sync, so leave it to the final resync.
            return Ok(());
        }
        self.throttle(content.body.len() as u64 + PAGE).await;
        let request = MemberRequest::Install {
            group: replica.group,
            chain: version,
            block: transfer.block,
            content,
        };
        match self.members.call(joiner, request).await? {
            Reply::Done { .. } => background::succeeded(),
            _ => return Err((joiner.clone(), Refusal::NotReady)),
        }
        let decrement = |backlog: u64| Some(backlog.saturating_sub(BLOCK));
        let _ = replica.backlog.try_update(SeqCst, SeqCst, decrement);
        Ok(())
    }

    /// Waits until the rate limit allows `bytes` more, or changes.
    async fn throttle(&self, bytes: u64) {
        let mut limit = self.rate.subscribe();
        let rate = *limit.borrow_and_update();
        if rate == 0 {
            return;
        }
        let until = {
            let mut next = self.next_send.lock();
            let from = (*next).max(self.context.world.clock.now());
            *next = from + Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate);
            from
        };
        let _ = self.context.world.until(until, limit.changed()).await;
    }

    /// The backlog in bytes of each joiner of the chains that this server heads.
    pub(super) fn backlog(&self) -> Vec<(ServerId, u64)> {
        let mut backlog = std::collections::BTreeMap::<ServerId, u64>::new();
        for replica in self.context.replicas.read().values() {
            if let Some((_, joiner)) = &*replica.backfill_target.lock() {
                *backlog.entry(joiner.server).or_default() += replica.backlog.load(SeqCst);
            }
        }
        backlog.into_iter().collect()
    }
}

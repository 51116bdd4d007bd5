//! Garbage collection: the head of each chain deletes the versions of blocks that no view reads.
//!
//! The deletions are mutations of the chain, so all members stay equal. Each chunk takes three
//! steps, and each step is durable on all members before the next one starts:
//!
//! 1. A barrier. The versions that hide the garbage must survive a power loss, and every member must
//!    refuse to read the snapshots that were deleted.
//! 2. A purge of the unreferenced versions.
//! 3. A purge of the whiteouts that have nothing left to hide.
//!
//! A new head examines the record of all chunks. After that it examines only those that mutations have
//! changed, and those with versions from the epochs that a change of the catalog concerns.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use super::{context::Context, replica::ChainReplica, replication::Replication};
use crate::{
    bug::Bug,
    chain::Phase,
    ids::{ChainVersion, Volume},
    protocol::{
        message::Refusal,
        mutation::{Barrier, Mutation, Purge},
    },
    snapshot::{Catalog, EpochSet},
    store::{
        HashRange, chunks,
        epochs::Blocks,
        garbage::{Garbage, Purges, next_garbage, suspect_chunks},
    },
};

/// How long garbage accumulates before it is collected.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// The pause after each chunk with garbage, which leaves the disks time for clients. A chain with a
/// full member has none, because its clients wait for the space.
const CHUNK_PAUSE: Duration = Duration::from_millis(20);
/// Timeout of one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The suspect epochs between two revisions of the catalog. Most groups of a round need the same.
type Suspects = BTreeMap<(u32, u32), Arc<[(Volume, EpochSet)]>>;

/// Collects the garbage of the chains that this server heads, one round at a time.
pub(super) struct Collector {
    context: Arc<Context>,
    replication: Arc<Replication>,
    is_running: AtomicBool,
}

impl Collector {
    pub(super) fn new(context: &Arc<Context>, replication: &Arc<Replication>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            replication: Arc::clone(replication),
            is_running: AtomicBool::new(false),
        })
    }

    /// Starts a round of collection, unless one is running. Every update from the map calls this,
    /// so a round that failed or missed something is repeated within a heartbeat.
    pub(super) fn start_round(self: &Arc<Self>) {
        if self.is_running.swap(true, SeqCst) {
            return;
        }
        let collector = Arc::downgrade(self);
        let delay = self.context.world.clock.sleep(BATCH_DELAY);
        self.context.world.spawn("block-collect", async move {
            delay.await;
            let Some(collector) = Weak::upgrade(&collector) else { return };
            let mut suspects = Suspects::new();
            let mut finish = Some(collector.context.deletions.begin_round());
            for replica in collector.context.replicas.all() {
                if let Err(refusal) = collector.collect_group(&replica, &mut suspects).await {
                    let group = replica.group.0;
                    tracing::debug!(group, %refusal, "garbage collection failed; retrying");
                    finish = None;
                }
            }
            if let Some(finish) = finish {
                finish();
            }
            collector.is_running.store(false, SeqCst);
        });
    }

    async fn collect_group(
        &self,
        replica: &Arc<ChainReplica>,
        suspects: &mut Suspects,
    ) -> Result<(), Refusal> {
        let (chain, catalog) = {
            let machine = replica.machine.lock();
            if machine.phase() != Phase::Serving || !machine.is_head() {
                return Ok(());
            }
            (machine.version(), machine.catalog())
        };
        let last = replica.collected.lock().clone().filter(|(version, _)| *version == chain);
        match last {
            None if !catalog.is_in_use() => {}
            None => self.collect_range(replica, chain, &catalog, replica.hashes).await?,
            Some((_, before)) if before.revision() == catalog.revision() => {}
            Some((_, before)) => {
                let known = suspects.entry((before.revision(), catalog.revision()));
                let epochs =
                    known.or_insert_with(|| catalog.suspect_epochs(&before).into()).clone();
                let (store, group) = (Arc::clone(&self.context.store), replica.hashes);
                let find = move || suspect_chunks(&*store, group, &epochs);
                let found = self.context.world.blocking(find).await;
                let found = found.map_err(|error| self.context.refuse(&error))?;
                replica.garbage.lock().extend(found);
            }
        }
        *replica.collected.lock() = Some((chain, Arc::clone(&catalog)));
        let mut rest = std::mem::take(&mut *replica.garbage.lock());
        while let Some(&hash) = rest.first() {
            let chunk = HashRange { first: hash, last: hash };
            let collected = self.collect_range(replica, chain, &catalog, chunk).await;
            collected.inspect_err(|_| replica.garbage.lock().append(&mut rest))?;
            rest.remove(&hash);
        }
        Ok(())
    }

    async fn collect_range(
        &self,
        replica: &Arc<ChainReplica>,
        chain: ChainVersion,
        catalog: &Arc<Catalog>,
        range: HashRange,
    ) -> Result<(), Refusal> {
        let mut rest = Some(range);
        while rest.is_some() {
            self.context.lease.check()?;
            let store = Arc::clone(&self.context.store);
            let known = Arc::clone(catalog);
            let found =
                self.context.world.blocking(move || next_garbage(&*store, &known, rest)).await;
            let examined;
            (examined, rest) = found.map_err(|error| self.context.refuse(&error))?;
            for (chunk, garbage) in examined {
                self.collect_chunk(replica, chain, catalog, chunk, garbage.unreferenced).await?;
                if !self.replication.has_full_member(replica) {
                    self.context.world.clock.sleep(CHUNK_PAUSE).await;
                }
            }
        }
        Ok(())
    }

    async fn collect_chunk(
        &self,
        replica: &Arc<ChainReplica>,
        chain: ChainVersion,
        catalog: &Arc<Catalog>,
        chunk: Blocks,
        unreferenced: Purges,
    ) -> Result<(), Refusal> {
        let barrier = Mutation::Barrier(Barrier {
            volume: chunk.volume,
            revision: catalog.revision(),
            chunk: Some(chunk.number()),
        });
        let barrier = (!Bug::PurgeBeforeSync.is_enabled()).then_some(barrier);
        self.run_step(replica, chain, async || Ok(Vec::from_iter(barrier))).await?;
        self.run_step(replica, chain, async || Ok(as_mutations(chunk, unreferenced))).await?;
        let store = Arc::clone(&self.context.store);
        let catalog = Arc::clone(catalog);
        let find = move || {
            let stored = chunks::chunk_at(&*store, chunk.volume, chunk.hash())?;
            let garbage = stored.zip(catalog.family(chunk.volume));
            Ok(garbage.map(|(it, family)| Garbage::of(&it, family).whiteouts).unwrap_or_default())
        };
        // A client may write to a whiteout, so they are listed while no mutation is ordered.
        let whiteouts = async || {
            let found = self.context.world.blocking(find).await;
            found.map(|it| as_mutations(chunk, it)).map_err(|error| self.context.refuse(&error))
        };
        self.run_step(replica, chain, whiteouts).await
    }

    /// Orders the mutations that `plan` returns, and waits until they are durable on all members.
    async fn run_step<F>(
        &self,
        replica: &Arc<ChainReplica>,
        chain: ChainVersion,
        plan: impl FnOnce() -> F,
    ) -> Result<(), Refusal>
    where
        F: Future<Output = Result<Vec<Mutation>, Refusal>>,
    {
        let deadline = self.context.world.clock.now() + STEP_TIMEOUT;
        let turn = replica.ordering.lock().await;
        let catalog = {
            let machine = replica.machine.lock();
            machine.check_serving(chain)?;
            machine.catalog()
        };
        let mutations = plan().await?;
        let mut last = None;
        for mutation in mutations {
            last = Some(self.replication.submit(replica, chain, &catalog, mutation).await?);
        }
        drop(turn);
        match last {
            Some(order) => {
                self.replication.wait_for_ack(replica, chain, order, deadline).await.map(drop)
            }
            None => Ok(()),
        }
    }
}

/// The mutations that delete `purges` from `chunk`. The last one makes all of them durable.
fn as_mutations(chunk: Blocks, purges: Purges) -> Vec<Mutation> {
    let last = purges.keys().next_back().copied();
    let purge = |(epoch, blocks)| {
        let durable = Some(epoch) == last;
        Mutation::Purge(Purge {
            volume: chunk.volume,
            epoch,
            chunk: chunk.number(),
            blocks,
            durable,
        })
    };
    purges.into_iter().map(purge).collect()
}

//! Garbage collection: the head of each chain deletes the versions of blocks that no view reads.
//!
//! The deletions are mutations of the chain, so all members stay equal. Each chunk takes three
//! steps, and each step is durable on all members before the next one starts:
//!
//! 1. A barrier. The versions that hide the garbage must survive a power loss, and every member must
//!    refuse to read the snapshots that were deleted.
//! 2. A purge of the unreferenced versions.
//! 3. A purge of the whiteouts that have nothing left to hide.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use super::{context::Context, replica::ChainReplica, replication::Replication};
use crate::{
    bug::{self, Bug},
    chain::Phase,
    ids::ChainVersion,
    protocol::{
        message::Refusal,
        mutation::{Barrier, Mutation, Purge},
    },
    snapshot::{Catalog, Family},
    store::{
        HashRange, Store, StoreError,
        epochs::{self, Blocks},
    },
};

/// How long garbage accumulates before it is collected.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// The pause after each chunk with garbage, which leaves the disks time for clients.
const CHUNK_PAUSE: Duration = Duration::from_millis(20);
/// Timeout of one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The blocks of one chunk to delete, by epoch.
type Purges = BTreeMap<u32, Vec<u64>>;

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
            let replicas = collector.context.replicas.all();
            for replica in replicas {
                if let Err(refusal) = collector.collect_group(&replica).await {
                    let group = replica.group.0;
                    tracing::debug!(group, %refusal, "garbage collection failed; retrying");
                }
            }
            collector.is_running.store(false, SeqCst);
        });
    }

    async fn collect_group(&self, replica: &Arc<ChainReplica>) -> Result<(), Refusal> {
        let (chain, catalog) = {
            let machine = replica.machine.lock();
            if machine.phase() != Phase::Serving || !machine.is_head() {
                return Ok(());
            }
            (machine.version(), machine.catalog())
        };
        let ranges = replica.garbage.lock().take(replica.hashes, &catalog);
        for (index, range) in ranges.iter().enumerate() {
            let collected = self.collect_range(replica, chain, &catalog, *range).await;
            collected.inspect_err(|_| replica.garbage.lock().put_back(&ranges[index..]))?;
        }
        self.send_summary(replica, chain).await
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
            let Some((chunk, found)) = examined else { continue };
            for epoch in found.deferred {
                replica.garbage.lock().defer(chunk.volume.in_epoch(epoch), [chunk.hash()]);
            }
            if !found.unreferenced.is_empty() || !found.whiteouts.is_empty() {
                self.collect_chunk(replica, chain, catalog, chunk, found.unreferenced).await?;
                self.context.world.clock.sleep(CHUNK_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Tells the other members where garbage may remain. Does not wait for them: a summary is lost
    /// only with a change of the chain, which causes another one.
    async fn send_summary(
        &self,
        replica: &Arc<ChainReplica>,
        chain: ChainVersion,
    ) -> Result<(), Refusal> {
        let now = self.context.world.clock.now();
        if !replica.garbage.lock().is_summary_due(chain, now) {
            return Ok(());
        }
        let _turn = replica.ordering.lock().await;
        let Some(summary) = replica.garbage.lock().summarize(chain, now) else { return Ok(()) };
        self.replication.submit_summary(replica, chain, summary).map(drop)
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
        let barrier = (!bug::is_enabled(Bug::PurgeBeforeSync)).then_some(barrier);
        self.run_step(replica, chain, async || Ok(Vec::from_iter(barrier))).await?;
        self.run_step(replica, chain, async || Ok(as_mutations(chunk, unreferenced))).await?;
        let store = Arc::clone(&self.context.store);
        let catalog = Arc::clone(catalog);
        let find = move || match catalog.family(chunk.volume) {
            Some(family) => find_garbage(&*store, family, chunk).map(|found| found.whiteouts),
            None => Ok(Purges::new()),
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

/// The garbage of one chunk.
struct Found {
    /// The versions that no view reads.
    unreferenced: Purges,
    /// The whiteouts that hide nothing.
    whiteouts: Purges,
    /// The last epochs of the published snapshots that may still read replaced versions.
    deferred: BTreeSet<u32>,
}

type Examined = (Blocks, Found);

/// Examines the next chunk in `hashes`. Also returns the remaining hashes. Blocks.
fn next_garbage(
    store: &dyn Store,
    catalog: &Catalog,
    mut hashes: Option<HashRange>,
) -> Result<(Option<Examined>, Option<HashRange>), StoreError> {
    let chunk = epochs::next_chunk(store, &mut hashes)?;
    let Some((chunk, family)) = chunk.and_then(|it| Some((it, catalog.family(it.volume)?))) else {
        return Ok((None, hashes));
    };
    Ok((Some((chunk, find_garbage(store, family, chunk)?)), hashes))
}

/// Examines one chunk. Blocks.
fn find_garbage(store: &dyn Store, family: Family<'_>, chunk: Blocks) -> Result<Found, StoreError> {
    let mut unreferenced = Purges::new();
    let mut whiteouts = Purges::new();
    // Most blocks of a chunk were written in the same epochs.
    let mut verdicts = BTreeMap::new();
    for (block, epochs) in chunk.versions(store)? {
        let (unread, oldest) = verdicts
            .entry(epochs)
            .or_insert_with_key(|it| (family.unreferenced(it), family.oldest_versions(it)));
        for epoch in unread {
            unreferenced.entry(*epoch).or_default().push(block);
        }
        for epoch in oldest.iter().filter(|epoch| **epoch > 0) {
            if !store.has_pages(chunk.version(block, *epoch))? {
                whiteouts.entry(*epoch).or_default().push(block);
            }
        }
    }
    let replacing = verdicts.keys().flat_map(|epochs| epochs.iter().skip(1).copied());
    let deferred = replacing.filter_map(|epoch| family.last_published_before(epoch)).collect();
    Ok(Found { unreferenced, whiteouts, deferred })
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

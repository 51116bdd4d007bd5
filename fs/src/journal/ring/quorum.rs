//! Commits on a [quorum](blockstore::quorum) of block servers, and the choice of those servers.
//!
//! Invariant: every committed record is in the ring, or on a write quorum of the set that the header
//! names. One commit runs at a time, so the writer is at most that commit ahead of the durable point.

use std::{pin::pin, sync::Arc};

use blockstore::quorum::{Batch, JournalStore, MIN_REPLICAS, Quorum, QuorumJournal, ReplicaSet};
use futures_util::future::{Either, FutureExt as _, select};
use tokio::sync::oneshot;
use world::{Budget, Time, World};

use super::Journal;
use crate::{
    disk::flow::writes_stall,
    error::Error,
    layout::{geometry::journal_start, record::Lsn},
    timing::HEDGE_DELAY,
};

/// A larger commit tries the chain first, so that its bytes are not written twice.
const MAX_QUORUM_FIRST_BYTES: u64 = 256 << 10;
/// After a set could not be opened, this many reviews skip the same servers.
const REVIEWS_BEFORE_RETRY: u32 = 10;
/// A set that lacks a server is kept for this many reviews, so that syncs need not use the chain while
/// that server restarts and rejoins. Meanwhile a recovery needs all of the other servers.
const REVIEWS_WITH_MISSING_SERVER: u32 = 10;
/// A journal that has had no record for this many reviews gives up its replicas, as a new one has none.
/// Its ring then proves that it is complete, so the loss of two servers cannot put it in doubt.
const MAX_IDLE_REVIEWS: u32 = 600;

/// The last set of replicas that could not be opened.
#[derive(Default)]
struct FailedSet {
    servers: Vec<u64>,
    /// The reviews that still skip these servers.
    reviews_to_skip: u32,
}

#[derive(Default)]
pub(super) struct QuorumState {
    store: Option<Arc<dyn JournalStore>>,
    /// The set that header writes name.
    pub(super) recorded: Option<ReplicaSet>,
    /// The replicas of that set, once the header on the disk is known to name them.
    active: Option<Arc<dyn QuorumJournal>>,
    /// Earlier sets that the header on the disk may still name.
    obsolete: Vec<ReplicaSet>,
    epoch: u64,
    /// The position in the last release request to the replicas.
    released: u64,
    failed: FailedSet,
    /// The consecutive reviews that have kept the set although it lacks a server.
    short_reviews: u32,
    /// The end of the journal at the last review.
    reviewed_end: u64,
    /// The reviews for which the journal still counts as being in use.
    reviews_in_use: u32,
    is_closed: bool,
}

impl Journal {
    pub(crate) fn has_quorum(&self) -> bool {
        self.state.lock().quorum.active.is_some()
    }

    /// Waits until every record before `lsn` is durable in the ring or on a write quorum. Errors are
    /// those of [`Journal::commit`]. `sync_waits` completes once a sync waits for this commit or the
    /// next, which must then not stay behind the file data on the chain.
    pub(crate) async fn commit_by(
        self: &Arc<Self>,
        world: &World,
        lsn: Lsn,
        sync_waits: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        if !self.has_quorum() {
            return self.commit(lsn).await;
        }
        let (bytes, began) = (lsn.0.saturating_sub(self.committed().0), world.clock.now());
        let is_small = bytes <= MAX_QUORUM_FIRST_BYTES;
        let mut quorum = pin!(self.commit_on_quorum(lsn));
        let mut chain = pin!(self.commit_in_task(world, lsn));
        let is_ring_slow = self.state.lock().is_ring_slow;
        let mut sync_waits = pin!(sync_waits);
        if is_ring_slow || (is_small && sync_waits.as_mut().now_or_never().is_some()) {
            // The quorum gives up by itself if its servers are silent.
            match world.until(began + HEDGE_DELAY, &mut quorum).await {
                Ok(true) => return Ok(()),
                Ok(false) => return chain.await,
                Err(_) if Budget::of(world).try_spend(world.clock.now(), bytes) => {}
                Err(_) => return if quorum.await { Ok(()) } else { chain.await },
            }
        } else {
            tokio::select! {
                biased;
                result = &mut chain => return result,
                () = self.wait_for_second_route(world, began, bytes) => {
                    self.state.lock().is_ring_slow = true;
                }
                () = sync_waits, if is_small => {}
            }
        }
        match select(quorum, chain).await {
            Either::Left((true, _)) => Ok(()),
            Either::Left((false, chain)) => chain.await,
            Either::Right((result, _)) => result,
        }
    }

    /// Completes when a commit on the chain may also go to the quorum. That is free if the chain moves
    /// nothing.
    async fn wait_for_second_route(&self, world: &World, began: Time, bytes: u64) {
        world.clock.sleep_until(began + HEDGE_DELAY).await;
        let copies = self.state.lock().quorum.recorded.as_ref().map_or(0, |set| set.servers.len());
        let price = bytes * copies as u64;
        if !Budget::of(world).try_spend(world.clock.now(), price) {
            writes_stall(world, &*self.disk, began, price).await;
        }
    }

    /// As [`Journal::commit`], which continues if the caller is cancelled.
    async fn commit_in_task(self: &Arc<Self>, world: &World, lsn: Lsn) -> Result<(), Error> {
        let journal = Arc::clone(self);
        let (sender, receiver) = oneshot::channel();
        world.spawn("journal write", async move {
            let _ = sender.send(journal.commit(lsn).await);
        });
        receiver.await.unwrap_or(Err(Error::Closed))
    }

    /// Returns whether the records before `lsn` are committed. The chain reports the reason if not.
    async fn commit_on_quorum(&self, lsn: Lsn) -> bool {
        let (replicas, batches, copied) = {
            let mut state = self.state.lock();
            // One lock for both, so that a change of the set copies these batches first.
            let Some(replicas) = state.quorum.active.clone().filter(|_| state.failed.is_none())
            else {
                return false;
            };
            state.take_pending();
            let first = state.uncopied.partition_point(|batch| batch.end() <= state.committed);
            (replicas, state.uncopied.range(first..).cloned().collect::<Vec<Batch>>(), state.copied)
        };
        let end = batches.last().map_or(0, Batch::end);
        for batch in batches {
            if replicas.append(batch, copied).await.is_err() {
                return false;
            }
        }
        let mut state = self.state.lock();
        state.committed = state.committed.max(end);
        state.assert_invariants();
        state.committed >= lsn.0
    }

    /// Copies the committed records to the ring, and replaces the replicas if `quorum` now calls for
    /// other servers. One task calls this periodically.
    pub(crate) async fn maintain_replicas(&self, quorum: Quorum) -> Result<(), Error> {
        let known = self.state.lock().quorum.store.clone();
        let Some(store) = known.or_else(|| self.disk.journal_store()) else { return Ok(()) };
        self.commit(self.committed()).await?;
        let is_in_use = {
            let state = &mut *self.state.lock();
            state.quorum.is_in_use(state.end())
        };
        let servers = match is_in_use {
            true => store.choose_servers(journal_start(self.slot).0, quorum).await?,
            false => Vec::new(),
        };
        let (set, copied) = {
            let state = &mut *self.state.lock();
            state.quorum.store = Some(Arc::clone(&store));
            let Some(servers) = state.quorum.review(servers, state.copied) else { return Ok(()) };
            state.quorum.epoch += 1;
            (
                ReplicaSet { session: self.session.0, epoch: state.quorum.epoch, servers },
                state.copied,
            )
        };
        if set.servers.is_empty() {
            return self.switch_replicas(None).await;
        }
        match store.open(set.clone(), copied).await {
            Ok(replicas) => self.switch_replicas(Some((set, replicas))).await,
            Err(error) => {
                store.remove(&set);
                self.state.lock().quorum.failed =
                    FailedSet { servers: set.servers, reviews_to_skip: REVIEWS_BEFORE_RETRY };
                self.switch_replicas(None).await.and(Err(error.into()))
            }
        }
    }

    /// Deletes the replicas for good.
    pub(crate) async fn close_replicas(&self) -> Result<(), Error> {
        self.state.lock().quorum.is_closed = true;
        self.switch_replicas(None).await
    }

    /// Makes the header name `new`. Commits use the chain meanwhile, and after an error.
    async fn switch_replicas(
        &self,
        mut new: Option<(ReplicaSet, Arc<dyn QuorumJournal>)>,
    ) -> Result<(), Error> {
        let _guard = self.trim_mutex.lock().await;
        let sent = {
            let state = &mut *self.state.lock();
            let quorum = &mut state.quorum;
            // The slot of a closed journal may have a new owner.
            if let Some((set, _)) = new.take_if(|_| quorum.is_closed) {
                quorum.store.iter().for_each(|store| store.remove(&set));
            }
            if new.is_none() && quorum.recorded.is_none() && quorum.obsolete.is_empty() {
                return Ok(());
            }
            quorum.active = None;
            state.pending_at
        };
        let (set, replicas) = new.unzip();
        let copied = self.commit(Lsn(sent)).await;
        let tail = {
            let state = &mut *self.state.lock();
            let unused = if copied.is_ok() {
                assert_eq!(state.committed, state.copied, "only the old replicas have a commit");
                std::mem::replace(&mut state.quorum.recorded, set)
            } else {
                set
            };
            state.quorum.obsolete.extend(unused);
            state.tail
        };
        copied?;
        self.write_header(tail).await?;
        let quorum = &mut self.state.lock().quorum;
        quorum.active = replicas;
        for set in std::mem::take(&mut quorum.obsolete) {
            quorum.store.iter().for_each(|store| store.remove(&set));
        }
        tracing::debug!(set = ?quorum.recorded, "changed the journal's replicas");
        Ok(())
    }
}

impl QuorumState {
    /// Counts a review of a journal that ends at `end`.
    const fn is_in_use(&mut self, end: u64) -> bool {
        let has_grown = std::mem::replace(&mut self.reviewed_end, end) < end;
        self.reviews_in_use =
            if has_grown { MAX_IDLE_REVIEWS } else { self.reviews_in_use.saturating_sub(1) };
        self.reviews_in_use > 0
    }

    /// Releases what the ring has. Returns the servers of the next set if the set must change, now
    /// that `available` are the servers for it.
    fn review(&mut self, available: Vec<u64>, copied: u64) -> Option<Vec<u64>> {
        self.failed.reviews_to_skip = self.failed.reviews_to_skip.saturating_sub(1);
        if self.is_closed {
            return None;
        }
        let short_reviews = std::mem::take(&mut self.short_reviews);
        let is_short = available.len() < MIN_REPLICAS;
        let has_quorum = |set: &ReplicaSet| {
            set.servers.iter().filter(|it| available.contains(it)).count() >= set.write_quorum()
        };
        let may_keep = is_short
            && short_reviews < REVIEWS_WITH_MISSING_SERVER
            && self.recorded.as_ref().is_some_and(has_quorum);
        let servers = if is_short { Vec::new() } else { available };
        let (Some(set), Some(replicas)) = (&self.recorded, &self.active) else {
            let is_skipped = self.failed.reviews_to_skip > 0 && self.failed.servers == servers;
            let is_unfinished = self.recorded.is_some() || !self.obsolete.is_empty();
            return (is_unfinished || !(is_short || is_skipped)).then_some(servers);
        };
        if std::mem::replace(&mut self.released, copied) < copied {
            replicas.release(copied);
        }
        if may_keep {
            self.short_reviews = short_reviews + 1;
            return None;
        }
        (set.servers != servers || replicas.has_lost_replica()).then_some(servers)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blockstore::{Fence, testing::MemoryDisk};
    use lockservice::SessionId;

    use super::*;
    use crate::{journal::Purpose, layout::record::Record};

    struct Healthy;

    #[async_trait::async_trait]
    impl QuorumJournal for Healthy {
        async fn append(&self, _: Batch, _: u64) -> Result<(), blockstore::Error> {
            Ok(())
        }

        fn release(&self, _: u64) {}

        fn has_lost_replica(&self) -> bool {
            false
        }
    }

    fn with_three_replicas() -> QuorumState {
        let recorded = Some(ReplicaSet { session: 1, epoch: 1, servers: vec![1, 2, 3] });
        QuorumState { recorded, active: Some(Arc::new(Healthy)), ..QuorumState::default() }
    }

    #[test]
    fn sync_ends_the_wait_of_a_background_commit_for_its_chain() {
        world::testing::simulate(|world| async move {
            let journal = Journal::start(MemoryDisk::new().open(Fence(1)), SessionId(1), 3).await;
            let journal = Arc::new(journal.unwrap());
            journal.state.lock().quorum = with_three_replicas();
            let _busy_chain = journal.commit_mutex.lock().await;
            for sync_after in [Duration::ZERO, HEDGE_DELAY / 10, HEDGE_DELAY * 2] {
                let record = Record { changes: Vec::new(), inline: Vec::new() };
                let end = journal.append(&record, Purpose::Operation).unwrap();
                let started = world.clock.now();
                journal.commit_by(&world, end, world.clock.sleep(sync_after)).await.unwrap();
                assert_eq!(world.clock.now().since(started), sync_after.min(HEDGE_DELAY));
                assert!(journal.committed() >= end);
            }
        });
    }

    #[test]
    fn journal_is_in_use_from_a_record_until_a_long_pause() {
        let mut state = QuorumState::default();
        assert!(!state.is_in_use(0));
        for end in [512, 1024] {
            let in_use = (0..2 * MAX_IDLE_REVIEWS).take_while(|_| state.is_in_use(end));
            assert_eq!(in_use.count(), MAX_IDLE_REVIEWS as usize);
        }
    }

    #[test]
    fn set_outlasts_a_restart_but_not_a_long_outage() {
        let mut state = with_three_replicas();
        for servers in [vec![1, 2], vec![1, 2, 3], vec![2, 3]] {
            for _ in 0..REVIEWS_WITH_MISSING_SERVER {
                assert_eq!(state.review(servers.clone(), 0), None);
            }
        }
        assert_eq!(state.review(vec![2, 3], 0), Some(Vec::new()));
    }

    #[test]
    fn set_changes_at_once_without_a_quorum_or_with_a_new_server() {
        assert_eq!(with_three_replicas().review(vec![2], 0), Some(Vec::new()));
        assert_eq!(with_three_replicas().review(vec![2, 4], 0), Some(Vec::new()));
        assert_eq!(with_three_replicas().review(vec![1, 2, 4], 0), Some(vec![1, 2, 4]));
        assert_eq!(QuorumState::default().review(vec![1, 2], 0), None);
    }
}

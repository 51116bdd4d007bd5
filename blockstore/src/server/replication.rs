//! The write path of a chain. The head admits and orders a mutation. Each member applies it, and
//! forwards it while committing. The head retries until all members have the mutation.

mod admit;
mod prepare;
mod room;
mod uncollected;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::join};
use tokio::sync::Semaphore;
use world::{Backoff, Time};

use self::{
    admit::Origin,
    prepare::{MAX_LARGE_DISCARDS, Prepared},
};
use super::{
    context::Context, fences::FenceState, members::Members, peers::Peers, replica::ChainReplica,
    space::SpaceAdmission, stamps::Stamps, sync_latency::SyncLatency,
};
use crate::{
    bug::Bug,
    chain::{Admission, Delivery},
    disk::{CHUNK, Fence},
    ids::{ChainVersion, Group, Order, Sequence, Target, chunk_hash},
    protocol::{
        message::{Change, Refusal, Ticket, Writer},
        mutation::Mutation,
        mutation_codec,
        request::{OrderedMutation, Reply, Request},
    },
    snapshot::Catalog,
    store::{HashRange, StoreError},
    timing::{FORWARD_ATTEMPT_TIMEOUT, REORDER_TIMEOUT},
};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

/// Orders, applies and forwards the mutations of all chains of a server.
pub(super) struct Replication {
    context: Arc<Context>,
    peers: Arc<Peers>,
    members: Arc<Members>,
    fences: Arc<FenceState>,
    stamps: Arc<Stamps>,
    space: Arc<SpaceAdmission>,
    sync_latency: Arc<SyncLatency>,
    /// See [`MAX_LARGE_DISCARDS`].
    large_discards: Arc<Semaphore>,
    /// Held during a search for garbage. True if the free space was measured after the last one.
    garbage_search: tokio::sync::Mutex<bool>,
    /// The server is shutting down, and refuses new writes.
    draining: AtomicBool,
}

impl Replication {
    pub(super) fn new(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        members: &Arc<Members>,
        fences: &Arc<FenceState>,
        stamps: &Arc<Stamps>,
        space: &Arc<SpaceAdmission>,
        sync_latency: &Arc<SyncLatency>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            peers: Arc::clone(peers),
            members: Arc::clone(members),
            fences: Arc::clone(fences),
            stamps: Arc::clone(stamps),
            space: Arc::clone(space),
            sync_latency: Arc::clone(sync_latency),
            large_discards: Arc::new(Semaphore::new(MAX_LARGE_DISCARDS)),
            garbage_search: tokio::sync::Mutex::new(true),
            draining: AtomicBool::new(false),
        })
    }

    /// Refuses new mutations from now on. Those in flight continue.
    pub(super) fn start_draining(&self) {
        self.draining.store(true, SeqCst);
    }

    /// Handles a client's mutation at the head.
    pub(super) async fn mutate(
        self: &Arc<Self>,
        group: Group,
        chain: ChainVersion,
        ticket: Ticket,
        mut mutation: Mutation,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        let is_allowed = match &mutation {
            Mutation::Data(change) => {
                change.check()?;
                matches!(change.volume().target(), Target::Base | Target::Branch(_))
            }
            Mutation::Barrier(barrier) => barrier.chunk.is_none(),
            Mutation::Purge(_) => false,
        };
        if !is_allowed {
            return Err(Refusal::Invalid("a snapshot cannot be changed".to_owned()));
        }
        let replica = self.context.replicas.get(group)?;
        if let Some(Change::Write(write)) = mutation.data() {
            replica.check(chain, chunk_hash(write.volume, write.offset / CHUNK))?;
        }
        if self.draining.load(SeqCst) {
            return Err(Refusal::NotReady);
        }
        self.space.wait_for_memory(deadline).await?;
        // A mutation that is already ordered will be applied, so its retry must not be refused.
        if let Some(refusal) = self.refusal_by_chain(&replica, &mutation, deadline).await?
            && !replica.machine.lock().is_duplicate(&ticket)
        {
            return Err(refusal);
        }
        let admission =
            self.admit_from_client(&replica, chain, &ticket, &mut mutation, deadline).await?;
        let order = match admission {
            Admission::Refused(Refusal::Changed(now)) => {
                // The client may next read this version from any member, so wait until all have it.
                if now.chain == chain {
                    self.wait_for_ack(&replica, chain, now.order, deadline).await?;
                }
                return Err(Refusal::Changed(now));
            }
            Admission::Refused(refusal) => return Err(replica.explain(refusal)),
            Admission::Done => {
                if mutation.durable_chunk().is_some() {
                    self.members.flush(&replica, chain, deadline).await?;
                }
                return Ok(Reply::Done { chain });
            }
            Admission::Wait(order) => order,
            Admission::New(order) => {
                self.start(&replica, OrderedMutation { chain, order, ticket, mutation });
                order
            }
        };
        self.wait_for_ack(&replica, chain, order, deadline).await
    }

    /// Orders a mutation of the garbage collection, and starts to replicate it. The caller holds the
    /// replica's `ordering`.
    pub(super) async fn submit(
        self: &Arc<Self>,
        replica: &Arc<ChainReplica>,
        chain: ChainVersion,
        catalog: &Catalog,
        mutation: Mutation,
    ) -> Result<Order, Refusal> {
        let prepared = self.prepare(replica, catalog, &mutation).await?;
        if self.draining.load(SeqCst) {
            return Err(Refusal::NotReady);
        }
        // These mutations are not deduplicated, so they need no sequence numbers.
        let writer = Writer { session: Fence(0), client: self.context.server.0 };
        let ticket = Ticket { writer, sequence: Sequence(0), floor: Sequence(0) };
        match self.admit(replica, chain, Origin::Collector, &ticket, &mutation, prepared)? {
            Some(Admission::New(order)) => {
                self.start(replica, OrderedMutation { chain, order, ticket, mutation });
                Ok(order)
            }
            Some(Admission::Refused(refusal)) => Err(refusal),
            _ => Err(Refusal::NotReady),
        }
    }

    /// Starts to replicate a mutation that the head has ordered.
    fn start(self: &Arc<Self>, replica: &Arc<ChainReplica>, ordered: OrderedMutation) {
        let mut work = Arc::clone(self).replicate(Arc::clone(replica), ordered).boxed();
        // Often completes inline if all members are in this process. Otherwise spawn a task,
        // because replication must continue if the caller is cancelled.
        if (&mut work).now_or_never().is_none() {
            self.context.world.spawn("block-chain", work);
        }
    }

    /// Replicates an ordered mutation to all members, and commits it locally if it is durable.
    async fn replicate(self: Arc<Self>, replica: Arc<ChainReplica>, ordered: OrderedMutation) {
        if Bug::AnswerBeforeTail.is_enabled() {
            replica.machine.lock().acknowledge(ordered.chain, ordered.order);
            replica.waiters_for(ordered.order).notify_waiters();
        }
        self.context.world.fault_point("chain: ordered").await;
        let forwarded = self.forward_until_done(&replica, &ordered);
        let (forwarded, committed) = join(forwarded, self.commit(&ordered.mutation)).await;
        self.context.world.fault_point("chain: on all members").await;
        if let Err(error) = committed {
            self.context.refuse(&error);
            return;
        }
        if forwarded {
            replica.machine.lock().acknowledge(ordered.chain, ordered.order);
            replica.waiters_for(ordered.order).notify_waiters();
        }
    }

    /// The commit starts when first polled, which is after the forward: the tail commits last and
    /// determines the latency.
    async fn commit(&self, mutation: &Mutation) -> Result<(), StoreError> {
        let Some(hash) = mutation.durable_chunk() else { return Ok(()) };
        let commit = self.context.store.commit(vec![HashRange { first: hash, last: hash }]);
        self.sync_latency.measure(&self.context, mutation_codec::body_len(mutation), commit).await
    }

    /// Retries until all successors have the mutation. Returns `false` if the chain changed or the
    /// server stopped.
    async fn forward_until_done(&self, replica: &ChainReplica, ordered: &OrderedMutation) -> bool {
        let mut backoff = BACKOFF;
        loop {
            if replica.machine.lock().check_version(ordered.chain).is_err()
                || self.context.lease.is_stopped()
            {
                return false;
            }
            let deadline = self.context.world.clock.now() + FORWARD_ATTEMPT_TIMEOUT;
            match self.forward_once(replica, ordered, deadline).await {
                Ok(()) => {
                    *replica.blocked_by.lock() = None;
                    return true;
                }
                Err(Refusal::NoSpace(server)) => {
                    replica.full_members.lock().insert(server);
                }
                Err(refusal) => {
                    if let Refusal::Waiting(server) = refusal {
                        *replica.blocked_by.lock() = Some(server);
                    }
                    tracing::debug!(group = replica.group.0, %refusal, "cannot forward a mutation; retrying");
                }
            }
            backoff.wait(&self.context.world).await;
        }
    }

    /// Forwards a mutation to the successor, if there is one.
    async fn forward_once(
        &self,
        replica: &ChainReplica,
        ordered: &OrderedMutation,
        deadline: Time,
    ) -> Result<(), Refusal> {
        let (next, hops) = {
            let machine = replica.machine.lock();
            machine.check_version(ordered.chain)?;
            match machine.successor() {
                None => return Ok(()),
                Some(next) => (next.clone(), machine.position().unwrap_or_default()),
            }
        };
        let request = Request::Forward(replica.group, ordered.clone());
        match self.peers.call_at_hop(&next, hops, request, deadline).await {
            Ok(Reply::Done { .. }) => Ok(()),
            Ok(Reply::Refused(refusal @ (Refusal::Waiting(_) | Refusal::NoSpace(_)))) => {
                Err(refusal)
            }
            Ok(other) => {
                tracing::debug!(server = next.server.0, ?other, "successor refused a mutation");
                Err(Refusal::Waiting(next.server))
            }
            Err(error) => {
                tracing::debug!(server = next.server.0, %error, "successor did not reply");
                Err(Refusal::Waiting(next.server))
            }
        }
    }

    /// Waits until the head can acknowledge `order`.
    pub(super) async fn wait_for_ack(
        &self,
        replica: &ChainReplica,
        chain: ChainVersion,
        order: Order,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        let is_finished = || {
            let machine = replica.machine.lock();
            machine.check_version(chain).is_err()
                || !machine.is_unacknowledged(chain, order)
                || self.context.lease.is_stopped()
        };
        let wait = async {
            loop {
                let notified = replica.waiters_for(order).notified();
                if is_finished() {
                    return;
                }
                notified.await;
            }
        };
        if self.context.world.until(deadline, wait).await.is_err() {
            return Err(Refusal::Waiting(replica.blocked_by.lock().unwrap_or(self.context.server)));
        }
        replica.machine.lock().check_version(chain)?;
        if self.context.lease.is_stopped() {
            return Err(Refusal::Stopped(self.context.server));
        }
        Ok(Reply::Done { chain })
    }

    /// Handles a mutation from the predecessor.
    pub(super) async fn forward(
        &self,
        group: Group,
        ordered: OrderedMutation,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        ordered.mutation.data().map_or(Ok(()), Change::check)?;
        let replica = self.context.replicas.get(group)?;
        self.space.wait_for_memory(deadline).await?;
        let must_warn = self.must_warn_head(&replica, &ordered.mutation, deadline).await?;
        let is_duplicate = self.receive(&replica, &ordered, deadline).await?;
        if is_duplicate
            && ordered.mutation.durable_chunk().is_none()
            && replica.machine.lock().is_complete(ordered.chain, ordered.order)
        {
            return Ok(Reply::Done { chain: ordered.chain });
        }
        let forwarded = self.forward_once(&replica, &ordered, deadline);
        let (forwarded, committed) = join(forwarded, self.commit(&ordered.mutation)).await;
        committed.map_err(|error| self.context.refuse(&error))?;
        forwarded?;
        let mut machine = replica.machine.lock();
        machine.check_version(ordered.chain)?;
        machine.reached_tail(ordered.order);
        if must_warn && !is_duplicate {
            return Err(Refusal::NoSpace(self.context.server));
        }
        Ok(Reply::Done { chain: ordered.chain })
    }

    /// Applies a forwarded mutation once all earlier ones are applied. Returns whether it is a
    /// duplicate.
    async fn receive(
        &self,
        replica: &ChainReplica,
        ordered: &OrderedMutation,
        deadline: Time,
    ) -> Result<bool, Refusal> {
        loop {
            let notified = replica.waiters_for(ordered.order).notified();
            let prepared = self.prepare_if_next(replica, ordered).await?;
            let (delivery, applied) = {
                let mut machine = replica.machine.lock();
                self.context.lease.check()?;
                if prepared.is_none() && machine.is_next(ordered.chain, ordered.order) {
                    continue;
                }
                let delivery = machine.receive(
                    ordered.chain,
                    ordered.order,
                    &ordered.ticket,
                    &ordered.mutation,
                );
                let applied = match (&delivery, &prepared) {
                    (Delivery::Apply, Some(prepared)) => {
                        self.apply(replica, &ordered.mutation, prepared, ordered.version())
                    }
                    _ => Ok(()),
                };
                (delivery, applied)
            };
            applied.map_err(|error| self.context.refuse(&error))?;
            self.finish_apply(replica, prepared.unwrap_or_default());
            match delivery {
                Delivery::Refused(refusal) => return Err(refusal),
                Delivery::Duplicate => return Ok(true),
                Delivery::Apply => {
                    replica.waiters_for(Order(ordered.order.0 + 1)).notify_waiters();
                    return Ok(false);
                }
                Delivery::Early => {
                    let limit = deadline.min(self.context.world.clock.now() + REORDER_TIMEOUT);
                    if self.context.world.until(limit, notified).await.is_err() {
                        return Err(Refusal::NotReady);
                    }
                }
            }
        }
    }

    /// Prepares a forwarded mutation, or returns `None` until all earlier ones are applied.
    async fn prepare_if_next(
        &self,
        replica: &ChainReplica,
        ordered: &OrderedMutation,
    ) -> Result<Option<Prepared>, Refusal> {
        if ordered.mutation.changes_base() {
            return Ok(Some(Prepared::default()));
        }
        let catalog = {
            let machine = replica.machine.lock();
            machine.is_next(ordered.chain, ordered.order).then(|| machine.catalog())
        };
        let Some(catalog) = catalog else { return Ok(None) };
        self.prepare(replica, &catalog, &ordered.mutation).await.map(Some)
    }
}

//! The write path of a chain. The head admits and orders a mutation. Each member applies it, and
//! forwards it while committing. The head retries until all members have the mutation.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use futures_util::{FutureExt, future::join};
use world::Time;

use super::{ChainReplica, ServerCore, admit::note_forwarded, prepare::Prepared};
use crate::{
    bug::{self, Bug},
    chain::{Admission, Delivery},
    disk::CHUNK,
    ids::{BlockVersion, ChainVersion, Group, Order, Target, chunk_hash},
    protocol::message::{Change, Refusal, Reply, Request, Ticket},
    store::{HashRange, StoreError},
};

/// Timeout of one attempt to forward a mutation.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an out-of-order mutation waits for its predecessor before the head must resend it.
/// Waiting mutations occupy the flow-control window that the predecessor needs.
const REORDER_TIMEOUT: Duration = Duration::from_millis(250);
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// A mutation with its position in the chain's order.
#[derive(Clone)]
pub(super) struct OrderedMutation {
    pub(super) chain: ChainVersion,
    pub(super) order: Order,
    pub(super) ticket: Ticket,
    pub(super) change: Change,
}

impl OrderedMutation {
    fn version(&self) -> BlockVersion {
        BlockVersion { chain: self.chain, order: self.order }
    }
}

/// The chunk to commit before the reply, if the change is a durable write.
fn chunk_to_commit(change: &Change) -> Option<HashRange> {
    match change {
        Change::Write(write) if write.durable => {
            let hash = chunk_hash(write.volume, write.offset / CHUNK);
            Some(HashRange { first: hash, last: hash })
        }
        _ => None,
    }
}

impl ServerCore {
    /// Handles a client's mutation at the head.
    pub(super) async fn mutate(
        self: &Arc<Self>,
        (group, chain): (Group, ChainVersion),
        ticket: Ticket,
        mut change: Change,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        change.check()?;
        // Only the head sends a sync with a body, which is a summary of the garbage.
        if !matches!(
            (change.volume().target(), &change),
            (Target::Base | Target::Branch(_), _) | (Target::Sync(_), Change::Discard(_))
        ) {
            return Err(Refusal::Invalid("a snapshot cannot be changed".to_owned()));
        }
        let replica = self.replica(group)?;
        if let Change::Write(write) = &change {
            replica.check(chain, chunk_hash(write.volume, write.offset / CHUNK))?;
        }
        if self.draining.load(SeqCst) {
            return Err(Refusal::NotReady);
        }
        // A mutation that is already ordered will be applied, so its retry must not be refused.
        if self.is_full(&change) && !replica.machine.lock().is_duplicate(&ticket) {
            return Err(Refusal::NoSpace(self.config.server));
        }
        self.wait_for_memory(deadline).await?;
        let admission = self.admit_from_client((&replica, chain), &ticket, &mut change).await?;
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
                if chunk_to_commit(&change).is_some() {
                    self.flush_members(&replica, chain, deadline).await?;
                }
                return Ok(Reply::Done { chain });
            }
            Admission::Wait(order) => order,
            Admission::New(order) => {
                self.start_replication(&replica, (chain, order), ticket, change);
                order
            }
        };
        self.wait_for_ack(&replica, chain, order, deadline).await
    }

    /// Waits until the store has memory for more changes (backpressure).
    pub(super) async fn wait_for_memory(&self, deadline: Time) -> Result<(), Refusal> {
        let ready = self.world.until(deadline, self.store.room()).await;
        ready.map_err(|_| Refusal::Waiting(self.config.server))
    }

    /// Starts to replicate a mutation that the head has ordered.
    pub(super) fn start_replication(
        self: &Arc<Self>,
        replica: &Arc<ChainReplica>,
        (chain, order): (ChainVersion, Order),
        ticket: Ticket,
        change: Change,
    ) {
        let mutation = OrderedMutation { chain, order, ticket, change };
        let mut work = Arc::clone(self).replicate(Arc::clone(replica), mutation).boxed();
        // Often completes inline if all members are in this process. Otherwise spawn a task,
        // because replication must continue if the caller is cancelled.
        if (&mut work).now_or_never().is_none() {
            self.world.spawn("block-chain", work);
        }
    }

    /// Replicates an ordered mutation to all members, and commits it locally if it is durable.
    async fn replicate(self: Arc<Self>, replica: Arc<ChainReplica>, mutation: OrderedMutation) {
        if bug::is_enabled(Bug::AnswerBeforeTail) {
            replica.machine.lock().acknowledge(mutation.chain, mutation.order);
            replica.waiters_for(mutation.order).notify_waiters();
        }
        self.world.fault_point("chain: ordered").await;
        let forwarded = self.forward_until_done(&replica, &mutation);
        let (forwarded, committed) = join(forwarded, self.commit(&mutation.change)).await;
        self.world.fault_point("chain: on all members").await;
        if let Err(error) = committed {
            self.refuse(&error);
            return;
        }
        if forwarded {
            replica.machine.lock().acknowledge(mutation.chain, mutation.order);
            replica.waiters_for(mutation.order).notify_waiters();
        }
    }

    /// The commit starts when first polled, which is after the forward: the tail commits last and
    /// determines the latency.
    async fn commit(&self, change: &Change) -> Result<(), StoreError> {
        let Some(chunk) = chunk_to_commit(change) else { return Ok(()) };
        let bytes = if let Change::Write(write) = change { write.body.len() } else { 0 };
        self.timed_sync(bytes, self.store.commit(vec![chunk])).await
    }

    /// Retries until all successors have the mutation. Returns `false` if the chain changed or the
    /// server stopped.
    async fn forward_until_done(&self, replica: &ChainReplica, mutation: &OrderedMutation) -> bool {
        let mut backoff = MIN_BACKOFF;
        loop {
            if replica.machine.lock().check_version(mutation.chain).is_err()
                || self.lease.is_stopped()
            {
                return false;
            }
            let deadline = self.world.clock.now() + ATTEMPT_TIMEOUT;
            match self.forward_once(replica, mutation, deadline).await {
                Ok(()) => {
                    *replica.blocked_by.lock() = None;
                    return true;
                }
                Err(refusal) => {
                    if let Refusal::Waiting(server) = refusal {
                        *replica.blocked_by.lock() = Some(server);
                    }
                    tracing::debug!(group = replica.group.0, %refusal, "cannot forward a mutation; retrying");
                }
            }
            self.world.clock.sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Forwards a mutation to the successor, if there is one.
    async fn forward_once(
        &self,
        replica: &ChainReplica,
        mutation: &OrderedMutation,
        deadline: Time,
    ) -> Result<(), Refusal> {
        let (next, hops) = {
            let machine = replica.machine.lock();
            machine.check_version(mutation.chain)?;
            match machine.successor() {
                None => return Ok(()),
                Some(next) => (next.clone(), machine.position().unwrap_or_default()),
            }
        };
        let request = Request::Forward {
            group: replica.group,
            chain: mutation.chain,
            order: mutation.order,
            ticket: mutation.ticket,
            change: mutation.change.clone(),
        };
        match self.peer_at_hop(&next, hops).call(request, deadline).await {
            Ok(Reply::Done { .. }) => Ok(()),
            Ok(Reply::Refused(waiting @ Refusal::Waiting(_))) => Err(waiting),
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
                || self.lease.is_stopped()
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
        if self.world.until(deadline, wait).await.is_err() {
            return Err(Refusal::Waiting(replica.blocked_by.lock().unwrap_or(self.config.server)));
        }
        replica.machine.lock().check_version(chain)?;
        if self.lease.is_stopped() {
            return Err(Refusal::Stopped(self.config.server));
        }
        Ok(Reply::Done { chain })
    }

    /// Handles a mutation from the predecessor.
    pub(super) async fn forward(
        self: &Arc<Self>,
        group: Group,
        mutation: OrderedMutation,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        mutation.change.check()?;
        let replica = self.replica(group)?;
        self.wait_for_memory(deadline).await?;
        let is_duplicate = self.receive(&replica, &mutation, deadline).await?;
        if is_duplicate
            && chunk_to_commit(&mutation.change).is_none()
            && replica.machine.lock().is_complete(mutation.chain, mutation.order)
        {
            return Ok(Reply::Done { chain: mutation.chain });
        }
        let forwarded = self.forward_once(&replica, &mutation, deadline);
        let (forwarded, committed) = join(forwarded, self.commit(&mutation.change)).await;
        committed.map_err(|error| self.refuse(&error))?;
        forwarded?;
        let mut machine = replica.machine.lock();
        machine.check_version(mutation.chain)?;
        machine.reached_tail(mutation.order);
        Ok(Reply::Done { chain: mutation.chain })
    }

    /// Applies a forwarded mutation once all earlier ones are applied. Returns whether it is a
    /// duplicate.
    async fn receive(
        &self,
        replica: &ChainReplica,
        mutation: &OrderedMutation,
        deadline: Time,
    ) -> Result<bool, Refusal> {
        loop {
            let notified = replica.waiters_for(mutation.order).notified();
            let prepared = self.prepare_if_next(replica, mutation).await?;
            let (delivery, applied) = {
                let mut machine = replica.machine.lock();
                self.check_lease()?;
                if prepared.is_none() && machine.is_next(mutation.chain, mutation.order) {
                    continue;
                }
                let delivery = machine.receive(
                    mutation.chain,
                    mutation.order,
                    &mutation.ticket,
                    &mutation.change,
                );
                let applied = match (&delivery, &prepared) {
                    (Delivery::Apply, Some(prepared)) => {
                        note_forwarded(replica, &mutation.change, prepared);
                        self.apply(replica, (&mutation.change, prepared), mutation.version())
                    }
                    _ => Ok(()),
                };
                (delivery, applied)
            };
            applied.map_err(|error| self.refuse(&error))?;
            self.finish_apply(replica, prepared.unwrap_or_default());
            match delivery {
                Delivery::Refused(refusal) => return Err(refusal),
                Delivery::Duplicate => return Ok(true),
                Delivery::Apply => {
                    replica.waiters_for(Order(mutation.order.0 + 1)).notify_waiters();
                    return Ok(false);
                }
                Delivery::Early => {
                    let limit = deadline.min(self.world.clock.now() + REORDER_TIMEOUT);
                    if self.world.until(limit, notified).await.is_err() {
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
        mutation: &OrderedMutation,
    ) -> Result<Option<Prepared>, Refusal> {
        if mutation.change.volume().target() == Target::Base {
            return Ok(Some(Prepared::default()));
        }
        let catalog = {
            let machine = replica.machine.lock();
            machine.is_next(mutation.chain, mutation.order).then(|| machine.catalog())
        };
        let Some(catalog) = catalog else { return Ok(None) };
        self.prepare(replica, &catalog, &mutation.change).await.map(Some)
    }
}

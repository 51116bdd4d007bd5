//! The write path of a chain. The head admits and orders a mutation. Each member applies it, and
//! forwards it while committing. The head retries until all members have the mutation.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use futures_util::{FutureExt, future::join};
use world::Time;

use super::{Inner, Seat};
use crate::{
    bug::{self, Bug},
    chain::{Admission, Receipt},
    disk::CHUNK,
    ids::{BlockVersion, ChainVersion, Group, Order, chunk_hash},
    protocol::message::{Change, Refusal, Reply, Request, Ticket},
    store::{HashRange, StoreError},
};

/// Timeout of one attempt to forward a mutation.
const ATTEMPT: Duration = Duration::from_secs(5);
/// How long an out-of-order mutation waits for its predecessor before the head must resend it.
/// Waiting mutations occupy the flow-control window that the predecessor needs.
const EARLY: Duration = Duration::from_millis(250);
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// A mutation with its position in the chain's order.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) chain: ChainVersion,
    pub(super) order: Order,
    pub(super) ticket: Ticket,
    pub(super) change: Change,
}

impl Link {
    fn version(&self) -> BlockVersion {
        BlockVersion { chain: self.chain, order: self.order }
    }
}

/// The chunk to commit before the reply, if the change is a durable write.
fn durable(change: &Change) -> Option<HashRange> {
    match change {
        Change::Write(write) if write.durable => {
            let hash = chunk_hash(write.volume, write.offset / CHUNK);
            Some(HashRange { first: hash, last: hash })
        }
        _ => None,
    }
}

impl Inner {
    /// Handles a client's mutation at the head.
    pub(super) async fn mutate(
        self: &Arc<Self>,
        (group, chain): (Group, ChainVersion),
        ticket: Ticket,
        change: Change,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        change.check()?;
        let seat = self.seat(group)?;
        if let Change::Write(write) = &change {
            seat.check(chain, chunk_hash(write.volume, write.offset / CHUNK))?;
        }
        if self.draining.load(SeqCst) {
            return Err(Refusal::NotReady);
        }
        // A mutation that is already ordered will be applied, so its retry must not be refused.
        if self.is_full(&change) && !seat.machine.lock().knows(&ticket) {
            return Err(Refusal::NoSpace(self.config.server));
        }
        self.room(deadline).await?;
        let admission = self.admit(&seat, chain, &ticket, &change)?;
        let order = match admission {
            Admission::Refused(Refusal::Changed(now)) => {
                // The client may next read this version from any member, so wait until all have it.
                if now.chain == chain {
                    self.settled(&seat, chain, now.order, deadline).await?;
                }
                return Err(Refusal::Changed(now));
            }
            Admission::Refused(refusal) => return Err(seat.explain(refusal)),
            Admission::Done => {
                if durable(&change).is_some() {
                    self.flush_members(&seat, chain, deadline).await?;
                }
                return Ok(Reply::Done { chain });
            }
            Admission::Wait(order) => order,
            Admission::New(order) => {
                let link = Link { chain, order, ticket, change };
                let mut work = Arc::clone(self).see_through(Arc::clone(&seat), link).boxed();
                // Often completes inline if all members are in this process. Otherwise spawn a
                // task, because replication must continue if the caller is cancelled.
                if (&mut work).now_or_never().is_none() {
                    self.world.spawn("block-chain", work);
                }
                order
            }
        };
        self.settled(&seat, chain, order, deadline).await
    }

    pub(super) async fn room(&self, deadline: Time) -> Result<(), Refusal> {
        let room = self.world.until(deadline, self.store.room()).await;
        room.map_err(|_| Refusal::Waiting(self.config.server))
    }

    /// Orders and applies a mutation under one lock, so that the store sees mutations in order.
    fn admit(
        &self,
        seat: &Seat,
        chain: ChainVersion,
        ticket: &Ticket,
        change: &Change,
    ) -> Result<Admission, Refusal> {
        // Store errors are handled after the lock is released, because they stop the server and
        // wake the machine's waiters.
        let mut unknown = None;
        let (admission, applied) = {
            let mut machine = seat.machine.lock();
            // Checked under the lock, which the confirmation of a fence takes afterwards.
            self.live()?;
            let fenced =
                self.fences.contains(ticket.writer.session) && !bug::is_enabled(Bug::AdmitFenced);
            let version = |block| {
                self.store.version(block).map_err(|error| {
                    unknown = Some(error);
                    Refusal::Stopped(self.config.server)
                })
            };
            let admission = machine.admit(chain, ticket, change, fenced, version);
            let applied = match admission {
                Admission::New(order) => {
                    self.store.apply(seat.hashes, change, BlockVersion { chain, order })
                }
                _ => Ok(()),
            };
            (admission, applied)
        };
        if let Some(error) = unknown.or(applied.err()) {
            return Err(self.refuse(&error));
        }
        if let Admission::Refused(Refusal::Fenced(session)) = admission {
            let (session, group) = (session.0, seat.group.0);
            tracing::warn!(session, group, "refused a write from a fenced session");
        }
        Ok(admission)
    }

    /// Replicates an ordered mutation to all members, and commits it locally if it is durable.
    async fn see_through(self: Arc<Self>, seat: Arc<Seat>, link: Link) {
        if bug::is_enabled(Bug::AnswerBeforeTail) {
            seat.machine.lock().settled(link.chain, link.order);
            seat.turn(link.order).notify_waiters();
        }
        self.world.pass("chain: ordered").await;
        let passed = self.pass_until_done(&seat, &link);
        let (passed, committed) = join(passed, self.commit(&link.change)).await;
        self.world.pass("chain: on all members").await;
        if let Err(error) = committed {
            self.refuse(&error);
            return;
        }
        if passed {
            seat.machine.lock().settled(link.chain, link.order);
            seat.turn(link.order).notify_waiters();
        }
    }

    /// The commit starts when first polled, which is after the forward: the tail commits last and
    /// determines the latency.
    async fn commit(&self, change: &Change) -> Result<(), StoreError> {
        match durable(change) {
            Some(chunk) => self.store.commit(vec![chunk]).await,
            None => Ok(()),
        }
    }

    /// Retries until all successors have the mutation. Returns `false` if the chain changed or the
    /// server stopped.
    async fn pass_until_done(&self, seat: &Seat, link: &Link) -> bool {
        let mut pause = FIRST_PAUSE;
        loop {
            if seat.machine.lock().at(link.chain).is_err() || self.lease.is_stopped() {
                return false;
            }
            let deadline = self.world.clock.now() + ATTEMPT;
            match self.pass(seat, link, deadline).await {
                Ok(()) => {
                    *seat.stuck.lock() = None;
                    return true;
                }
                Err(refusal) => {
                    if let Refusal::Waiting(server) = refusal {
                        *seat.stuck.lock() = Some(server);
                    }
                    tracing::debug!(group = seat.group.0, %refusal, "cannot forward a mutation; retrying");
                }
            }
            self.world.clock.sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Forwards a mutation to the successor, if there is one.
    async fn pass(&self, seat: &Seat, link: &Link, deadline: Time) -> Result<(), Refusal> {
        let (next, hops) = {
            let machine = seat.machine.lock();
            machine.at(link.chain)?;
            match machine.successor() {
                None => return Ok(()),
                Some(next) => (next.clone(), machine.place().unwrap_or_default()),
            }
        };
        let request = Request::Forward {
            group: seat.group,
            chain: link.chain,
            order: link.order,
            ticket: link.ticket,
            change: link.change.clone(),
        };
        match self.peer_after(&next, hops).call(request, deadline).await {
            Ok(Reply::Done { .. }) => Ok(()),
            Ok(Reply::Refused(waiting @ Refusal::Waiting(_))) => Err(waiting),
            Ok(other) => {
                tracing::debug!(server = next.server.0, ?other, "successor refused a mutation");
                Err(Refusal::Waiting(next.server))
            }
            Err(lost) => {
                tracing::debug!(server = next.server.0, %lost, "successor did not reply");
                Err(Refusal::Waiting(next.server))
            }
        }
    }

    /// Waits until the head can acknowledge `order`.
    async fn settled(
        &self,
        seat: &Seat,
        chain: ChainVersion,
        order: Order,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        let is_over = || {
            let machine = seat.machine.lock();
            machine.at(chain).is_err() || !machine.is_open(chain, order) || self.lease.is_stopped()
        };
        let wait = async {
            loop {
                let turn = seat.turn(order).notified();
                if is_over() {
                    return;
                }
                turn.await;
            }
        };
        if self.world.until(deadline, wait).await.is_err() {
            return Err(Refusal::Waiting(seat.stuck.lock().unwrap_or(self.config.server)));
        }
        seat.machine.lock().at(chain)?;
        if self.lease.is_stopped() {
            return Err(Refusal::Stopped(self.config.server));
        }
        Ok(Reply::Done { chain })
    }

    /// Handles a mutation from the predecessor.
    pub(super) async fn forward(
        self: &Arc<Self>,
        group: Group,
        link: Link,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        link.change.check()?;
        let seat = self.seat(group)?;
        self.room(deadline).await?;
        let known = self.receive(&seat, &link, deadline).await?;
        if known
            && durable(&link.change).is_none()
            && seat.machine.lock().is_complete(link.chain, link.order)
        {
            return Ok(Reply::Done { chain: link.chain });
        }
        let passed = self.pass(&seat, &link, deadline);
        let (passed, committed) = join(passed, self.commit(&link.change)).await;
        committed.map_err(|error| self.refuse(&error))?;
        passed?;
        let mut machine = seat.machine.lock();
        machine.at(link.chain)?;
        machine.reached_tail(link.order);
        Ok(Reply::Done { chain: link.chain })
    }

    /// Applies a forwarded mutation once all earlier ones are applied. Returns whether it is a
    /// duplicate.
    async fn receive(&self, seat: &Seat, link: &Link, deadline: Time) -> Result<bool, Refusal> {
        loop {
            let turn = seat.turn(link.order).notified();
            let (receipt, applied) = {
                let mut machine = seat.machine.lock();
                self.live()?;
                let receipt = machine.receive(link.chain, link.order, &link.ticket, &link.change);
                let applied = match receipt {
                    Receipt::Apply => self.store.apply(seat.hashes, &link.change, link.version()),
                    _ => Ok(()),
                };
                (receipt, applied)
            };
            applied.map_err(|error| self.refuse(&error))?;
            match receipt {
                Receipt::Refused(refusal) => return Err(refusal),
                Receipt::Duplicate => return Ok(true),
                Receipt::Apply => {
                    seat.turn(Order(link.order.0 + 1)).notify_waiters();
                    return Ok(false);
                }
                Receipt::Early => {
                    let soon = deadline.min(self.world.clock.now() + EARLY);
                    if self.world.until(soon, turn).await.is_err() {
                        return Err(Refusal::NotReady);
                    }
                }
            }
        }
    }
}

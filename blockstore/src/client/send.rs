//! Sends mutations. Each one is retried at the head of its chain, with the same sequence number,
//! until it is answered or the session ends. Before the client uses a new chain version, it replays
//! the writes that the chain may have lost.

use std::sync::{Arc, atomic::Ordering};

use futures_util::{
    future::{BoxFuture, Either, join_all, select},
    stream::{self, StreamExt},
};

use super::{
    ClientCore, MutationOptions,
    detach::DetachOnDrop,
    group_state::{Content, GroupState, MutationId, Part},
    increment,
};
use crate::{
    error::Error,
    flow::Direction,
    ids::{BlockVersion, ChainVersion, Sequence, ServerId},
    protocol::{
        link::Chain,
        message::{Change, Discard, Refusal, Ticket, Write, page_sums},
        mutation::{Barrier, Mutation},
        request::{Reply, Request},
        service::Unanswered,
    },
    timing::WRITE_ATTEMPT_TIMEOUT,
};

/// Limit on concurrent requests during the replay of one group.
const MAX_CONCURRENT_REPLAYS: usize = 8;

/// The result of one attempt.
pub(super) enum Outcome {
    /// Acknowledged under this chain version.
    Done(ChainVersion),
    /// Failed or unknown; retry. The value is the server that blocked the attempt.
    Retry(ServerId),
    /// Failed permanently.
    Failed(Error),
}

/// A mutation in flight.
#[derive(Clone)]
struct InFlight {
    part: Part,
    mutation: Mutation,
    options: MutationOptions,
    /// The chain version of the first attempt.
    first_version: Option<ChainVersion>,
    /// The mutation's entry in the group's tracker, which stays valid in the children after a
    /// split.
    entry: Option<(MutationId, Sequence)>,
}

/// Classifies the rejection of a conditional write that was first sent under chain version `first`.
///
/// If the chain is intact only since a later version, all members restarted and lost their
/// deduplication records, but not their disks. The block's version `now` may then come from this
/// very write.
pub(super) fn classify_rejection(
    now: BlockVersion,
    first: ChainVersion,
    intact: ChainVersion,
) -> Error {
    if first < intact && first <= now.chain { Error::Doubtful(now) } else { Error::Changed(now) }
}

impl ClientCore {
    /// Sends a mutation until it is answered.
    pub(super) async fn send(
        self: Arc<Self>,
        state: Arc<GroupState>,
        part: Part,
        options: MutationOptions,
    ) -> Result<(), Error> {
        self.retained.fetch_add(part.retained_bytes(), Ordering::Relaxed);
        let mutation = self.mutation(&part, options);
        let in_flight = InFlight { part, mutation, options, first_version: None, entry: None };
        self.send_until_answered(state, in_flight).await
    }

    async fn send_until_answered(
        self: Arc<Self>,
        state: Arc<GroupState>,
        mut in_flight: InFlight,
    ) -> Result<(), Error> {
        match self.send_in_group(&state, &mut in_flight).await? {
            Some(()) => Ok(()),
            None => self.send_to_children(state, in_flight).await,
        }
    }

    /// Continues a mutation in the affected children of a group that was split.
    fn send_to_children(
        self: Arc<Self>,
        state: Arc<GroupState>,
        in_flight: InFlight,
    ) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let children = self.children(&state, &in_flight.part).await?;
            let parts = children
                .into_iter()
                .map(|state| Arc::clone(&self).send_until_answered(state, in_flight.clone()));
            join_all(parts).await.into_iter().collect()
        })
    }

    /// Retries a mutation within one group. Returns `None` if the group is split before the reply.
    async fn send_in_group(
        self: &Arc<Self>,
        state: &Arc<GroupState>,
        in_flight: &mut InFlight,
    ) -> Result<Option<()>, Error> {
        let (id, sequence) = {
            let mut tracker = state.tracker.lock();
            match in_flight.entry {
                _ if tracker.retired => return Ok(None),
                Some(issued) => issued,
                None => {
                    self.mark_unflushed(state);
                    *in_flight.entry.insert(tracker.issue(in_flight.part.clone()))
                }
            }
        };
        let mut retries = 0;
        let mut first = None;
        loop {
            let done = {
                let Some(chain) = self.ready(state).await? else { return Ok(None) };
                let _shared = state.gate.read().await;
                let acks = {
                    let tracker = state.tracker.lock();
                    if tracker.retired || tracker.version != chain.version {
                        continue;
                    }
                    // A retry is answered by the commit that the first attempt started, which omits
                    // later acknowledgements. A new chain version commits again.
                    match first {
                        Some((version, acks)) if version == chain.version => acks,
                        _ => tracker.acks(),
                    }
                };
                first = Some((chain.version, acks));
                let first_version = *in_flight.first_version.get_or_insert(chain.version);
                let outcome =
                    match self.attempt(state, &chain, sequence, in_flight.mutation.clone()).await {
                        Outcome::Failed(Error::Changed(now)) => {
                            Outcome::Failed(classify_rejection(now, first_version, chain.intact))
                        }
                        other => other,
                    };
                let covers = in_flight.options.durable.then_some((
                    in_flight.part.offset,
                    acks,
                    chain.version,
                ));
                self.record_outcome(state, id, sequence, outcome, covers)
            };
            if let Some(result) = done {
                state.answered.notify_waiters();
                return result.map(Some);
            }
            self.backoff(retries).await;
            retries += 1;
        }
    }

    /// Records the result of an attempt. Returns `None` if the mutation must be retried.
    fn record_outcome(
        &self,
        state: &GroupState,
        id: MutationId,
        sequence: Sequence,
        outcome: Outcome,
        covers: Option<(u64, u64, ChainVersion)>,
    ) -> Option<Result<(), Error>> {
        let mut tracker = state.tracker.lock();
        let (result, released) = match outcome {
            Outcome::Retry(server) => {
                tracker.blocked_by = Some(server);
                return None;
            }
            Outcome::Done(version) => {
                tracker.blocked_by = None;
                let mut released = tracker.ack(id, version);
                // A durable write also covers the mutations acknowledged before it was sent, unless
                // the chain changed meanwhile.
                if let Some((offset, acks, sent)) = covers
                    && sent == version
                {
                    released += tracker.covered(id, offset, acks, version);
                }
                (Ok(()), released)
            }
            Outcome::Failed(error) => (Err(error), tracker.on_refused(id)),
        };
        tracker.end_request(sequence);
        drop(tracker);
        self.retained.fetch_sub(released, Ordering::Relaxed);
        Some(result)
    }

    pub(super) fn mutation(&self, part: &Part, options: MutationOptions) -> Mutation {
        let volume = self.config.volume;
        match &part.content {
            Content::Bytes(bytes) => Mutation::Data(Change::Write(Write {
                volume,
                offset: part.offset,
                durable: options.durable,
                condition: options.condition,
                sums: page_sums(part.offset, bytes),
                body: bytes.clone(),
            })),
            Content::Discard => {
                let discard = Discard { volume, offset: part.offset, length: part.length };
                Mutation::Data(Change::Discard(discard))
            }
            &Content::Barrier { revision } => {
                Mutation::Barrier(Barrier { volume: volume.base(), revision, chunk: None })
            }
        }
    }

    /// Sends one attempt to the head of `chain`. A new chain version aborts the wait.
    pub(super) async fn attempt(
        &self,
        state: &GroupState,
        chain: &Chain,
        sequence: Sequence,
        mutation: Mutation,
    ) -> Outcome {
        let Some(head) = chain.members.first() else { return Outcome::Retry(ServerId(0)) };
        let bytes = match mutation.data() {
            Some(Change::Write(write)) => write.body.len() as u64,
            _ => 0,
        };
        let admission = tokio::select! {
            biased;
            admission = self.window(Direction::Write).enter(state.group, bytes) => admission,
            () = self.map_cache.until(|view| Self::is_outdated(view, state, chain.version)) => {
                return Outcome::Retry(head.server);
            }
        };
        if !self.is_current(state, chain) {
            return Outcome::Retry(head.server);
        }
        match mutation.data() {
            Some(Change::Write(write)) => {
                increment(&self.counters.writes, 1);
                increment(&self.counters.written_bytes, write.body.len() as u64);
            }
            Some(Change::Discard(_)) => increment(&self.counters.discards, 1),
            None => {}
        }
        let floor = state.tracker.lock().floor();
        let ticket = Ticket { writer: self.writer, sequence, floor };
        let request =
            Request::Mutate { group: state.group, chain: chain.version, ticket, mutation };
        let service = self.service(head.server, &head.address);
        let sent = self.world.clock.now();
        // An abandoned call must run to completion, because the server may be in this process.
        let call = DetachOnDrop::new(&self.world, async move {
            service.call(request, sent + WRITE_ATTEMPT_TIMEOUT).await
        });
        let reply = self.unless_outdated(state, chain.version, call).await;
        let outcome = self.classify_reply(head.server, reply);
        if matches!(outcome, Outcome::Done(_)) {
            self.note_transfer(state, (Direction::Write, bytes), admission, sent);
        }
        outcome
    }

    /// Awaits `call`, or returns `None` as soon as the view has a newer chain.
    pub(super) async fn unless_outdated(
        &self,
        state: &GroupState,
        version: ChainVersion,
        call: DetachOnDrop<Result<Reply, Unanswered>>,
    ) -> Option<Result<Reply, Unanswered>> {
        let changed = self.map_cache.until(|view| Self::is_outdated(view, state, version));
        futures_util::pin_mut!(changed);
        let Either::Left((reply, _)) = select(call, changed).await else { return None };
        if let Ok(Reply::Refused(Refusal::Stale(newer)) | Reply::Data { chain: newer, .. }) = &reply
        {
            self.note_chain_version(state, *newer);
        }
        Some(reply)
    }

    fn classify_reply(&self, head: ServerId, reply: Option<Result<Reply, Unanswered>>) -> Outcome {
        match reply {
            Some(Ok(Reply::Done { chain })) => Outcome::Done(chain),
            Some(Ok(Reply::Refused(refusal))) => match refusal {
                Refusal::Fenced(_) => {
                    self.fenced.store(true, Ordering::Relaxed);
                    Outcome::Failed(Error::Fenced(self.config.session.0))
                }
                Refusal::Changed(now) => Outcome::Failed(Error::Changed(now)),
                Refusal::NoSpace(_) => Outcome::Failed(Error::NoSpace),
                Refusal::Damaged { offset } => Outcome::Failed(Error::Damaged { offset }),
                Refusal::Invalid(reason) => Outcome::Failed(self.invalid_request(head, reason)),
                Refusal::Waiting(server) | Refusal::Stopped(server) => Outcome::Retry(server),
                other => {
                    tracing::debug!(server = %head, %other, "mutation deferred; retrying");
                    Outcome::Retry(head)
                }
            },
            Some(Ok(other)) => {
                tracing::error!(server = %head, ?other, "unexpected reply type; retrying the mutation");
                Outcome::Retry(head)
            }
            Some(Err(error)) => {
                tracing::debug!(server = %head, %error, "mutation got no reply; retrying");
                Outcome::Retry(head)
            }
            None => Outcome::Retry(head),
        }
    }

    /// Returns the group's chain after any necessary replay, or `None` if the group was split.
    /// Fails only if the client was dropped.
    pub(super) async fn ready(
        self: &Arc<Self>,
        state: &Arc<GroupState>,
    ) -> Result<Option<Chain>, Error> {
        let mut retries = 0;
        loop {
            if self.closed.load(Ordering::Relaxed) {
                return Err(Error::Unreachable);
            }
            let (retired, version) = {
                let tracker = state.tracker.lock();
                (tracker.retired, tracker.version)
            };
            if retired {
                return Ok(None);
            }
            match self.chain(state) {
                Some(chain) if version == chain.version => return Ok(Some(chain)),
                Some(_) => {
                    // The replay continues even if this request is cancelled.
                    let (core, state) = (Arc::clone(self), Arc::clone(state));
                    let replay = async move { core.replay(&state).await };
                    DetachOnDrop::new(&self.world, replay).await;
                }
                None => self.backoff(retries).await,
            }
            retries += 1;
        }
    }

    /// Replays the writes that a new chain version may have lost.
    async fn replay(&self, state: &GroupState) {
        let _exclusive = state.gate.write().await;
        while let Some(chain) = self.chain(state)
            && !self.closed.load(Ordering::Relaxed)
        {
            let lost = {
                let mut tracker = state.tracker.lock();
                if tracker.retired || tracker.version >= chain.version {
                    return;
                }
                let lost = tracker.lost(chain.intact);
                if lost.is_empty() {
                    let change = tracker.replayed(chain.intact, Vec::new());
                    tracker.version = chain.version;
                    drop(tracker);
                    return self.adjust_retained(change);
                }
                lost
            };
            let version = chain.intact;
            tracing::info!(
                group = state.group.0,
                version = version.0,
                pieces = lost.len(),
                "all members of a chain restarted; replaying unflushed writes"
            );
            let replays = lost.into_iter().map(|(id, part)| async move {
                let acked = self.replay_part(state, &part).await;
                acked.map(|acked| acked.map(|acked| (id, part, acked)))
            });
            let done: Vec<_> =
                stream::iter(replays).buffer_unordered(MAX_CONCURRENT_REPLAYS).collect().await;
            let (mut parts, mut failed) = (Vec::new(), None);
            for result in done {
                match result {
                    Some(Ok(part)) => parts.push(part),
                    Some(Err(error)) => failed = Some(error),
                    // The tracker is unchanged, so the next replay starts over.
                    None => return,
                }
            }
            let mut tracker = state.tracker.lock();
            // All current and future flushes report the error.
            tracker.failed = failed.or(tracker.failed.take());
            let change = tracker.replayed(version, parts);
            self.mark_unflushed(state);
            drop(tracker);
            self.adjust_retained(change);
        }
    }

    fn adjust_retained(&self, (before, after): (u64, u64)) {
        self.retained.fetch_add(after, Ordering::Relaxed);
        self.retained.fetch_sub(before, Ordering::Relaxed);
    }

    /// Replays one fragment until it is answered. Returns `None` if the group was split or the
    /// client dropped.
    async fn replay_part(
        &self,
        state: &GroupState,
        part: &Part,
    ) -> Option<Result<ChainVersion, Error>> {
        let sequence = state.tracker.lock().begin_request();
        let mutation = self.mutation(part, MutationOptions::default());
        let mut acked = None;
        let mut retries = 0;
        while let Some(chain) = self.chain(state)
            && !self.closed.load(Ordering::Relaxed)
        {
            match self.attempt(state, &chain, sequence, mutation.clone()).await {
                Outcome::Done(version) => {
                    acked = Some(Ok(version));
                    break;
                }
                Outcome::Failed(Error::NoSpace) => {}
                Outcome::Failed(error) => {
                    tracing::error!(%error, "cannot replay writes that a chain lost; flushes will fail");
                    acked = Some(Err(error));
                    break;
                }
                Outcome::Retry(server) => state.tracker.lock().blocked_by = Some(server),
            }
            self.backoff(retries).await;
            retries += 1;
        }
        state.tracker.lock().end_request(sequence);
        acked
    }
}

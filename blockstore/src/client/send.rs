//! Sends mutations. Each one is retried at the head of its chain, with the same sequence number,
//! until it is answered or the session ends. Before the client uses a new chain version, it replays
//! the writes that the chain may have lost.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{
    future::{BoxFuture, Either, join_all, select},
    stream::{self, StreamExt},
};

use super::{
    Inner, Terms, conditional, count,
    detach::Driven,
    group_state::{Content, Issue, Lane, Part},
};
use crate::{
    error::Error,
    ids::{ChainVersion, Sequence, ServerId},
    protocol::{
        link::Chain,
        message::{Change, Discard, Refusal, Reply, Request, Ticket, Unanswered, Write, page_sums},
    },
};

/// Timeout of one attempt.
const ATTEMPT: Duration = Duration::from_secs(10);
/// Limit on concurrent requests during the replay of one group.
const AT_ONCE: usize = 8;

/// The result of one attempt.
pub(super) enum Outcome {
    /// Acknowledged under this chain version.
    Done(ChainVersion),
    /// Failed or unknown; retry. The value is the server that blocked the attempt.
    Again(ServerId),
    /// Failed permanently.
    Never(Error),
}

/// A mutation in flight.
#[derive(Clone)]
struct Sending {
    part: Part,
    change: Change,
    terms: Terms,
    /// The chain version of the first attempt.
    first: Option<ChainVersion>,
    /// The mutation's entry in the group's tracker, which stays valid in the children after a
    /// split.
    issued: Option<(Issue, Sequence)>,
}

impl Inner {
    /// Sends a mutation until it is answered.
    pub(super) async fn send(
        self: Arc<Self>,
        lane: Arc<Lane>,
        part: Part,
        terms: Terms,
    ) -> Result<(), Error> {
        self.kept.fetch_add(part.weight(), Ordering::Relaxed);
        let change = self.change(&part, terms);
        let one = Sending { part, change, terms, first: None, issued: None };
        self.see_through(lane, one).await
    }

    async fn see_through(self: Arc<Self>, lane: Arc<Lane>, mut one: Sending) -> Result<(), Error> {
        match self.send_in(&lane, &mut one).await? {
            Some(()) => Ok(()),
            None => self.send_on(lane, one).await,
        }
    }

    /// Continues a mutation in the affected children of a group that was split.
    fn send_on(
        self: Arc<Self>,
        lane: Arc<Lane>,
        one: Sending,
    ) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let lanes = self.successors(&lane, &one.part).await?;
            let parts =
                lanes.into_iter().map(|lane| Arc::clone(&self).see_through(lane, one.clone()));
            join_all(parts).await.into_iter().collect()
        })
    }

    /// Retries a mutation within one group. Returns `None` if the group is split before the reply.
    async fn send_in(
        self: &Arc<Self>,
        lane: &Arc<Lane>,
        one: &mut Sending,
    ) -> Result<Option<()>, Error> {
        let (issue, sequence) = {
            let mut memory = lane.memory.lock();
            match one.issued {
                _ if memory.over => return Ok(None),
                Some(issued) => issued,
                None => *one.issued.insert(memory.issue(one.part.clone())),
            }
        };
        let (mut tries, mut first) = (0, None);
        loop {
            let done = {
                let Some(chain) = self.ready(lane).await? else { return Ok(None) };
                let _attempt = lane.gate.read().await;
                let acks = {
                    let memory = lane.memory.lock();
                    if memory.over || memory.version != chain.version {
                        continue;
                    }
                    // A retry is answered by the commit that the first attempt started, which omits
                    // later acknowledgements. A new chain version commits again.
                    match first {
                        Some((version, acks)) if version == chain.version => acks,
                        _ => memory.acks(),
                    }
                };
                first = Some((chain.version, acks));
                let began = *one.first.get_or_insert(chain.version);
                let outcome = match self.attempt(lane, &chain, sequence, one.change.clone()).await {
                    Outcome::Never(Error::Changed(now)) => {
                        Outcome::Never(conditional::refused(now, began, chain.intact))
                    }
                    other => other,
                };
                let covers = one.terms.durable.then_some((one.part.offset, acks, chain.version));
                self.judge(lane, issue, sequence, outcome, covers)
            };
            if let Some(result) = done {
                lane.answered.notify_waiters();
                return result.map(Some);
            }
            self.pause(tries).await;
            tries += 1;
        }
    }

    /// Records the result of an attempt. Returns `None` if the mutation must be retried.
    fn judge(
        &self,
        lane: &Lane,
        issue: Issue,
        sequence: Sequence,
        outcome: Outcome,
        covers: Option<(u64, u64, ChainVersion)>,
    ) -> Option<Result<(), Error>> {
        let mut memory = lane.memory.lock();
        let (result, forgotten) = match outcome {
            Outcome::Again(server) => {
                memory.trouble = Some(server);
                return None;
            }
            Outcome::Done(version) => {
                memory.trouble = None;
                let mut forgotten = memory.ack(issue, version);
                // A durable write also covers the mutations acknowledged before it was sent, unless
                // the chain changed meanwhile.
                if let Some((offset, acks, sent)) = covers
                    && sent == version
                {
                    forgotten += memory.covered(issue, offset, acks, version);
                }
                (Ok(()), forgotten)
            }
            Outcome::Never(error) => (Err(error), memory.refused(issue)),
        };
        memory.end(sequence);
        drop(memory);
        self.kept.fetch_sub(forgotten, Ordering::Relaxed);
        Some(result)
    }

    pub(super) fn change(&self, part: &Part, terms: Terms) -> Change {
        let volume = self.config.volume;
        match &part.content {
            Content::Bytes(bytes) => Change::Write(Write {
                volume,
                offset: part.offset,
                durable: terms.durable,
                condition: terms.seen,
                sums: page_sums(part.offset, bytes),
                body: bytes.clone(),
            }),
            Content::Nothing => {
                Change::Discard(Discard { volume, offset: part.offset, length: part.length })
            }
        }
    }

    /// Sends one attempt to the head of `chain`. A new chain version aborts the wait.
    pub(super) async fn attempt(
        &self,
        lane: &Lane,
        chain: &Chain,
        sequence: Sequence,
        change: Change,
    ) -> Outcome {
        let Some(head) = chain.members.first() else { return Outcome::Again(ServerId(0)) };
        match &change {
            Change::Write(write) => {
                count(&self.counts.writes, 1);
                count(&self.counts.written_bytes, write.body.len() as u64);
            }
            Change::Discard(_) => count(&self.counts.discards, 1),
        }
        let floor = lane.memory.lock().floor();
        let ticket = Ticket { writer: self.writer, sequence, floor };
        let request = Request::Mutate { group: lane.group, chain: chain.version, ticket, change };
        let service = self.service(head.server, &head.address);
        let deadline = self.world.clock.now() + ATTEMPT;
        // An abandoned call must run to completion, because the server may be in this process.
        let call = Driven::new(&self.world, async move { service.call(request, deadline).await });
        let reply = self.unless_moved(lane, chain.version, call).await;
        self.read_answer(head.server, reply)
    }

    /// Awaits `call`, or returns `None` as soon as the view has a newer chain.
    pub(super) async fn unless_moved(
        &self,
        lane: &Lane,
        version: ChainVersion,
        call: Driven<Result<Reply, Unanswered>>,
    ) -> Option<Result<Reply, Unanswered>> {
        let moved = self.charts.until(|chart| Self::has_moved(chart, lane, version));
        futures_util::pin_mut!(moved);
        let Either::Left((reply, _)) = select(call, moved).await else { return None };
        if let Ok(Reply::Refused(Refusal::Stale(newer)) | Reply::Data { chain: newer, .. }) = &reply
        {
            self.heard(lane, *newer);
        }
        Some(reply)
    }

    fn read_answer(&self, head: ServerId, reply: Option<Result<Reply, Unanswered>>) -> Outcome {
        match reply {
            Some(Ok(Reply::Done { chain })) => Outcome::Done(chain),
            Some(Ok(Reply::Refused(refusal))) => match refusal {
                Refusal::Fenced(_) => {
                    self.fenced.store(true, Ordering::Relaxed);
                    Outcome::Never(Error::Fenced(self.config.session.0))
                }
                Refusal::Changed(now) => Outcome::Never(Error::Changed(now)),
                Refusal::NoSpace(_) => Outcome::Never(Error::NoSpace),
                Refusal::Damaged { offset } => Outcome::Never(Error::Damaged { offset }),
                Refusal::Invalid(reason) => {
                    tracing::error!(server = %head, reason, "block server refused a mutation");
                    Outcome::Never(Error::Invalid("refused by the block server; see the log"))
                }
                Refusal::Waiting(server) | Refusal::Stopped(server) => Outcome::Again(server),
                other => {
                    tracing::debug!(server = %head, %other, "mutation deferred; retrying");
                    Outcome::Again(head)
                }
            },
            Some(Ok(other)) => {
                tracing::error!(server = %head, ?other, "unexpected reply type; retrying the mutation");
                Outcome::Again(head)
            }
            Some(Err(error)) => {
                tracing::debug!(server = %head, %error, "mutation got no reply; retrying");
                Outcome::Again(head)
            }
            None => Outcome::Again(head),
        }
    }

    /// Returns the group's chain after any necessary replay, or `None` if the group was split.
    /// Fails only if the client was dropped.
    pub(super) async fn ready(self: &Arc<Self>, lane: &Arc<Lane>) -> Result<Option<Chain>, Error> {
        let mut tries = 0;
        loop {
            if self.closed.load(Ordering::Relaxed) {
                return Err(Error::Unreachable);
            }
            let (over, version) = {
                let memory = lane.memory.lock();
                (memory.over, memory.version)
            };
            if over {
                return Ok(None);
            }
            match self.chain(lane) {
                Some(chain) if version == chain.version => return Ok(Some(chain)),
                Some(_) => {
                    // The replay continues even if this request is cancelled.
                    let (inner, lane) = (Arc::clone(self), Arc::clone(lane));
                    let settle = async move { inner.settle(&lane).await };
                    Driven::new(&self.world, settle).await;
                }
                None => self.pause(tries).await,
            }
            tries += 1;
        }
    }

    /// Replays the writes that a new chain version may have lost.
    async fn settle(&self, lane: &Lane) {
        let _alone = lane.gate.write().await;
        while let Some(chain) = self.chain(lane)
            && !self.closed.load(Ordering::Relaxed)
        {
            let lost = {
                let mut memory = lane.memory.lock();
                if memory.over || memory.version >= chain.version {
                    return;
                }
                let lost = memory.lost(chain.intact);
                if lost.is_empty() {
                    let change = memory.rewritten(chain.intact, Vec::new());
                    memory.version = chain.version;
                    drop(memory);
                    return self.weigh(change);
                }
                lost
            };
            let version = chain.intact;
            tracing::info!(
                group = lane.group.0,
                version = version.0,
                pieces = lost.len(),
                "all members of a chain restarted; replaying unflushed writes"
            );
            let again = lost.into_iter().map(|(issue, part)| async move {
                let acked = self.write_again(lane, &part).await;
                acked.map(|acked| acked.map(|acked| (issue, part, acked)))
            });
            let done: Vec<_> = stream::iter(again).buffer_unordered(AT_ONCE).collect().await;
            let (mut parts, mut failed) = (Vec::new(), None);
            for one in done {
                match one {
                    Some(Ok(part)) => parts.push(part),
                    Some(Err(error)) => failed = Some(error),
                    // The tracker is unchanged, so the next replay starts over.
                    None => return,
                }
            }
            let mut memory = lane.memory.lock();
            // All current and future flushes report the error.
            memory.failed = failed.or(memory.failed.take());
            let change = memory.rewritten(version, parts);
            drop(memory);
            self.weigh(change);
        }
    }

    fn weigh(&self, (before, after): (u64, u64)) {
        self.kept.fetch_add(after, Ordering::Relaxed);
        self.kept.fetch_sub(before, Ordering::Relaxed);
    }

    /// Replays one fragment until it is answered. Returns `None` if the group was split or the
    /// client dropped.
    async fn write_again(&self, lane: &Lane, part: &Part) -> Option<Result<ChainVersion, Error>> {
        let sequence = lane.memory.lock().begin();
        let change = self.change(part, Terms::default());
        let (mut acked, mut tries) = (None, 0);
        while let Some(chain) = self.chain(lane)
            && !self.closed.load(Ordering::Relaxed)
        {
            match self.attempt(lane, &chain, sequence, change.clone()).await {
                Outcome::Done(version) => {
                    acked = Some(Ok(version));
                    break;
                }
                Outcome::Never(Error::NoSpace) => {}
                Outcome::Never(error) => {
                    tracing::error!(%error, "cannot replay writes that a chain lost; flushes will fail");
                    acked = Some(Err(error));
                    break;
                }
                Outcome::Again(server) => lane.memory.lock().trouble = Some(server),
            }
            self.pause(tries).await;
            tries += 1;
        }
        lane.memory.lock().end(sequence);
        acked
    }
}

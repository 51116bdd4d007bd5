//! Reads. Any member of a chain can serve a read: the client spreads the load, prefers its own
//! host, and fails over if a member is slow, not ready or damaged.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use world::{Budget, Time};

use super::{
    ClientCore,
    detach::DetachOnDrop,
    group_state::GroupState,
    increment,
    read_queues::{Place, STRIPE},
};
use crate::{
    bug::Bug,
    disk::PAGE,
    error::Error,
    flow::Direction,
    ids::{ServerId, Volume},
    protocol::{
        link::{Chain, Member},
        message::{Freshness, Refusal, page_sums},
        request::{Read, Reply, Request},
    },
    timing::{MAX_DOUBLINGS, READ_ATTEMPT_TIMEOUT},
};

/// How long a server is tried last after it failed to answer or lost to a hedged read.
const SLOW_SERVER_PENALTY: Duration = Duration::from_secs(2);
/// A read of this size or more [waits for its turn](super::read_queues).
const LARGE_READ: u64 = 512 << 10;

/// What to read: the client's volume or one of its snapshots.
pub(super) type Source = (Volume, Freshness);

/// The result of reading from one member.
enum Outcome {
    /// The data; empty if all zeros.
    Bytes(Bytes),
    /// The cached chain version is out of date.
    Outdated,
    /// The data does not match its checksums.
    Mismatch,
    /// The member's copy is damaged at this offset.
    Damaged(u64),
    /// Try another member.
    TryAnother,
    /// No member can serve the request.
    Failed(Error),
}

/// Polls `requests`, and removes the first that completes. `FuturesUnordered` would wake the task
/// after each poll of a lone request, which costs a mount a thread switch for every read.
fn poll_first<F: Future + Unpin>(
    requests: &mut Vec<F>,
    context: &mut Context<'_>,
) -> Poll<F::Output> {
    for index in 0..requests.len() {
        if let Poll::Ready(output) = requests[index].poll_unpin(context) {
            drop(requests.remove(index));
            return Poll::Ready(output);
        }
    }
    Poll::Pending
}

impl ClientCore {
    /// Reads a range within one chunk. The result is empty if the range is all zeros.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        offset: u64,
        length: u64,
        source @ (volume, freshness): Source,
    ) -> Result<Bytes, Error> {
        let mut round = 0;
        loop {
            let state = self.group_at(offset);
            let Some(chain) = self.chain_to_read(&state, freshness).await? else {
                self.backoff(0).await;
                continue;
            };
            let mut damaged = Vec::new();
            let place = match length >= LARGE_READ {
                true => Box::pin(self.wait_for_turn(&chain, offset)).await,
                false => None,
            };
            let admission = self.window(Direction::Read).enter(state.group, length).await;
            if !self.is_current(&state, &chain) {
                drop((place, admission));
                self.backoff(0).await;
                continue;
            }
            let sent = self.world.clock.now();
            let members = self.read_order(&chain, offset, place.as_ref().map(|it| it.server));
            let mut next = members.iter().copied();
            let mut requests = Vec::new();
            let (mut slow, mut waiting_since) = (None, sent);
            let read = Read {
                group: state.group,
                chain: chain.version,
                volume,
                offset,
                length: length as u32,
                freshness,
            };
            let start_read =
                |member| Box::pin(self.read_tagged(&state, &chain, member, read, round));
            loop {
                if requests.is_empty() {
                    waiting_since = self.world.clock.now();
                    match next.next() {
                        Some(member) => requests.push(start_read(member)),
                        None => break,
                    }
                }
                // Hedge if another member is available.
                let hedge = match next.len() {
                    0 => Time::NEVER,
                    _ => waiting_since + self.hedge_delay(length),
                };
                let answer = poll_fn(|context| poll_first(&mut requests, context));
                let Ok((server, outcome)) = self.world.until(hedge, answer).await else {
                    // Other reads may have shown meanwhile that this one is not late.
                    if waiting_since + self.hedge_delay(length) > hedge {
                        continue;
                    }
                    waiting_since = self.world.clock.now();
                    let tried = members.len() - next.len();
                    if self.may_hedge(members[tried - 1].server, members[tried].server, length) {
                        slow = members.get(tried - 1);
                        requests.extend(next.next().map(start_read));
                    }
                    continue;
                };
                match outcome {
                    Outcome::Bytes(bytes) => {
                        state.tracker.lock().blocked_by = None;
                        if let Some(slow) = slow.filter(|slow| slow.server != server) {
                            self.mark_slow(slow.server);
                        }
                        // A range of zeros has moved no bytes.
                        let admission = admission.filter(|_| !bytes.is_empty());
                        self.note_transfer(&state, (Direction::Read, length), admission, sent);
                        return Ok(bytes);
                    }
                    Outcome::Failed(error) => return Err(error),
                    Outcome::Outdated => break,
                    Outcome::Damaged(at) => damaged.push(at),
                    Outcome::TryAnother | Outcome::Mismatch => {
                        state.tracker.lock().blocked_by = Some(server);
                    }
                }
            }
            drop((requests, place, admission));
            if damaged.len() == members.len() && !damaged.is_empty() {
                return self.read_halves(offset, length, &damaged, source).await;
            }
            self.backoff(round).await;
            round += 1;
        }
    }

    /// The chain that serves a read; `None` if the group was split.
    async fn chain_to_read(
        self: &Arc<Self>,
        state: &Arc<GroupState>,
        freshness: Freshness,
    ) -> Result<Option<Chain>, Error> {
        match (freshness != Freshness::Strong).then(|| self.chain(state)).flatten() {
            Some(chain) => Ok(Some(chain)),
            // Replay lost writes first, so that the client reads its own writes.
            None => self.ready(state).await,
        }
    }

    /// Handles a range that every member reported as damaged, at the offsets in `damaged`. If the
    /// pages differ, each page may still have a good copy, so the two halves are read separately.
    fn read_halves<'a>(
        self: &'a Arc<Self>,
        offset: u64,
        length: u64,
        damaged: &[u64],
        source: Source,
    ) -> BoxFuture<'a, Result<Bytes, Error>> {
        let (first, end) = (damaged.first().copied().unwrap_or(offset), offset + length);
        let middle = (offset + length / 2).max(offset + PAGE) / PAGE * PAGE;
        if middle >= end || damaged.iter().all(|at| at / PAGE == first / PAGE) {
            return Box::pin(ready(Err(Error::Damaged { offset: first })));
        }
        Box::pin(async move {
            let mut bytes = BytesMut::zeroed(length as usize);
            for (from, to) in [(offset, middle), (middle, end)] {
                let part = self.fetch(from, to - from, source).await?;
                let at = (from - offset) as usize;
                // An empty result means zeros.
                bytes[at..at + part.len()].copy_from_slice(&part);
            }
            Ok(bytes.freeze())
        })
    }

    async fn wait_for_turn(&self, chain: &Chain, offset: u64) -> Option<Place<'_>> {
        let mut members = self.read_order(chain, offset, None);
        let responsive = members.iter().take_while(|it| !self.is_slow(it.server)).count();
        members.truncate(responsive.max(1));
        let members: Vec<_> = members.iter().map(|it| (it.server, self.is_remote(it))).collect();
        self.read_queues.enter(offset, &members).await
    }

    /// The members of a chain in the order in which a read tries them.
    fn read_order<'a>(
        &self,
        chain: &'a Chain,
        offset: u64,
        assigned: Option<ServerId>,
    ) -> Vec<&'a Member> {
        let mut members: Vec<&Member> = chain.serving().collect();
        let spread = (offset / STRIPE).wrapping_add(self.writer.client) as usize;
        let count = members.len().max(1);
        members.rotate_left(spread % count);
        members.sort_by_cached_key(|it| {
            (self.is_slow(it.server), Some(it.server) != assigned, self.is_remote(it))
        });
        members
    }

    fn is_remote(&self, member: &Member) -> bool {
        self.config.near.as_ref().is_some_and(|near| member.address.host() != *near)
    }

    fn is_slow(&self, server: ServerId) -> bool {
        self.slow_servers.lock().get(&server).is_some_and(|until| *until > self.world.clock.now())
    }

    async fn read_tagged(
        &self,
        state: &GroupState,
        chain: &Chain,
        member: &Member,
        read: Read,
        round: u32,
    ) -> (ServerId, Outcome) {
        let unverified = self.read_member(state, chain, member, read, false, round).await;
        let Outcome::Mismatch = unverified else { return (member.server, unverified) };
        // If the member's copy is damaged, a verified read makes the member repair it.
        let verified = self.read_member(state, chain, member, read, true, round).await;
        if matches!(verified, Outcome::Bytes(_) | Outcome::Mismatch) {
            tracing::warn!(server = %member.server, "a read failed its checksums in transit");
        }
        (member.server, verified)
    }

    async fn read_member(
        &self,
        state: &GroupState,
        chain: &Chain,
        member: &Member,
        read: Read,
        server_verifies: bool,
        round: u32,
    ) -> Outcome {
        let length = u64::from(read.length);
        increment(&self.counters.reads, 1);
        let service = self.service(member.server, &member.address);
        let now = self.world.clock.now();
        let timeout = READ_ATTEMPT_TIMEOUT.max(self.hedging.lock().delay(length));
        let deadline = now + timeout * (1 << round.min(MAX_DOUBLINGS));
        let call = DetachOnDrop::new(&self.world, async move {
            if server_verifies {
                service.call(Request::Read(read), deadline).await
            } else {
                service.read_unverified(read, deadline).await
            }
        });
        match self.unless_outdated(state, chain.version, call).await {
            None => Outcome::Outdated,
            Some(Ok(Reply::Data { chain: version, .. })) if version > chain.version => {
                Outcome::Outdated
            }
            Some(Ok(Reply::Data { sums, body, .. })) => {
                self.hedging.lock().record(length, self.world.clock.now().since(now));
                if body.is_empty() {
                    increment(&self.counters.read_bytes, length);
                    return Outcome::Bytes(body);
                }
                if body.len() as u64 != length || page_sums(read.offset, &body) != sums {
                    return Outcome::Mismatch;
                }
                increment(&self.counters.read_bytes, length);
                Outcome::Bytes(body)
            }
            Some(Ok(Reply::Refused(Refusal::Damaged { offset }))) => {
                tracing::warn!(server = %member.server, offset, "replica is damaged; trying another one");
                Outcome::Damaged(offset)
            }
            Some(Ok(Reply::Refused(Refusal::Invalid(reason)))) => {
                Outcome::Failed(self.invalid_request(member.server, reason))
            }
            Some(Ok(Reply::Refused(Refusal::Stale(version)))) if version > chain.version => {
                Outcome::Outdated
            }
            Some(Ok(_)) => Outcome::TryAnother,
            Some(Err(error)) => {
                tracing::debug!(server = %member.server, %error, "read got no reply");
                self.mark_slow(member.server);
                Outcome::TryAnother
            }
        }
    }

    /// Whether a read that waits for `current` may also be sent to `next`. Leaving a server that is
    /// known to be slow is free, so that all reads in flight to a frozen server move on.
    fn may_hedge(&self, current: ServerId, next: ServerId, length: u64) -> bool {
        // The trickle alone must be able to pay for any read.
        let (now, price) = (self.world.clock.now(), length.min(Budget::RESERVE));
        self.is_slow(current) && !self.is_slow(next)
            || Budget::of(&self.world).try_spend(now, price)
            || Bug::FreeHedges.is_enabled()
    }

    fn hedge_delay(&self, length: u64) -> Duration {
        if Bug::FreeHedges.is_enabled() {
            return Duration::from_millis(10);
        }
        self.hedging.lock().delay(length)
    }

    /// Makes reads try `server` last for a while.
    fn mark_slow(&self, server: ServerId) {
        let until = self.world.clock.now() + SLOW_SERVER_PENALTY;
        self.slow_servers.lock().insert(server, until);
    }
}

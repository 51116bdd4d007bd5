//! Passes the messages in the history on, normally once for the whole cluster.
//!
//! A sender claims the unsent events in the registry, delivers them, and records that. The others take
//! over after a failure, or if a claim stays for too long. So a message may be repeated, but not lost.

use std::time::Duration;

use monitor::Event;
use nodes::{Error, EventRecord, EventRing};
use world::{Time, World};

use super::{hook, read_events};
use crate::admin::notified::Notified;

/// A claim that has not changed for this long is that of a dead sender.
const CLAIM_TIMEOUT: Duration = hook::TIMEOUT.saturating_add(Duration::from_secs(15));

/// What one sender knows.
pub(super) struct Relay {
    world: World,
    ring: EventRing,
    /// No event up to this number needs a message any more.
    done: u64,
    /// Nor is there one among the further events up to this number. Those go with the next message.
    checked: u64,
    /// The claim under which this sender has delivered those, until it has recorded that.
    own_claim: Option<u64>,
    /// The last claim of another sender, and when it was first seen.
    other_claim: Option<(u64, Time)>,
}

impl Relay {
    pub(super) fn new(world: &World, ring: EventRing) -> Self {
        Self { world: world.clone(), ring, done: 0, checked: 0, own_claim: None, other_claim: None }
    }

    /// Calls `deliver` if it is this sender's turn. The inner error is that of the delivery.
    pub(super) async fn step<F: Future<Output = Result<(), String>>>(
        &mut self,
        deliver: impl FnOnce(Vec<(Option<u64>, Event)>) -> F,
    ) -> Result<Result<(), String>, Error> {
        let Some(seen) = self.ring.record::<Notified>(EventRecord::Notified).await? else {
            return self.begin_at_end().await.map(Ok);
        };
        if seen.claim.is_some() && seen.claim == self.own_claim {
            return self.record_outcome(&Ok(())).await.map(Ok);
        }
        let from = seen.sent.max(self.done);
        let (last, events) = read_events(&self.ring, from.max(self.checked), usize::MAX).await?;
        if last < seen.sent {
            return self.begin_at_end().await.map(Ok);
        } else if last < from.max(self.checked) {
            (self.done, self.checked) = (0, 0);
            return Ok(Ok(()));
        } else if !events.iter().any(|(_, event)| event.is_news()) {
            self.checked = last;
            return Ok(Ok(()));
        }
        let (last, mut events) = read_events(&self.ring, from, usize::MAX).await?;
        events.retain(|(_, event)| event.is_news() || event.is_for_notification());
        let claim = self.world.rng().next_u64();
        let take =
            |now: Notified| if now == seen { Notified { claim: Some(claim), ..now } } else { now };
        if self.is_taken(seen.claim) || self.update(take).await?.claim != Some(claim) {
            return Ok(Ok(()));
        }
        let outcome =
            deliver(events.into_iter().map(|(number, it)| (Some(number), it)).collect()).await;
        if outcome.is_ok() {
            self.done = last;
        }
        self.own_claim = Some(claim);
        let recorded = self.record_outcome(&outcome).await;
        if outcome.is_err() {
            self.own_claim = None;
        }
        recorded.map(|()| outcome)
    }

    /// Records that this sender cannot deliver, as a failed delivery does.
    pub(super) async fn report_failure(&mut self, problem: String) -> Result<(), Error> {
        self.begin_at_end().await?;
        self.record_outcome(&Err(problem)).await
    }

    fn is_taken(&mut self, claim: Option<u64>) -> bool {
        let (now, before) = (self.world.clock.now(), self.other_claim);
        let since = |claim| before.filter(|(old, _)| *old == claim).unwrap_or((claim, now));
        self.other_claim = claim.map(since);
        self.other_claim.is_some_and(|(_, since)| now.since(since) < CLAIM_TIMEOUT)
    }

    /// A first sender does not tell what has happened before it.
    async fn begin_at_end(&mut self) -> Result<(), Error> {
        let last = self.ring.after(0, 0).await?.last;
        (self.done, self.checked) = (0, 0);
        let writer = self.ring.writer().await?;
        let begin = |old: Option<Notified>| {
            old.filter(|it| it.sent <= last)
                .unwrap_or(Notified { sent: last, ..Notified::default() })
        };
        let written = writer.update(EventRecord::Notified, begin).await;
        writer.close().await;
        written.map(drop)
    }

    async fn record_outcome(&self, outcome: &Result<(), String>) -> Result<(), Error> {
        let time = self.world.clock.wall().seconds;
        let finish = |now: Notified| Notified {
            sent: now.sent.max(self.done),
            claim: now.claim.filter(|it| Some(*it) != self.own_claim),
            failure: outcome.clone().err(),
            failing_since: now.failing_since.or(Some(time)).filter(|_| outcome.is_err()),
        };
        self.update(finish).await.map(drop)
    }

    async fn update(
        &self,
        change: impl Fn(Notified) -> Notified + Send + Sync,
    ) -> Result<Notified, Error> {
        let writer = self.ring.writer().await?;
        let change = |old: Option<Notified>| change(old.unwrap_or_default());
        let written = writer.update(EventRecord::Notified, change).await;
        writer.close().await;
        written
    }
}

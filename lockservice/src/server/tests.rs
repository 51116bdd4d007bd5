//! How a leader treats unresponsive holders, tested with a manual clock.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use world::{Clock, Time, World, testing::FakeClock};

use super::{Config, Server};
use crate::{
    Error, Mode, Name, Service, SessionId, Span,
    protocol::{
        message::{Acquire, Client, Event, Kind, LockOp, Renewal, Seq, Ticket},
        service::Events,
    },
    server::engine::InMemory,
};

mod announce;
mod expiry;
mod owners;
mod relay;

const LEASE: Duration = Duration::from_secs(30);

struct Fixture {
    clock: Arc<FakeClock>,
    server: Arc<Server>,
    holder: SessionId,
    waiter: SessionId,
    events: Events,
}

fn later(clock: &FakeClock) -> Time {
    clock.now() + Duration::from_secs(3600)
}

/// Sets up one session that holds a lock and another that waits for it.
async fn fixture() -> Fixture {
    let clock = FakeClock::manual(Time(1_000_000_000_000));
    let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
    let engine = Arc::new(InMemory::default());
    let server = Server::start(world, engine, Config { lease: LEASE });
    let open = async |owner: &str| {
        let (owner, host) = (owner.to_owned(), "h".to_owned());
        let nonce = owner.len() as u64;
        let client = Client { owner, host, kind: Kind::Mount, able: true, nonce };
        server.open(client, false, later(&clock)).await.unwrap().session
    };
    let (holder, waiter) = (open("holder").await, open("a waiter").await);
    let events = loop {
        // Retry until the server notices that it is the leader.
        match server.listen(holder, later(&clock)).await {
            Err(Error::NotLeader { .. }) => tokio::task::yield_now().await,
            listening => break listening.unwrap(),
        }
    };
    for (session, seq) in [(holder, 1), (waiter, 1)] {
        let need = Span::one(Name(7));
        let ticket = Ticket(1);
        let acquire = LockOp::Acquire(Acquire {
            ticket,
            need,
            wish: need,
            mode: Mode::Exclusive,
            wait: true,
        });
        server.request(session, Seq(seq), &[acquire], later(&clock)).await.unwrap();
    }
    let mut fixture = Fixture { clock, server, holder, waiter, events };
    let received = fixture.take_events().await;
    assert!(received.iter().any(|event| matches!(event, Event::Revoke { .. })), "{received:?}");
    fixture
}

impl Fixture {
    /// Takes the events sent to the holder so far.
    async fn take_events(&mut self) -> Vec<Event> {
        let mut received = Vec::new();
        for _ in 0..50 {
            tokio::task::yield_now().await;
            if let Some(Some(group)) = futures_util::FutureExt::now_or_never(self.events.next()) {
                received.extend(group);
            }
        }
        received
    }

    /// Advances the clock. Both sessions renew every second.
    async fn advance(&mut self, time: Duration, flushing: u32) -> Result<(), Error> {
        let mut result = Ok(());
        for _ in 0..time.as_secs() {
            self.clock.advance(Duration::from_secs(1));
            for (session, flushing) in [(self.holder, flushing), (self.waiter, 0)] {
                let renewal = Renewal { report: String::new(), flushing };
                let renewed = self.server.renew(session, renewal, later(&self.clock)).await;
                if session == self.holder && result.is_ok() {
                    result = renewed;
                }
            }
            for _ in 0..5 {
                tokio::task::yield_now().await;
            }
        }
        result
    }
}

#[tokio::test]
async fn flushing_holder_is_fenced_after_timeout() {
    let mut fixture = fixture().await;
    let timeout = Config { lease: LEASE }.revocation_timeout();
    fixture.advance(timeout - Duration::from_secs(5), 1).await.unwrap();
    assert_eq!(fixture.take_events().await, [], "the revocation is not resent");
    // Renewals are now refused, but the current lease stays valid.
    assert_eq!(fixture.advance(Duration::from_secs(12), 1).await, Err(Error::Expired));
    assert_eq!(fixture.take_events().await, [], "the lease is still valid");
    let _ = fixture.advance(LEASE + Duration::from_secs(2), 1).await;
    assert!(fixture.take_events().await.contains(&Event::Ended), "the holder is notified");
    let rows =
        fixture.server.list_sessions(crate::Reports::Fresh, later(&fixture.clock)).await.unwrap();
    assert!(!rows.iter().any(|row| row.session == fixture.holder && row.live));
    assert!(rows.iter().any(|row| row.session == fixture.waiter && row.live));
}

#[tokio::test]
async fn storage_outage_restarts_the_revocation_timeout() {
    let mut fixture = fixture().await;
    let timeout = Config { lease: LEASE }.revocation_timeout();
    for _ in 0..3 {
        fixture.server.report_storage_outage();
        fixture.advance(timeout - Duration::from_secs(5), 1).await.unwrap();
    }
    assert_eq!(fixture.advance(Duration::from_secs(12), 1).await, Err(Error::Expired));
}

#[tokio::test]
async fn missed_revocation_is_resent() {
    let mut fixture = fixture().await;
    fixture.advance(LEASE + LEASE / 2, 0).await.unwrap();
    fixture.take_events().await;
    assert!(fixture.events.next().await.is_none(), "the stream ends to force a new snapshot");
    fixture.events = fixture.server.listen(fixture.holder, later(&fixture.clock)).await.unwrap();
    let received = fixture.take_events().await;
    assert!(received.iter().any(|event| matches!(event, Event::Revoke { .. })), "{received:?}");
    fixture.advance(LEASE * 2, 1).await.unwrap();
}

#[tokio::test]
async fn holder_ignoring_revocations_is_fenced() {
    let mut fixture = fixture().await;
    assert_eq!(fixture.advance(LEASE * 3, 0).await, Err(Error::Expired));
}

#[tokio::test]
async fn uncontended_holder_is_not_fenced() {
    let mut fixture = fixture().await;
    let cancel = [LockOp::Cancel(Ticket(1))];
    fixture.server.request(fixture.waiter, Seq(2), &cancel, later(&fixture.clock)).await.unwrap();
    fixture.advance(Config { lease: LEASE }.revocation_timeout() * 2, 0).await.unwrap();
}

#[tokio::test]
async fn lock_listing_reports_ages() {
    let mut fixture = fixture().await;
    fixture.advance(Duration::from_secs(20), 1).await.unwrap();
    let rows = fixture.server.locks(later(&fixture.clock)).await.unwrap();
    let near = |age: Duration| (18..=20).contains(&age.as_secs());
    assert!(near(rows.waiters[0].waited), "{:?}", rows.waiters[0].waited);
    assert!(rows.locks[0].held.is_some_and(near), "{:?}", rows.locks[0].held);
    assert_eq!(rows.waiters[0].on, [fixture.holder]);
}

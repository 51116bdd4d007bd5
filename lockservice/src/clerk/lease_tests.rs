//! Lease timing, tested with a manual clock.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use world::{Time, World};

use super::{Clerk, Config, NoopHolder, usable_lease};
use crate::{
    Error, Grant, Locks, Mode, Name, Server, Service, SessionId, Span,
    protocol::{
        message::{Client, Kind, LockOp, LockRows, Opened, Renewal, Seq, SessionRow},
        service::Events,
    },
    registry::{Op, OpResults, Query, QueryResults, Revision, Store, WatchBatches, WatchSpec},
    server::{self, engine::InMemory},
    testing::clock::ManualClock,
};

const LEASE: Duration = Duration::from_secs(30);

/// A service whose renewals take two seconds each way.
struct SlowService {
    clock: Arc<ManualClock>,
    inner: Arc<Server>,
}

const ONE_WAY_DELAY: Duration = Duration::from_secs(2);

#[async_trait]
impl Service for SlowService {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        self.inner.open(client, replace, deadline).await
    }
    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        asks: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        self.inner.request(session, seq, asks, deadline).await
    }
    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        self.inner.listen(session, deadline).await
    }
    async fn renew(&self, session: SessionId, renewal: Renewal, at: Time) -> Result<(), Error> {
        self.clock.advance(ONE_WAY_DELAY);
        self.inner.renew(session, renewal, at).await?;
        self.clock.advance(ONE_WAY_DELAY);
        Ok(())
    }
    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        self.inner.close(session, deadline).await
    }
    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        at: Time,
    ) -> Result<(), Error> {
        self.inner.recovered(dead, by, seen, at).await
    }
    async fn sessions(&self, deadline: Time) -> Result<Vec<SessionRow>, Error> {
        self.inner.sessions(deadline).await
    }
    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.inner.locks(deadline).await
    }
}

#[async_trait]
impl Store for SlowService {
    async fn change(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[Op],
        at: Time,
    ) -> Result<OpResults, Error> {
        self.inner.change(session, seq, ops, at).await
    }
    async fn read(
        &self,
        queries: &[Query],
        seen: Revision,
        at: Time,
    ) -> Result<QueryResults, Error> {
        self.inner.read(queries, seen, at).await
    }
    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        self.inner.sync(deadline).await
    }
    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        at: Time,
    ) -> Result<WatchBatches, Error> {
        self.inner.watch(watching, seen, at).await
    }
}

struct Fixture {
    clock: Arc<ManualClock>,
    clerk: Arc<Clerk>,
    opened: Time,
}

async fn fixture() -> Fixture {
    let opened = Time(1_000_000_000_000);
    let clock = ManualClock::new(opened);
    let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
    let engine = Arc::new(InMemory::default());
    let inner = Server::start(world.clone(), engine, server::Config { lease: LEASE });
    let slow = Arc::new(SlowService { clock: Arc::clone(&clock), inner });
    let config = Config {
        owner: "a".to_owned(),
        host: "h".to_owned(),
        kind: Kind::Mount,
        replace: false,
        patience: None,
    };
    let clerk = Clerk::open(world, slow, config).await.unwrap();
    clerk.attach(Arc::new(NoopHolder), None);
    let name = Span::one(Name(1));
    drop(clerk.acquire(name, name, Mode::Exclusive).await.unwrap());
    Fixture { clock, clerk, opened }
}

#[tokio::test]
async fn paused_clerk_notices_lease_expiry() {
    let fixture = fixture().await;
    assert!(fixture.clerk.held(Name(1), Mode::Exclusive).is_some());
    fixture.clock.advance(LEASE);
    assert!(fixture.clerk.held(Name(1), Mode::Exclusive).is_none());
    let name = Span::one(Name(1));
    let error = fixture.clerk.acquire(name, name, Mode::Exclusive).await.err();
    assert_eq!(error, Some(Error::Expired));
}

#[tokio::test]
async fn lease_counts_from_renewal_send_time() {
    let fixture = fixture().await;
    assert_eq!(fixture.clerk.valid_until(), fixture.opened + usable_lease(LEASE));
    let third = LEASE / 3;
    fixture.clock.advance(third);
    let sent = fixture.opened + third;
    while fixture.clerk.valid_until() == fixture.opened + usable_lease(LEASE) {
        tokio::task::yield_now().await;
    }
    assert_eq!(
        fixture.clerk.valid_until(),
        sent + usable_lease(LEASE),
        "must not count from the reply"
    );
}

#[test]
fn usable_lease_excludes_drift_and_margin() {
    assert_eq!(usable_lease(Duration::from_secs(50)), Duration::from_secs(44));
}

//! Lease timing, tested with a manual clock and in virtual time.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use tokio::sync::Notify;
use world::{
    Time, World,
    testing::DEADLINE,
    testing::{FakeClock, simulate_from},
};

use super::{Clerk, Config, NoopHolder, usable_lease};
use crate::protocol::{
    forfeiture::{Forfeited, Resume},
    group::{LockGroup, MoveId, Shard},
    message::{Assignment, GroupCommand, GroupPart, GroupReply, LoadRow, LocksToRecover},
    namespace::Namespace,
    relay::Relay,
    service::Reports,
    transfer::{Transfer, Transferred},
};
use crate::{
    Error, Grant, Held, Holder, Locks, Mode, Name, RecoverError, Recoverer, Server, Service,
    SessionId, Span,
    protocol::{
        message::{Client, Kind, LockOp, LockRows, Opened, Renewal, Seq, SessionRow},
        service::Events,
    },
    registry::{Op, OpResults, Query, QueryResults, Revision, Store, WatchBatches, WatchSpec},
    server::{self, engine::InMemory},
};
use wire::rights::SessionOwner;

const LEASE: Duration = Duration::from_secs(30);

/// A service whose renewals take two seconds each way.
struct SlowService {
    clock: Arc<FakeClock>,
    inner: Arc<Server>,
    fault: Option<Fault>,
}

enum Fault {
    /// Renewals never arrive, and each is reported here.
    LosesRenewals(Arc<Notify>),
    /// The session has expired, and only a renewal says so.
    ExpiredWithoutEvent,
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
        if matches!(self.fault, Some(Fault::ExpiredWithoutEvent)) {
            return Ok(Box::pin(futures_util::stream::pending()));
        }
        self.inner.listen(session, deadline).await
    }
    async fn renew(&self, session: SessionId, renewal: Renewal, at: Time) -> Result<(), Error> {
        match &self.fault {
            Some(Fault::LosesRenewals(lost)) => {
                lost.notify_one();
                return std::future::pending().await;
            }
            Some(Fault::ExpiredWithoutEvent) => return Err(Error::Expired),
            None => {}
        }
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
    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.inner.locks(deadline).await
    }
    async fn open_owned(
        &self,
        _: Client,
        _: bool,
        _: SessionOwner,
        _: Time,
    ) -> Result<Opened, Error> {
        unreachable!()
    }
    async fn list_sessions(&self, _: Reports, _: Time) -> Result<Vec<SessionRow>, Error> {
        unreachable!()
    }
    async fn relay(&self, _: SessionId, _: Namespace, _: Time) -> Result<Relay, Error> {
        unreachable!()
    }
    async fn retain(&self, _: SessionId, _: Duration, _: Time) -> Result<(), Error> {
        unreachable!()
    }
    async fn resume(&self, _: Resume, _: Time) -> Result<Forfeited, Error> {
        unreachable!()
    }
    async fn expire_silent(
        &self,
        _: Namespace,
        _: Option<SessionId>,
        _: Time,
    ) -> Result<(), Error> {
        unreachable!()
    }
    async fn find_silent_blockers(
        &self,
        _: SessionId,
        _: &[Span],
        _: Mode,
        _: Time,
    ) -> Result<Vec<bool>, Error> {
        unreachable!()
    }
    async fn report_crash(&self, _: SessionId, _: u64, _: bool, _: Time) -> Result<(), Error> {
        unreachable!()
    }
    async fn transfer(&self, _: Transfer, _: Time) -> Result<Transferred, Error> {
        unreachable!()
    }
    fn shard(&self, _: Shard) -> Option<Arc<dyn Service>> {
        None
    }
    async fn groups(&self, _: Time) -> Result<Assignment, Error> {
        unreachable!()
    }
    async fn load(&self, _: Time) -> Result<Vec<LoadRow>, Error> {
        unreachable!()
    }
    async fn estate(&self, _: SessionId, _: Time) -> Result<LocksToRecover, Error> {
        unreachable!()
    }
    async fn direct(&self, _: GroupCommand, _: Time) -> Result<GroupReply, Error> {
        unreachable!()
    }
    async fn export(&self, _: LockGroup, _: MoveId, _: Name, _: Time) -> Result<GroupPart, Error> {
        unreachable!()
    }
    async fn accuse(&self, _: SessionId, _: bool, _: Time) -> Result<(), Error> {
        unreachable!()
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
    clock: Arc<FakeClock>,
    clerk: Arc<Clerk>,
    opened: Time,
}

pub(crate) fn config(owner: &str) -> Config {
    Config {
        owner: owner.to_owned(),
        host: "h".to_owned(),
        kind: Kind::Mount,
        replace: false,
        patience: None,
    }
}

async fn fixture() -> Fixture {
    fixture_with(Arc::new(NoopHolder), None).await
}

async fn fixture_with(holder: Arc<dyn Holder>, fault: Option<Fault>) -> Fixture {
    let fixture = fixture_without_locks(holder, fault).await;
    let name = Span::one(Name(1));
    drop(fixture.clerk.acquire(name, name, Mode::Exclusive).await.unwrap());
    fixture
}

async fn fixture_without_locks(holder: Arc<dyn Holder>, fault: Option<Fault>) -> Fixture {
    let opened = Time(1_000_000_000_000);
    let clock = FakeClock::manual(opened);
    let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
    let engine = Arc::new(InMemory::default());
    let inner = Server::start(world.clone(), engine, server::Config { lease: LEASE });
    let slow = Arc::new(SlowService { clock: Arc::clone(&clock), inner, fault });
    let clerk = Clerk::open(world, slow, config("a")).await.unwrap();
    clerk.attach(holder, None);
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
async fn expired_session_does_not_resume() {
    let fault = Some(Fault::ExpiredWithoutEvent);
    let fixture = fixture_without_locks(Arc::new(NoopHolder), fault).await;
    fixture.clerk.outlast_outages(Duration::ZERO);
    fixture.clock.advance(LEASE);
    assert_eq!(fixture.clerk.wait_for_lease().await, Err(Error::Expired));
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

/// Reports the expiry of its session.
#[derive(Default)]
struct ExpiryWatcher(Notify);

#[async_trait]
impl Holder for ExpiryWatcher {
    async fn revoke(&self, _: Span, _: Option<Mode>) {}

    fn expired(&self) {
        self.0.notify_one();
    }
}

#[tokio::test]
async fn isolated_clerk_expires_before_its_lease() {
    let watcher = Arc::new(ExpiryWatcher::default());
    let lost_renewals = Arc::new(Notify::new());
    let fault = Fault::LosesRenewals(Arc::clone(&lost_renewals));
    let fixture = fixture_with(Arc::clone(&watcher) as _, Some(fault)).await;
    let real = World::real();
    let deadline = real.clock.now() + DEADLINE;
    fixture.clock.advance(LEASE / 2);
    real.until(deadline, lost_renewals.notified()).await.expect("a renewal is sent");
    // The clock stops just before the end of the lease.
    fixture.clock.advance(LEASE / 2 - Duration::from_millis(1));
    real.until(deadline, watcher.0.notified()).await.expect("the holder is notified");
    assert!(fixture.clerk.held(Name(1), Mode::Shared).is_none());
}

struct NoopRecoverer;

#[async_trait]
impl Recoverer for NoopRecoverer {
    async fn recover(&self, _: SessionId, _: Vec<Held>) -> Result<(), RecoverError> {
        Ok(())
    }
}

/// One clerk dies with a lock, and the other one renews its lease while it waits for that lock.
async fn regrant_the_lock_of_a_dead_clerk(world: World) {
    let engine = Arc::new(InMemory::default());
    let server = Server::start(world.clone(), engine, server::Config { lease: LEASE });
    let join = async |owner: &str| {
        let config = Config { patience: Some(2 * LEASE), ..config(owner) };
        let clerk = Clerk::open(world.clone(), Arc::clone(&server) as _, config).await.unwrap();
        clerk.attach(Arc::new(NoopHolder), Some(Arc::new(NoopRecoverer)));
        clerk
    };
    let dead = join("dead").await;
    let survivor = join("survivor").await;
    let name = Span::one(Name(1));
    drop(dead.acquire(name, name, Mode::Exclusive).await.unwrap());
    let died = world.clock.now();
    dead.abandon();
    drop(survivor.acquire(name, name, Mode::Exclusive).await.unwrap());
    let took = world.clock.now().since(died);
    assert!(took > usable_lease(LEASE), "the lock was granted before the lease expired: {took:?}");
    assert!(took < LEASE + Duration::from_secs(1), "{took:?}");
}

#[test]
fn lock_of_a_dead_clerk_is_granted_when_its_lease_ends() {
    simulate_from(Time(1_000_000_000_000), regrant_the_lock_of_a_dead_clerk);
}

#[test]
fn leases_work_after_ten_years_of_uptime() {
    let ten_years = Time::ZERO + Duration::from_secs(3653 * 24 * 3600);
    // The leases span 2^32 nanoseconds, ten years, and 2^63 nanoseconds.
    for start in [Time(1 << 31), ten_years - LEASE / 2, Time(1 << 63) - LEASE / 2] {
        simulate_from(start, regrant_the_lock_of_a_dead_clerk);
    }
}

#[test]
fn usable_lease_excludes_drift_and_margin() {
    assert_eq!(usable_lease(Duration::from_secs(50)), Duration::from_secs(44));
}

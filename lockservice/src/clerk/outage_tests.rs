//! Jeopardy, resumption and expiry on demand, in virtual time.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt as _, stream::BoxStream};
use world::{
    Time, World,
    testing::{FakeClock, simulate_from},
};

use super::{Clerk, Config, NoopHolder};
use crate::{
    Error, Held, Locks as _, Mode, Name, Namespace, RecoverError, Recoverer, Server, Service,
    SessionId, Span, Table,
    advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
    message::{Command, Kind, Renewal},
    server::{
        self,
        engine::{Engine, InMemory},
    },
};

const LEASE: Duration = Duration::from_secs(30);
const RETENTION: Duration = Duration::from_secs(900);
const NAME: Name = Name(1);
const LOCK: Span = Span::one(NAME);

/// A table that can lose its majority. Each return is a new term.
#[derive(Default)]
struct Replicas {
    table: InMemory,
    is_down: AtomicBool,
    has_old_member: AtomicBool,
    term: std::sync::atomic::AtomicU64,
}

impl Replicas {
    fn set_down(&self, is_down: bool) {
        self.term.fetch_add(1, Ordering::SeqCst);
        self.is_down.store(is_down, Ordering::SeqCst);
    }

    fn check(&self) -> Result<(), Error> {
        self.leading().map(drop).ok_or(Error::Unreachable)
    }
}

#[async_trait]
impl Engine for Replicas {
    async fn propose(&self, command: Command, deadline: Time) -> Result<Bytes, Error> {
        self.check()?;
        self.table.propose(command, deadline).await
    }

    async fn barrier(&self, _: Time) -> Result<(), Error> {
        self.check()
    }

    fn look(&self, visit: &mut dyn FnMut(&mut Table)) {
        self.table.look(visit);
    }

    fn leading(&self) -> Option<u64> {
        (!self.is_down.load(Ordering::SeqCst)).then(|| self.term.load(Ordering::SeqCst))
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        self.table.moves()
    }

    fn version(&self) -> wire::Version {
        let wire::Versions { oldest, newest } = wire::VERSIONS;
        if self.has_old_member.load(Ordering::SeqCst) { oldest } else { newest }
    }
}

struct NoopRecoverer;

#[async_trait]
impl Recoverer for NoopRecoverer {
    async fn recover(&self, _: SessionId, _: Vec<Held>) -> Result<(), RecoverError> {
        Ok(())
    }
}

/// A service, and a clerk with a retention that holds [`LOCK`].
struct Fixture {
    world: World,
    replicas: Arc<Replicas>,
    server: Arc<Server>,
    holder: Arc<Clerk>,
}

impl Fixture {
    async fn new(world: World) -> Self {
        let replicas = Arc::new(Replicas::default());
        let server =
            Server::start(world.clone(), replicas.clone(), server::Config { lease: LEASE });
        let holder = open(&world, &server, "holder", false).await;
        holder.outlast_outages(RETENTION);
        drop(holder.acquire(LOCK, LOCK, Mode::Exclusive).await.unwrap());
        world.clock.sleep(Duration::from_secs(1)).await;
        Self { world, replicas, server, holder }
    }

    async fn open(&self, owner: &str) -> Arc<Clerk> {
        open(&self.world, &self.server, owner, false).await
    }

    /// Stops the holder's renewals, and waits until its lease has long been over.
    async fn silence_holder(&self) {
        self.holder.abandon();
        self.world.clock.sleep(5 * LEASE).await;
        assert!(self.is_live(), "the session was not retained");
    }

    fn is_live(&self) -> bool {
        let rows = self.server.local_sessions();
        rows.iter().any(|row| row.session == self.holder.session() && row.live)
    }
}

async fn open(world: &World, server: &Arc<Server>, owner: &str, replace: bool) -> Arc<Clerk> {
    let (owner, host) = (owner.to_owned(), String::new());
    let config = Config { owner, host, kind: Kind::Mount, replace, patience: None };
    let clerk = Clerk::open(world.clone(), Arc::clone(server) as _, config).await.unwrap();
    clerk.attach(Arc::new(NoopHolder), Some(Arc::new(NoopRecoverer)));
    clerk
}

async fn flock(clerk: &Clerk, wait_mode: WaitMode) -> LockOutcome {
    let (by, stretch, mode) = (LockOwner(1), ByteRange::WHOLE, Some(Mode::Exclusive));
    let request = LockRequest { file: 7, by, process: 1, stretch, mode };
    clerk.claim(request, wait_mode, Box::pin(pending())).await.unwrap()
}

fn run<F: Future<Output = ()>>(test: impl FnOnce(Fixture) -> F) {
    simulate_from(Time(1_000_000_000_000), |world| async { test(Fixture::new(world).await).await });
}

#[test]
fn session_resumes_after_an_outage_of_the_service() {
    run(|it| async move {
        it.replicas.set_down(true);
        it.world.clock.sleep(LEASE).await;
        assert_eq!(it.holder.held(NAME, Mode::Shared), None);
        assert!(it.holder.granted(NAME, Mode::Exclusive).is_some());
        let mut acquire = it.holder.acquire(LOCK, LOCK, Mode::Exclusive);
        let deadline = it.world.clock.now() + 2 * RETENTION;
        assert!(it.world.until(deadline, &mut acquire).await.is_err(), "the acquire did not wait");
        it.replicas.set_down(false);
        let back = it.world.clock.now();
        drop(acquire.await.unwrap());
        assert!(it.world.clock.now().since(back) < Duration::from_secs(1));
        assert!(it.holder.held(NAME, Mode::Exclusive).is_some());
    });
}

#[test]
fn silent_session_is_kept_for_its_retention_across_leaders() {
    run(|it| async move {
        it.silence_holder().await;
        it.replicas.set_down(false);
        it.world.clock.sleep(RETENTION).await;
        let rows = it.server.list_sessions(crate::Reports::Fresh, Time::NEVER).await.unwrap();
        assert!(rows[0].is_silent(), "{rows:?}");
        it.world.clock.sleep(LEASE + Duration::from_secs(1)).await;
        assert!(!it.is_live());
    });
}

#[test]
fn waiter_gets_the_lock_when_the_lease_ends() {
    run(|it| async move {
        let other = it.open("other").await;
        it.holder.abandon();
        let silent = it.world.clock.now();
        drop(other.acquire(LOCK, LOCK, Mode::Shared).await.unwrap());
        assert!(it.world.clock.now() > it.holder.valid_until());
        assert!(it.world.clock.now().since(silent) < LEASE + Duration::from_secs(1));
    });
}

#[test]
fn request_that_does_not_wait_expires_nobody() {
    run(|it| async move {
        it.silence_holder().await;
        let other = it.open("other").await;
        assert!(other.try_acquire(LOCK, Mode::Shared).await.unwrap().is_none());
        other.hint(&[NAME], Mode::Shared).await.unwrap();
        it.world.clock.sleep(LEASE).await;
        assert!(it.is_live());
    });
}

#[test]
fn silent_reader_forfeits_any_number_of_locks() {
    for is_upgraded in [true, false] {
        run(move |it| async move {
            it.replicas.has_old_member.store(!is_upgraded, Ordering::SeqCst);
            let all = Span::new(Name(2), Name(20_000)).unwrap();
            it.holder.allow_forfeiture(all);
            drop(it.holder.acquire(all, all, Mode::Shared).await.unwrap());
            it.world.clock.sleep(Duration::from_secs(1)).await;
            it.silence_holder().await;
            let writer = it.open("writer").await;
            for lock in (1..5000).map(|number| Span::one(Name(2 * number))) {
                drop(writer.acquire(lock, lock, Mode::Exclusive).await.unwrap());
            }
            assert_eq!(it.is_live(), is_upgraded);
            it.replicas.look(&mut |table| {
                let listed = table.forfeiture(it.holder.session()).pending();
                assert!(listed.is_none_or(|it| it.spans.len() < 4100));
            });
        });
    }
}

#[test]
fn silent_reader_costs_one_wait_for_all_its_locks() {
    run(|it| async move {
        let locks = || (2..42).map(|number| Span::one(Name(2 * number)));
        it.holder.allow_forfeiture(Span::new(Name(2), Name(99)).unwrap());
        for lock in locks() {
            drop(it.holder.acquire(lock, lock, Mode::Shared).await.unwrap());
        }
        it.world.clock.sleep(Duration::from_secs(1)).await;
        it.silence_holder().await;
        let (writer, began) = (it.open("writer").await, it.world.clock.now());
        for lock in locks() {
            drop(writer.acquire(lock, lock, Mode::Exclusive).await.unwrap());
        }
        assert_eq!(it.world.clock.now().since(began), Duration::ZERO);
        assert!(it.is_live());
    });
}

#[test]
fn advisory_lock_of_a_silent_session_is_free() {
    for wait_mode in [WaitMode::Try, WaitMode::Test, WaitMode::Wait] {
        run(|it| async move {
            assert_eq!(flock(&it.holder, WaitMode::Try).await, LockOutcome::Done);
            it.silence_holder().await;
            assert_eq!(flock(&*it.open("other").await, wait_mode).await, LockOutcome::Done);
        });
    }
}

#[test]
fn earlier_advisory_waiter_expires_the_holder() {
    run(|it| async move {
        assert_eq!(flock(&it.holder, WaitMode::Try).await, LockOutcome::Done);
        let other = it.open("other").await;
        it.holder.abandon();
        let silent = it.world.clock.now();
        assert_eq!(flock(&other, WaitMode::Wait).await, LockOutcome::Done);
        assert!(it.world.clock.now().since(silent) < LEASE + Duration::from_secs(1));
    });
}

#[test]
fn waiter_that_was_cut_off_gives_the_holder_a_lease() {
    for is_advisory in [true, false] {
        run(|it| async move {
            assert_eq!(flock(&it.holder, WaitMode::Try).await, LockOutcome::Done);
            let waiter = it.open("waiter").await;
            waiter.outlast_outages(RETENTION);
            it.holder.abandon();
            let mut request = match is_advisory {
                true => flock(&waiter, WaitMode::Wait).map(drop).boxed(),
                false => waiter.acquire(LOCK, LOCK, Mode::Shared).map(drop).boxed(),
            };
            assert!(it.world.until(it.world.clock.now() + LEASE / 6, &mut request).await.is_err());
            waiter.abandon();
            // This is longer than a revocation may take.
            it.world.clock.sleep(10 * LEASE).await;
            it.server.accuse(it.holder.session(), true, Time::NEVER).await.unwrap();
            for _ in 0..4 {
                assert!(it.is_live(), "advisory: {is_advisory}");
                it.server.renew(waiter.session(), Renewal::default(), Time::NEVER).await.unwrap();
                it.world.clock.sleep(LEASE * 3 / 10).await;
            }
            assert!(!it.is_live(), "advisory: {is_advisory}");
        });
    }
}

#[test]
fn request_of_a_silent_session_blocks_no_later_one() {
    run(|it| async move {
        let (both, free) = (Span::new(NAME, Name(3)).unwrap(), Span::one(Name(2)));
        let waiter = it.open("waiter").await;
        waiter.outlast_outages(RETENTION);
        it.holder.abandon();
        let mut request = waiter.acquire(both, both, Mode::Exclusive);
        assert!(it.world.until(it.world.clock.now() + LEASE / 6, &mut request).await.is_err());
        waiter.abandon();
        it.world.clock.sleep(2 * LEASE).await;
        let (third, deadline) = (it.open("third").await, it.world.clock.now() + LEASE);
        drop(third.acquire_by(free, free, Mode::Exclusive, deadline).await.unwrap());
        assert!(it.is_live(), "nobody needed the holder's lock");
    });
}

#[test]
fn waiter_that_always_renews_late_does_not_starve() {
    run(|it| async move {
        let waiter = it.open("waiter").await;
        it.holder.abandon();
        let mut request = waiter.acquire(LOCK, LOCK, Mode::Shared);
        assert!(it.world.until(it.world.clock.now() + LEASE / 6, &mut request).await.is_err());
        waiter.abandon();
        for _ in 0..5 {
            it.world.clock.sleep(LEASE * 6 / 10).await;
            it.server.renew(waiter.session(), Renewal::default(), Time::NEVER).await.unwrap();
        }
        assert!(!it.is_live());
    });
}

#[test]
fn explicit_expiry_affects_only_silent_sessions_of_the_namespace() {
    run(|it| async move {
        let other = it.open("other").await;
        other.expire_silent_sessions().await.unwrap();
        it.silence_holder().await;
        it.server.expire_silent(Namespace(1), None, Time::NEVER).await.unwrap();
        it.server.expire_silent(Namespace(0), Some(other.session()), Time::NEVER).await.unwrap();
        assert!(it.is_live());
        other.expire_silent_sessions().await.unwrap();
        assert!(!it.is_live());
        assert_eq!(other.wait_for_lease().now_or_never(), Some(Ok(())));
    });
}

#[test]
fn withdrawn_retention_ends_a_silent_session() {
    run(|it| async move {
        it.silence_holder().await;
        it.server.retain(it.holder.session(), Duration::ZERO, Time::NEVER).await.unwrap();
        it.world.clock.sleep(Duration::from_secs(1)).await;
        assert!(!it.is_live());
    });
}

#[test]
fn silent_session_is_assigned_no_recovery() {
    run(|it| async move {
        it.silence_holder().await;
        it.open("worker").await.abandon();
        let successor = open(&it.world, &it.server, "worker", true).await;
        it.world.clock.sleep(LEASE).await;
        let sessions: Vec<_> = it.server.local_sessions().iter().map(|row| row.session).collect();
        assert_eq!(sessions, [it.holder.session(), successor.session()]);
    });
}

#[test]
fn closing_does_not_wait_for_the_service() {
    run(|it| async move {
        it.replicas.set_down(true);
        it.world.clock.sleep(LEASE).await;
        let started = it.world.clock.now();
        assert_eq!(it.holder.close().await, Err(Error::Expired));
        assert!(it.world.clock.now().since(started) < Duration::from_secs(1));
    });
}

#[test]
fn retention_ends_after_a_day_at_most() {
    simulate_from(Time::ZERO, |world| async move {
        // A scenario may take an hour.
        let clock = FakeClock::accelerated(&world.clock, 25);
        let it = Fixture::new(World { clock, ..world }).await;
        let day = Duration::from_secs(24 * 3600);
        it.server.retain(it.holder.session(), 7 * day, Time::NEVER).await.unwrap();
        it.silence_holder().await;
        it.replicas.set_down(false);
        it.world.clock.sleep(day).await;
        assert!(it.is_live());
        it.world.clock.sleep(2 * LEASE).await;
        assert!(!it.is_live());
    });
}

//! Tests of the guarantees that the file system relies on, with real clerks and an in-memory table.
#![expect(clippy::disallowed_methods, reason = "tests join their own tasks")]

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use world::testing::{sleep, test_world, timeout, virtual_time};

use super::Clerk;
use crate::{
    Error, Held, Holder, Locks, Mode, Name, RecoverError, Recoverer, SessionId, Span,
    protocol::{
        advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
        service::Service as _,
    },
    testing::LocalLocks,
};

const SOON: Duration = Duration::from_secs(5);

/// Records callbacks. Each revocation or recovery consumes one permit.
struct Recorder {
    revoked: Mutex<Vec<(Span, Option<Mode>)>>,
    recovered: Mutex<Vec<(SessionId, Vec<Held>)>>,
    expired: AtomicUsize,
    gate: Semaphore,
}

impl Recorder {
    fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self {
            revoked: Mutex::default(),
            recovered: Mutex::default(),
            expired: AtomicUsize::new(0),
            gate: Semaphore::new(permits),
        })
    }
}

#[async_trait]
impl Holder for Recorder {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        self.revoked.lock().push((span, keep));
        self.gate.acquire().await.unwrap().forget();
    }
    fn expired(&self) {
        self.expired.fetch_add(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl Recoverer for Recorder {
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError> {
        self.gate.acquire().await.unwrap().forget();
        self.recovered.lock().push((dead, held));
        Ok(())
    }
}

async fn join(locals: &LocalLocks, name: &str, permits: usize) -> (Arc<Clerk>, Arc<Recorder>) {
    let clerk = locals.open(name).await.unwrap();
    let recorder = Recorder::new(permits);
    clerk.attach(Arc::clone(&recorder) as _, Some(Arc::clone(&recorder) as _));
    (clerk, recorder)
}

fn name(index: u32) -> Name {
    Name::new(1, 0, index)
}

fn one(index: u32) -> Span {
    Span::one(name(index))
}

async fn get(clerk: &Clerk, index: u32, mode: Mode) -> crate::Pin {
    timeout(SOON, clerk.acquire(one(index), one(index), mode)).await.unwrap().unwrap()
}

#[virtual_time]
#[test]
async fn grant_is_cached() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 0).await;
    drop(get(&a, 1, Mode::Exclusive).await);
    let sent = a.messages();
    for _ in 0..100 {
        drop(get(&a, 1, Mode::Exclusive).await);
        drop(get(&a, 1, Mode::Shared).await);
    }
    assert_eq!(a.messages(), sent);
    assert!(a.held(name(1), Mode::Exclusive).is_some());
    assert!(recorder.revoked.lock().is_empty());
    locals.check().unwrap();
}

#[virtual_time]
#[test]
async fn reader_downgrades_the_writer() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 9).await;
    let (b, _) = join(&locals, "b", 9).await;
    drop(get(&a, 1, Mode::Exclusive).await);
    drop(get(&b, 1, Mode::Shared).await);
    assert_eq!(*recorder.revoked.lock(), [(one(1), Some(Mode::Shared))]);
    assert!(a.held(name(1), Mode::Shared).is_some());
    assert!(a.held(name(1), Mode::Exclusive).is_none());
    assert!(b.held(name(1), Mode::Shared).is_some());
}

#[virtual_time]
#[test]
async fn lock_transfers_only_after_flush() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 0).await;
    let (b, _) = join(&locals, "b", 9).await;
    drop(get(&a, 1, Mode::Exclusive).await);
    let mut want = Box::pin(get(&b, 1, Mode::Exclusive));
    assert!(timeout(Duration::from_millis(30), &mut want).await.is_err());
    assert_eq!(recorder.revoked.lock().len(), 1);
    assert!(
        a.held(name(1), Mode::Exclusive).is_some(),
        "the lock is held until the flush completes"
    );
    recorder.gate.add_permits(1);
    drop(want.await);
    assert!(a.held(name(1), Mode::Shared).is_none());
}

#[virtual_time]
#[test]
async fn pin_delays_revocation() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 9).await;
    let (b, _) = join(&locals, "b", 9).await;
    let pin = get(&a, 1, Mode::Exclusive).await;
    let mut want = Box::pin(get(&b, 1, Mode::Exclusive));
    assert!(timeout(Duration::from_millis(30), &mut want).await.is_err());
    assert!(recorder.revoked.lock().is_empty());
    drop(pin);
    drop(want.await);
    assert_eq!(*recorder.revoked.lock(), [(one(1), None)]);
}

#[virtual_time]
#[test]
async fn partial_revocation_keeps_grant_number() {
    let locals = LocalLocks::new(test_world());
    let (a, _) = join(&locals, "a", 9).await;
    let (b, _) = join(&locals, "b", 9).await;
    let segment = Span::segment(1, 0, 1000);
    let pin = a.try_acquire(segment, Mode::Exclusive).await.unwrap().unwrap();
    let grant = pin.held.grant;
    drop(pin);
    drop(get(&b, 500, Mode::Exclusive).await);
    assert!(a.held(name(500), Mode::Shared).is_none());
    for index in [0, 499, 501, 999] {
        assert_eq!(a.held(name(index), Mode::Exclusive).unwrap().grant, grant);
    }
    assert!(b.held(name(500), Mode::Exclusive).unwrap().grant > grant);
    assert!(b.try_acquire(segment, Mode::Shared).await.unwrap().is_none());
    locals.check().unwrap();
}

#[virtual_time]
#[test]
async fn competing_upgrades_do_not_deadlock() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 99).await;
    let (b, _) = join(&locals, "b", 99).await;
    drop(get(&a, 1, Mode::Shared).await);
    drop(get(&b, 1, Mode::Shared).await);
    let first = async { drop(get(&a, 1, Mode::Exclusive).await) };
    let second = async { drop(get(&b, 1, Mode::Exclusive).await) };
    tokio::join!(first, second);
    assert_eq!(recorder.revoked.lock()[0], (one(1), None));
    assert!(a.held(name(1), Mode::Shared).is_none() || b.held(name(1), Mode::Shared).is_none());
    assert!(
        a.held(name(1), Mode::Exclusive).is_some() || b.held(name(1), Mode::Exclusive).is_some()
    );
}

#[virtual_time]
#[test]
async fn hint_takes_free_names_in_one_message() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 9).await;
    let (b, _) = join(&locals, "b", 9).await;
    drop(get(&a, 500, Mode::Exclusive).await);
    let sent = b.messages();
    let names: Vec<Name> = (0..1000).map(name).collect();
    b.hint(&names, Mode::Shared).await.unwrap();
    assert_eq!(b.messages(), sent + 1);
    let got = names.iter().filter(|name| b.held(**name, Mode::Shared).is_some()).count();
    assert_eq!(got, 999);
    b.hint(&names[..500], Mode::Shared).await.unwrap();
    assert_eq!(b.messages(), sent + 1, "held names are not requested again");
    assert!(recorder.revoked.lock().is_empty());
}

#[virtual_time]
#[test]
async fn dead_session_locks_wait_for_recovery() {
    let locals = LocalLocks::new(test_world());
    let (a, a_recorder) = join(&locals, "a", 9).await;
    let (b, b_recorder) = join(&locals, "b", 0).await;
    drop(get(&a, 1, Mode::Exclusive).await);
    let held = a.all_held();
    locals.kill(a.session()).await.unwrap();
    b_recorder.gate.add_permits(0);
    let mut want = Box::pin(get(&b, 1, Mode::Exclusive));
    assert!(timeout(Duration::from_millis(30), &mut want).await.is_err());
    assert_eq!(a_recorder.expired.load(Ordering::SeqCst), 1);
    assert!(a.held(name(1), Mode::Shared).is_none());
    b_recorder.gate.add_permits(1);
    drop(want.await);
    assert_eq!(*b_recorder.recovered.lock(), [(a.session(), held)]);
    let error = a.acquire(one(2), one(2), Mode::Shared).await.err();
    assert_eq!(error, Some(Error::Expired));
}

#[virtual_time]
#[test]
async fn close_flushes_and_releases_all_locks() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 9).await;
    let (b, _) = join(&locals, "b", 9).await;
    drop(get(&a, 1, Mode::Exclusive).await);
    a.close().await.unwrap();
    assert_eq!(recorder.revoked.lock().len(), 1);
    assert_eq!(recorder.expired.load(Ordering::SeqCst), 0);
    assert!(b.try_acquire(one(1), Mode::Exclusive).await.unwrap().is_some());
    assert_eq!(a.acquire(one(2), one(2), Mode::Shared).await.err(), Some(Error::Closed));
}

#[virtual_time]
#[test]
async fn dropped_acquire_leaves_no_pin_or_waiter() {
    let locals = LocalLocks::new(test_world());
    let (a, a_recorder) = join(&locals, "a", 0).await;
    let (b, _) = join(&locals, "b", 9).await;
    let (c, _) = join(&locals, "c", 9).await;
    drop(get(&a, 1, Mode::Exclusive).await);
    let mut want = Box::pin(get(&b, 1, Mode::Exclusive));
    assert!(timeout(Duration::from_millis(20), &mut want).await.is_err());
    drop(want);
    a_recorder.gate.add_permits(9);
    drop(get(&c, 1, Mode::Exclusive).await);
    drop(get(&a, 1, Mode::Exclusive).await);
    locals.check().unwrap();
}

#[virtual_time]
#[test]
async fn repeated_lock_transfers_complete() {
    let locals = LocalLocks::new(test_world());
    let (a, _) = join(&locals, "a", 100_000).await;
    let (b, _) = join(&locals, "b", 100_000).await;
    let turns = |clerk: Arc<Clerk>| async move {
        for _ in 0..500 {
            let pin = get(&clerk, 1, Mode::Exclusive).await;
            assert!(clerk.held(name(1), Mode::Exclusive).is_some());
            tokio::task::yield_now().await;
            drop(pin);
        }
    };
    tokio::join!(turns(Arc::clone(&a)), turns(Arc::clone(&b)));
    locals.check().unwrap();
}

#[virtual_time]
#[test]
async fn session_list_has_fresh_stats() {
    let locals = LocalLocks::new(test_world());
    let (a, _) = join(&locals, "a", 9).await;
    drop(get(&a, 7, Mode::Exclusive).await);
    a.report("{\"dirty\":7}".to_owned());
    let deadline = test_world().clock.now() + SOON;
    let rows = locals.server().list_sessions(crate::Reports::Fresh, deadline).await.unwrap();
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].report, "{\"dirty\":7}");
    assert_eq!((rows[0].spans, rows[0].names, rows[0].client.owner.as_str()), (1, 1, "a"));
    let locks = crate::Service::locks(&*locals.server(), deadline).await.unwrap();
    assert_eq!(locks.locks[0].owners[0].session, a.session());
}

#[virtual_time]
#[test]
async fn timed_out_acquire_is_cancelled() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 0).await;
    let (b, _) = join(&locals, "b", 9).await;
    drop(get(&a, 1, Mode::Exclusive).await);
    let deadline = test_world().clock.now() + Duration::from_millis(40);
    let late = b.acquire_by(one(1), one(1), Mode::Exclusive, deadline).await.err();
    assert_eq!(late, Some(Error::Deadline));
    recorder.gate.add_permits(9);
    drop(get(&b, 2, Mode::Exclusive).await);
    assert!(b.held(name(1), Mode::Shared).is_none());
    locals.check().unwrap();
}

#[virtual_time]
#[test]
async fn only_idle_locks_are_released() {
    let locals = LocalLocks::new(test_world());
    let (a, recorder) = join(&locals, "a", 99).await;
    for index in [1, 2, 900] {
        drop(get(&a, index, Mode::Exclusive).await);
    }
    let within = Span::new(name(0), name(100)).unwrap();
    a.release_idle_locks(Duration::from_millis(200), within);
    let gone = async {
        // Checking a lock counts as a use, which keeps name 2 from going idle.
        while a.all_held().iter().any(|held| held.span.contains(name(1))) {
            assert!(a.held(name(2), Mode::Exclusive).is_some());
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(SOON, gone).await.unwrap();
    assert!(a.held(name(900), Mode::Exclusive).is_some(), "name 900 is outside the range");
    assert_eq!(*recorder.revoked.lock(), [(one(1), None)], "the release calls the holder");
}

#[virtual_time]
#[test]
async fn close_waits_for_running_recovery() {
    let locals = LocalLocks::new(test_world());
    let (dead, _) = join(&locals, "dead", 0).await;
    drop(get(&dead, 1, Mode::Exclusive).await);
    let (clerk, recorder) = join(&locals, "recoverer", 0).await;
    dead.abandon();
    locals.kill(dead.session()).await.unwrap();
    let closing = tokio::spawn({
        let clerk = Arc::clone(&clerk);
        async move { clerk.close().await }
    });
    // After its first close request, the session is assigned no more recoveries.
    let asked = async {
        loop {
            let rows = locals
                .server()
                .list_sessions(crate::Reports::Fresh, test_world().clock.now() + SOON)
                .await
                .unwrap();
            let row = rows.iter().find(|row| row.session == clerk.session()).unwrap();
            let recovers = rows.iter().any(|row| row.recoverer == Some(clerk.session()));
            if recovers && !row.client.able {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, asked).await.unwrap();
    assert!(!closing.is_finished() && recorder.recovered.lock().is_empty());
    assert_eq!(clerk.try_acquire(one(2), Mode::Shared).await.err(), Some(Error::Closed));
    recorder.gate.add_permits(1);
    assert_eq!(timeout(SOON, closing).await.unwrap().unwrap(), Ok(()));
    assert_eq!(recorder.recovered.lock().len(), 1);
    locals.check().unwrap();
}

#[virtual_time]
#[test]
async fn recovery_needs_an_attached_recoverer() {
    let locals = LocalLocks::new(test_world());
    let waiting = locals.open("a mount that is not ready").await.unwrap();
    let (dead, _) = join(&locals, "dead", 0).await;
    drop(get(&dead, 1, Mode::Exclusive).await);
    locals.kill(dead.session()).await.unwrap();
    let (clerk, recorder) = join(&locals, "ready", 1).await;
    drop(get(&clerk, 1, Mode::Exclusive).await);
    assert_eq!(recorder.recovered.lock().len(), 1);
    drop(waiting);
}

/// A file system owns its clerk, so a clerk that kept it would keep both for ever.
#[virtual_time]
#[test]
async fn finished_clerk_releases_its_holder() {
    let locals = LocalLocks::new(test_world());
    for end in ["expiry", "close", "transfer", "abandon"] {
        let (clerk, recorder) = join(&locals, end, 9).await;
        drop(get(&clerk, 1, Mode::Shared).await);
        assert!(Arc::strong_count(&recorder) > 1);
        match end {
            "expiry" => locals.kill(clerk.session()).await.unwrap(),
            "close" => clerk.close().await.unwrap(),
            "transfer" => clerk.close_after_transfer().await.unwrap(),
            _ => clerk.abandon(),
        }
        sleep(SOON).await;
        assert_eq!(Arc::strong_count(&recorder), 1, "{end}");
        assert_eq!(recorder.expired.load(Ordering::SeqCst), usize::from(end == "expiry"), "{end}");
    }
}

#[virtual_time]
#[test]
async fn holder_of_an_abandoned_clerk_learns_of_the_expiry() {
    let locals = LocalLocks::with_lease(test_world(), SOON);
    let (clerk, recorder) = join(&locals, "a", 0).await;
    clerk.abandon();
    sleep(SOON).await;
    assert_eq!(clerk.try_acquire(one(1), Mode::Shared).await.err(), Some(Error::Expired));
    assert_eq!(recorder.expired.load(Ordering::SeqCst), 1);
}

fn claim(by: u64, mode: Option<Mode>) -> LockRequest {
    LockRequest { file: 1, by: LockOwner(by), process: 1, stretch: ByteRange::WHOLE, mode }
}

#[virtual_time]
#[test]
async fn advisory_lock_wait_cancel_and_close() {
    let locals = LocalLocks::new(test_world());
    let (a, _) = join(&locals, "a", 0).await;
    let (b, _) = join(&locals, "b", 0).await;
    let never = || Box::pin(std::future::pending::<()>());
    let exclusive = claim(1, Some(Mode::Exclusive));
    let try_ = |clerk: Arc<Clerk>| async move {
        let tried = clerk.claim(exclusive, WaitMode::Try, Box::pin(std::future::pending::<()>()));
        timeout(SOON, tried).await.unwrap().unwrap()
    };
    assert_eq!(try_(Arc::clone(&a)).await, LockOutcome::Done);
    assert!(matches!(try_(Arc::clone(&b)).await, LockOutcome::Busy(found) if found.process == 0));
    let cancelled = b.claim(exclusive, WaitMode::Wait, Box::pin(std::future::ready(())));
    assert_eq!(timeout(SOON, cancelled).await.unwrap(), Ok(LockOutcome::Cancelled));
    // The caller drops its future before the lock is granted.
    let left = timeout(Duration::from_millis(20), b.claim(exclusive, WaitMode::Wait, never()));
    assert!(left.await.is_err());
    let unlocked = a.claim(claim(1, None), WaitMode::Try, never()).await;
    assert_eq!(unlocked, Ok(LockOutcome::Done));
    let again = async {
        while try_(Arc::clone(&a)).await != LockOutcome::Done {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, again).await.expect("the abandoned request's lock is released");
    // Closing the session releases the lock.
    timeout(SOON, a.close()).await.unwrap().unwrap();
    assert_eq!(try_(b).await, LockOutcome::Done);
    locals.check().unwrap();
}

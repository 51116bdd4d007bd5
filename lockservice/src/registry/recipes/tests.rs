//! Tests each recipe with several clients of an in-process service.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex as Lock;
use world::{
    Time,
    testing::{test_world, virtual_time},
};

use super::{
    Configuration, Counter, DoubleBarrier, Election, Members, Mutex, ReadWriteLock,
    queue::QueueEntry,
};
use crate::{
    Clerk, Error, Locks,
    registry::{ChangeKind, CreateOptions, NodePath, Registry},
    testing::LocalLocks,
};

struct Fixture {
    locals: LocalLocks,
    clerks: Vec<Arc<Clerk>>,
}

fn path(text: &str) -> NodePath {
    NodePath::new(text).unwrap()
}

fn after(time: Duration) -> Time {
    test_world().clock.now() + time
}

fn soon() -> Time {
    after(Duration::from_secs(10))
}

/// A deadline for a wait that is expected to time out.
fn shortly() -> Time {
    after(Duration::from_millis(60))
}

impl Fixture {
    async fn new(clients: usize) -> Self {
        let locals = LocalLocks::new(test_world());
        let mut clerks = Vec::new();
        for number in 0..clients {
            let clerk = locals.open(&number.to_string()).await.unwrap();
            clerk.attach(Arc::new(crate::clerk::NoopHolder), None);
            clerks.push(clerk);
        }
        Self { locals, clerks }
    }

    fn client(&self, number: usize) -> Registry {
        self.clerks[number].registry()
    }

    async fn kill(&self, number: usize) {
        self.locals.kill(self.clerks[number].session()).await.unwrap();
    }
}

#[virtual_time]
#[test]
async fn membership_tracks_joins_and_deaths() {
    let fixture = Fixture::new(3).await;
    let members = |number| Members::new(&fixture.client(number), path("/workers"));
    members(0).join("zero", "at 0").await.unwrap();
    let watch = members(2).watch().await.unwrap();
    members(1).join("one", "at 1").await.unwrap();
    assert_eq!(watch.next(soon()).await.unwrap().happened, ChangeKind::Created);
    let names = |found: Vec<(String, Bytes)>| found.into_iter().map(|(n, _)| n).collect::<Vec<_>>();
    assert_eq!(names(members(2).list().await.unwrap()), ["one", "zero"]);
    fixture.kill(0).await;
    assert_eq!(watch.next(soon()).await.unwrap().happened, ChangeKind::Deleted);
    assert_eq!(names(members(2).list().await.unwrap()), ["one"]);
    // Joining under an existing name replaces the old node.
    members(2).join("one", "at 2").await.unwrap();
    assert_eq!(members(1).list().await.unwrap(), [("one".to_owned(), Bytes::from("at 2"))]);
    members(2).leave("one").await.unwrap();
    assert!(members(1).list().await.unwrap().is_empty());
}

#[virtual_time]
#[test]
async fn next_candidate_leads_with_higher_term() {
    let fixture = Fixture::new(3).await;
    let election = |number| Election::new(&fixture.client(number), path("/mr/leader"));
    let first = election(0).campaign("0").await.unwrap();
    let second = election(1).campaign("1").await.unwrap();
    let third = election(2).campaign("2").await.unwrap();
    first.lead(soon()).await.unwrap();
    assert_eq!(second.lead(shortly()).await, Err(Error::Deadline));
    assert_eq!(election(2).leader().await.unwrap().unwrap(), "0");
    fixture.kill(0).await;
    second.lead(soon()).await.unwrap();
    assert!(second.term() > first.term());
    assert_eq!(third.lead(shortly()).await, Err(Error::Deadline), "candidates lead in order");
    let dead = first.lead(shortly()).await;
    assert!(matches!(dead, Err(Error::Node { .. })), "a dead candidate cannot lead: {dead:?}");
    second.resign().await.unwrap();
    third.lead(soon()).await.unwrap();
    assert_eq!(election(1).leader().await.unwrap().unwrap(), "2");
}

#[virtual_time]
#[test]
async fn order_holds_beyond_ten_digits() {
    let fixture = Fixture::new(2).await;
    // The last entry with ten digits and the first with eleven, as the tree names them.
    let make = CreateOptions { ephemeral: true, sequential: false };
    let mut entries = Vec::new();
    for (client, number) in [(0, "9999999999"), (1, "10000000000")] {
        let (registry, path) = (fixture.client(client), path(&format!("/q/candidate-{number}")));
        registry.ensure(&path.parent().unwrap()).await.unwrap();
        registry.create(&path, Bytes::from(number), make).await.unwrap();
        entries.push(QueueEntry { registry, path });
    }
    assert_eq!(entries[1].first(shortly(), |_| true).await, Err(Error::Deadline));
    entries[0].first(soon(), |_| true).await.unwrap();
    let leader = Election::new(&fixture.client(1), path("/q")).leader().await;
    assert_eq!(leader.unwrap().unwrap(), "9999999999");
}

#[virtual_time]
#[test]
async fn mutex_is_fifo_and_freed_on_expiry() {
    let fixture = Fixture::new(3).await;
    let mutex = |number| Mutex::new(&fixture.client(number), path("/locks/m"));
    let held = mutex(0).lock(soon()).await.unwrap();
    assert_eq!(mutex(1).lock(shortly()).await.err(), Some(Error::Deadline));
    let order = Lock::new(Vec::new());
    let (one, two) = (mutex(1), mutex(2));
    let turn = async |mutex: &Mutex, number: usize| {
        let place = mutex.lock(soon()).await.unwrap();
        order.lock().push(number);
        place.leave().await.unwrap();
    };
    let mut first = Box::pin(turn(&one, 1));
    while fixture.client(2).children(&path("/locks/m")).await.unwrap().len() < 2 {
        let _ = (&mut first).now_or_never();
    }
    let second = turn(&two, 2);
    let kill = async {
        assert!(order.lock().is_empty());
        fixture.kill(0).await;
    };
    tokio::join!(first, second, kill);
    assert_eq!(*order.lock(), [1, 2]);
    drop(held);
}

#[virtual_time]
#[test]
async fn waiter_wakes_only_for_its_predecessor() {
    let fixture = Fixture::new(3).await;
    let mutex = |number| Mutex::new(&fixture.client(number), path("/m"));
    let first = mutex(0).lock(soon()).await.unwrap();
    let (second, third) = (mutex(1), mutex(2));
    let (second, third) = (second.lock(soon()), third.lock(soon()));
    let (mut second, mut third) = (Box::pin(second), Box::pin(third));
    let line = fixture.client(0);
    while line.children(&path("/m")).await.unwrap().len() < 2 {
        let _ = (&mut second).now_or_never();
    }
    while line.children(&path("/m")).await.unwrap().len() < 3 {
        let _ = (&mut third).now_or_never();
    }
    let calls = fixture.client(2).seen();
    first.leave().await.unwrap();
    let second = second.await.unwrap();
    for _ in 0..50 {
        tokio::task::yield_now().await;
        assert!((&mut third).now_or_never().is_none());
    }
    assert!(fixture.client(2).seen() >= calls);
    second.leave().await.unwrap();
    third.await.unwrap().leave().await.unwrap();
}

#[virtual_time]
#[test]
async fn read_write_lock_is_fair() {
    let fixture = Fixture::new(4).await;
    let lock = |number| ReadWriteLock::new(&fixture.client(number), path("/rw"));
    let one = lock(0).read(soon()).await.unwrap();
    let two = lock(1).read(soon()).await.unwrap();
    let writer_lock = lock(2);
    let mut writer = Box::pin(writer_lock.write(soon()));
    while fixture.client(0).children(&path("/rw")).await.unwrap().len() < 3 {
        let _ = (&mut writer).now_or_never();
    }
    assert_eq!(lock(3).read(shortly()).await.err(), Some(Error::Deadline));
    one.leave().await.unwrap();
    two.leave().await.unwrap();
    let writer = writer.await.unwrap();
    assert_eq!(lock(3).read(shortly()).await.err(), Some(Error::Deadline));
    writer.leave().await.unwrap();
    lock(3).read(soon()).await.unwrap();
}

#[virtual_time]
#[test]
async fn double_barrier_waits_for_all_clients() {
    let fixture = Fixture::new(3).await;
    let barrier = |number| DoubleBarrier::new(&fixture.client(number), path("/b"), 3);
    assert_eq!(barrier(0).enter("early", shortly()).await, Err(Error::Deadline));
    let all = ["early-again", "b", "c"];
    // The first client is still inside, so two more complete the barrier.
    let (one, two) = (barrier(1), barrier(2));
    let (b, c) = tokio::join!(one.enter(all[1], soon()), two.enter(all[2], soon()));
    assert_eq!((b, c), (Ok(()), Ok(())));
    assert_eq!(one.leave("b", shortly()).await, Err(Error::Deadline), "others are inside");
    let zero = barrier(0);
    let (e, c) = tokio::join!(zero.leave("early", soon()), two.leave("c", soon()));
    assert_eq!((e, c), (Ok(()), Ok(())));
}

#[virtual_time]
#[test]
async fn configuration_reads_are_consistent() {
    let fixture = Fixture::new(2).await;
    let writer = Configuration::new(&fixture.client(0), path("/cf"));
    let reader = Configuration::new(&fixture.client(1), path("/cf"));
    assert_eq!(reader.read(shortly()).await, Err(Error::Deadline), "no settings exist yet");
    let round = |number: u32| {
        let value = Bytes::from(number.to_string());
        (0..5).map(|n| (format!("s{n}"), value.clone())).collect::<Vec<_>>()
    };
    let write = async {
        for number in 0..30 {
            writer.write(&round(number)).await.unwrap();
        }
    };
    let read = async {
        loop {
            let settings = reader.read(soon()).await.unwrap();
            assert_eq!(settings.len(), 5);
            assert!(settings.iter().all(|(_, v)| *v == settings[0].1), "{settings:?}");
            if settings[0].1 == "29" {
                return;
            }
        }
    };
    tokio::join!(write, read);
    writer.write(&round(7)[..2]).await.unwrap();
    assert_eq!(reader.read(soon()).await.unwrap().len(), 2, "omitted settings are deleted");
}

#[virtual_time]
#[test]
async fn counter_loses_no_updates() {
    let fixture = Fixture::new(4).await;
    let add = async |number: usize| {
        let counter = Counter::new(&fixture.client(number), path("/counters/c"));
        for _ in 0..10 {
            counter.add(1, soon()).await.unwrap();
        }
    };
    let mut all: FuturesUnordered<_> = (0..4).map(add).collect();
    while all.next().await.is_some() {}
    drop(all);
    let counter = Counter::new(&fixture.client(0), path("/counters/c"));
    assert_eq!(counter.get().await.unwrap(), 40);
    fixture.client(0).set(&path("/counters/c"), "x", None).await.unwrap();
    assert!(counter.get().await.is_err());
}

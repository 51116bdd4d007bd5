//! Calls that take long, and what a list of the sessions costs.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use world::{
    Time,
    testing::{sleep, test_world, virtual_time},
};

use super::{Member, Router};
use crate::{
    Error, Locks as _, Name, Server, Table,
    clerk::{Clerk, NoopHolder},
    protocol::{message::Command, service::Service as _},
    server::{
        self,
        engine::{Engine, InMemory},
    },
};

/// A coordinator that counts the calls that read, which renewals do too.
#[derive(Default)]
struct Coordinator {
    inner: InMemory,
    is_follower: bool,
    delay: Duration,
    /// So many of the first calls get no reply.
    lost_calls: usize,
    calls: AtomicUsize,
}

#[async_trait]
impl Engine for Coordinator {
    async fn propose(&self, command: Command, deadline: Time) -> Result<Bytes, Error> {
        self.inner.propose(command, deadline).await
    }
    async fn barrier(&self, deadline: Time) -> Result<(), Error> {
        if self.is_follower {
            return Err(Error::NotLeader { leader: Some(1) });
        }
        if self.calls.fetch_add(1, Ordering::Relaxed) < self.lost_calls {
            return std::future::pending().await;
        }
        sleep(self.delay).await;
        self.inner.barrier(deadline).await
    }
    fn look(&self, look: &mut dyn FnMut(&mut Table)) {
        self.inner.look(look);
    }
    fn leading(&self) -> Option<u64> {
        self.inner.leading().filter(|_| !self.is_follower)
    }
    fn moves(&self) -> BoxStream<'static, ()> {
        self.inner.moves()
    }
}

/// A router over `leader` and two followers.
fn router(leader: &Arc<Coordinator>) -> Arc<Router> {
    let world = test_world();
    let follower = || Arc::new(Coordinator { is_follower: true, ..Coordinator::default() });
    let start = |(node, engine): (u64, Arc<Coordinator>)| -> Member {
        (node, Server::start(world.clone(), engine, server::Config::default()))
    };
    let members = [(1, Arc::clone(leader)), (2, follower()), (3, follower())].map(start);
    Router::new(world.clone(), members.into())
}

#[virtual_time]
#[test]
async fn call_may_take_until_its_deadline() {
    let clock = test_world().clock;
    for (millis, limit, most_calls) in [(300, 1, 2), (1600, 60, 2), (3900, 4, 8), (25_000, 60, 7)] {
        let delay = Duration::from_millis(millis);
        let leader = Arc::new(Coordinator { delay, ..Coordinator::default() });
        let router = router(&leader);
        let began = clock.now();
        let reply = router.locks(began + Duration::from_secs(limit)).await;
        assert!(reply.is_ok(), "a call of {delay:?} has failed within {limit} s");
        assert!(clock.now().since(began) < delay + Duration::from_millis(10), "{delay:?}");
        let calls = leader.calls.load(Ordering::Relaxed);
        assert!(calls <= most_calls, "a call of {delay:?} was sent {calls} times");
    }
}

#[virtual_time]
#[test]
async fn call_without_a_reply_is_repeated() {
    let clock = test_world().clock;
    for (lost_calls, seconds) in [(1, 2), (2, 5), (10, 70)] {
        let router = router(&Arc::new(Coordinator { lost_calls, ..Coordinator::default() }));
        let began = clock.now();
        router.locks(began + Duration::from_secs(600)).await.unwrap();
        assert!(clock.now().since(began) < Duration::from_secs(seconds), "{lost_calls}");
    }
}

async fn join(router: &Arc<Router>, number: usize) -> Arc<Clerk> {
    let config = crate::clerk::lease_tests::config(&format!("client {number}"));
    let clerk = Clerk::open(test_world(), Arc::clone(router) as _, config).await.unwrap();
    clerk.attach(Arc::new(NoopHolder), None);
    clerk
}

#[virtual_time]
#[test]
async fn questions_about_sessions_cost_no_reports() {
    let mut costs = Vec::new();
    for count in [5, 50] {
        let leader = Arc::new(Coordinator::default());
        let router = router(&leader);
        let mut clerks = Vec::new();
        for number in 0..count {
            clerks.push(join(&router, number).await);
            clerks[number].report("x".repeat(40_000));
        }
        sleep(Duration::from_secs(1)).await;
        // The leader then has all reports.
        router.list_sessions(crate::Reports::Fresh, Time::NEVER).await.unwrap();
        leader.calls.store(0, Ordering::Relaxed);
        assert!(!clerks[0].may_be_silent(clerks[1].session()).await);
        let rows = clerks[0].sessions_without(Name(1)).await.unwrap();
        assert_eq!(rows.len(), count);
        let report_bytes: usize = rows.iter().map(|row| row.report.len()).sum();
        costs.push((leader.calls.load(Ordering::Relaxed), report_bytes));
    }
    assert_eq!(costs, [(costs[0].0, 0); 2], "calls and bytes of reports, with 5 and 50 sessions");
}

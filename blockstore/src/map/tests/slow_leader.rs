//! Tests of a leader that is too slow for the renewals of other machines.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, stream::BoxStream};
use world::{Time, World, testing::FakeClock};

use super::service::{LEASE, config, heartbeat, register_three};
use crate::{
    map::{Log, Map, MapError, MapServer, MapService},
    protocol::link::KnownVersions,
    testing::SoloLog,
};

/// A log whose leader finds no successor.
struct SlowLog {
    log: SoloLog,
    is_slow: AtomicBool,
    tried_to_step_down: AtomicBool,
}

#[async_trait]
impl Log for SlowLog {
    async fn propose(&self, command: Bytes, deadline: Time) -> Result<Bytes, MapError> {
        self.log.propose(command, deadline).await
    }
    async fn barrier(&self, _: Time) -> Result<(), MapError> {
        if self.is_slow.load(SeqCst) { std::future::pending().await } else { Ok(()) }
    }
    fn look(&self, look: &mut dyn FnMut(&Map)) {
        self.log.look(look);
    }
    fn lead(&self) -> Result<u64, MapError> {
        self.log.lead()
    }
    fn moves(&self) -> BoxStream<'static, ()> {
        self.log.moves()
    }
    async fn step_down(&self, _: Time) -> bool {
        self.tried_to_step_down.store(true, SeqCst);
        false
    }
}

#[tokio::test]
async fn slow_leader_tries_to_step_down_before_it_expires_servers() {
    for (is_slow, expected) in [(false, [1, 1]), (true, [3, 1])] {
        let clock = FakeClock::manual(Time::ZERO);
        let world = World { clock: clock.clone(), ..World::real() };
        let log = Arc::new(SlowLog {
            log: SoloLog::new(),
            is_slow: false.into(),
            tried_to_step_down: false.into(),
        });
        let map = MapServer::new(&world, log.clone(), config());
        register_three(&map).await;
        for members in expected {
            clock.advance(LEASE);
            log.is_slow.store(false, SeqCst);
            map.heartbeat(heartbeat(1, 1, KnownVersions::default(), 0), Time::NEVER).await.unwrap();
            log.is_slow.store(is_slow, SeqCst);
            let mut round = Box::pin(map.run_monitor());
            while round.as_mut().now_or_never().is_none() {
                clock.advance(LEASE / 100);
            }
            let view = map.chart(0, Time::NEVER).await.unwrap().unwrap();
            assert_eq!(view.chains[0].members.len(), members);
        }
        assert_eq!(log.tried_to_step_down.load(SeqCst), is_slow);
    }
}

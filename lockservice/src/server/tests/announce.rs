//! A session is announced to a shard while its server is opening that session's stream.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;

use super::*;
use crate::{
    protocol::{
        group::Shard,
        message::{Command, GroupCommand, SessionUpdate},
    },
    server::engine::Engine,
    table::Table,
};

const NEW: SessionId = SessionId(1);

/// A table that learns of the new session after a given number of accesses.
struct AnnouncingEngine(Mutex<(Table, Option<u32>)>);

#[async_trait]
impl Engine for AnnouncingEngine {
    async fn propose(&self, command: Command, _: Time) -> Result<Bytes, Error> {
        Ok(self.0.lock().0.handle(command).encode().into())
    }

    async fn barrier(&self, _: Time) -> Result<(), Error> {
        Ok(())
    }

    fn look(&self, visit: &mut dyn FnMut(&mut Table)) {
        let (table, left) = &mut *self.0.lock();
        if *left == Some(0) {
            let update =
                SessionUpdate { until: NEW, fresh: vec![(NEW, true)], ..SessionUpdate::default() };
            table.handle(Command::Group(GroupCommand::News(update)));
        }
        *left = left.and_then(|left| left.checked_sub(1));
        visit(table);
    }

    fn leading(&self) -> Option<u64> {
        Some(1)
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        stream::pending().boxed()
    }
}

/// The race must not be reported as an expired lease.
#[tokio::test]
async fn announcement_race_is_not_an_expiry() {
    let mut results = Vec::new();
    for accesses in 0..8 {
        let clock = FakeClock::manual(Time(1_000_000_000_000));
        let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
        let engine = Arc::new(AnnouncingEngine(Mutex::new((Table::for_shard(Shard(1)), None))));
        let server = Server::start(world, Arc::clone(&engine) as _, Config { lease: LEASE });
        let listen = async || server.listen(NEW, later(&clock)).await.map(drop);
        while let Err(Error::NotLeader { .. }) = listen().await {
            tokio::task::yield_now().await;
        }
        engine.0.lock().1 = Some(accesses);
        results.push(listen().await);
    }
    results.dedup();
    assert_eq!(results, [Ok(()), Err(Error::Unmet)]);
}

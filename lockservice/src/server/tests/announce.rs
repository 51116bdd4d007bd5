//! A shard meets a session while its server is busy with it: commands are applied by another thread, between any two looks.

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

/// The table of a shard that hears of the new session after so many more looks.
struct Meeting(Mutex<(Table, Option<u32>)>);

#[async_trait]
impl Engine for Meeting {
    async fn propose(&self, command: Command, _: Time) -> Result<Bytes, Error> {
        Ok(self.0.lock().0.handle(command).encode().into())
    }

    async fn barrier(&self, _: Time) -> Result<(), Error> {
        Ok(())
    }

    fn look(&self, look: &mut dyn FnMut(&mut Table)) {
        let (table, left) = &mut *self.0.lock();
        if *left == Some(0) {
            let news = SessionUpdate { until: NEW, fresh: vec![(NEW, true)], ..SessionUpdate::default() };
            table.handle(Command::Group(GroupCommand::News(news)));
        }
        *left = left.and_then(|left| left.checked_sub(1));
        look(table);
    }

    fn leading(&self) -> Option<u64> {
        Some(1)
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        stream::pending().boxed()
    }
}

/// A mount or a tool lost its lease in the moment in which it began.
#[tokio::test]
async fn a_session_that_a_shard_meets_while_it_begins_to_listen_has_not_expired() {
    let mut answers = Vec::new();
    for looks in 0..8 {
        let clock = Manual::new(Time(1_000_000_000_000));
        let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
        let engine = Arc::new(Meeting(Mutex::new((Table::for_shard(Shard(1)), None))));
        let server = Server::start(world, Arc::clone(&engine) as _, Config { lease: LEASE });
        let listen = async || server.listen(NEW, later(&clock)).await.map(drop);
        while let Err(Error::NotLeader { .. }) = listen().await {
            tokio::task::yield_now().await;
        }
        engine.0.lock().1 = Some(looks);
        answers.push(listen().await);
    }
    answers.dedup();
    assert_eq!(answers, [Ok(()), Err(Error::Unmet)]);
}

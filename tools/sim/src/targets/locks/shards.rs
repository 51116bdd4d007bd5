//! The shards other than the home shard. They run on [`crate::runtime::fake_consensus`].

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use lockservice::{Error, Shard, Table, engine::Engine, message::Command};
use parking_lot::Mutex;
use raft::Index;
use world::Time;

use super::{check::LockChecker, state_machine::Replica};
use crate::runtime::{
    fake_consensus::{self, Consensus, Member, RequestError},
    rng::Rng,
};

/// The replicas of one such shard.
pub(super) type ExtraShard = Consensus<Replica>;

/// Creates a shard that is replicated on `coordinators` coordinators.
pub(super) fn extra_shard(
    shard: Shard,
    shards: u32,
    coordinators: usize,
    checker: &Arc<Mutex<LockChecker>>,
    rng: Rng,
) -> Arc<Mutex<ExtraShard>> {
    let replicas = (0..coordinators).map(|_| Replica::new(shard, shards, Arc::clone(checker)));
    ExtraShard::new(replicas.collect(), rng)
}

impl fake_consensus::Replica for Replica {
    fn apply(&mut self, index: Index, body: &[u8]) -> Bytes {
        Self::run(self, index, body)
    }

    fn reload(&mut self) {
        // A restart drops the listeners and keeps the replicated state.
        self.table = Table::load(&self.table.save()).expect("a saved table loads");
    }

    fn leading(&mut self) -> &mut Option<u64> {
        &mut self.leading
    }

    fn notify(&self) {
        Self::notify(self);
    }
}

/// The [`Engine`] of one coordinator's server for such a shard.
pub(super) struct ExtraShardEngine(pub(super) Member<Replica>);

fn to_error(why: RequestError) -> Error {
    match why {
        RequestError::NotLeader(member_index) => {
            Error::NotLeader { leader: Some(member_index as u64 + 1) }
        }
        RequestError::Unknown => Error::Unreachable,
    }
}

#[async_trait]
impl Engine for ExtraShardEngine {
    async fn propose(&self, command: Command, _: Time) -> Result<Bytes, Error> {
        self.0.propose(&command.encode()).await.map_err(to_error)
    }

    async fn barrier(&self, _: Time) -> Result<(), Error> {
        self.0.barrier().await.map_err(to_error)
    }

    fn look(&self, look: &mut dyn FnMut(&mut Table)) {
        look(&mut self.0.replica.lock().table);
    }

    fn leading(&self) -> Option<u64> {
        self.0.replica.lock().leading
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        self.0.replica.lock().changed.subscribe().into_changes().boxed()
    }
}

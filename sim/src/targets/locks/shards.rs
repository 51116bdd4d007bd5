//! The shards behind home: their tables, over a simple stand-in for consensus ([`crate::runtime::fake_consensus`]).

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use lockservice::{Error, Shard, Table, engine::Engine, message::Command};
use parking_lot::Mutex;
use raft::Index;
use tokio_stream::wrappers::WatchStream;
use world::Time;

use super::{check::Judge, state_machine::Replica};
use crate::{
    runtime::fake_consensus::{self, Consensus, Member, Missed},
    runtime::rng::Dice,
};

/// One shard.
pub(super) type Side = Consensus<Replica>;

/// A shard on so many coordinators.
pub(super) fn side(
    shard: Shard,
    shards: u32,
    places: usize,
    judge: &Arc<Mutex<Judge>>,
    dice: Dice,
) -> Arc<Mutex<Side>> {
    let replicas = (0..places).map(|_| Replica::new(shard, shards, Arc::clone(judge)));
    Side::new(replicas.collect(), dice)
}

impl fake_consensus::Replica for Replica {
    fn run(&mut self, index: Index, body: &[u8]) -> Bytes {
        Self::run(self, index, body)
    }

    fn reload(&mut self) {
        // Nobody listens any more; all else is as on its disk, and as everywhere.
        self.table = Table::load(&self.table.save()).expect("a table can be read again");
    }

    fn leading(&mut self) -> &mut Option<u64> {
        &mut self.leading
    }

    fn stir(&self) {
        Self::stir(self);
    }
}

/// The engine of a shard's server at a place.
pub(super) struct SideEngine(pub(super) Member<Replica>);

fn missed(why: Missed) -> Error {
    match why {
        Missed::Elsewhere(place) => Error::NotLeader { leader: Some(place as u64 + 1) },
        Missed::Unknown => Error::Unreachable,
    }
}

#[async_trait]
impl Engine for SideEngine {
    async fn propose(&self, command: Command, _: Time) -> Result<Bytes, Error> {
        self.0.propose(&command.encode()).await.map_err(missed)
    }

    async fn barrier(&self, _: Time) -> Result<(), Error> {
        self.0.barrier().await.map_err(missed)
    }

    fn look(&self, look: &mut dyn FnMut(&mut Table)) {
        look(&mut self.0.replica.lock().table);
    }

    fn leading(&self) -> Option<u64> {
        self.0.replica.lock().leading
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        WatchStream::from_changes(self.0.replica.lock().moved.subscribe()).map(|_| ()).boxed()
    }
}

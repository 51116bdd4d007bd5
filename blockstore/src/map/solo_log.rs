//! A volume map that is neither replicated nor stored, for tests and for a recovery in progress.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use world::{Time, World, watch};

use super::{
    api::MapError,
    log::{Log, apply},
    machine::Map,
    service::{MapConfig, MapServer},
};

impl MapServer {
    /// Starts a map that is neither replicated nor stored, for tests of clients and block servers.
    #[must_use]
    pub fn solo(world: &World, config: MapConfig) -> Arc<Self> {
        Self::with_log(world, Arc::new(SoloLog::new()), config)
    }
}

/// A [`Log`] that applies each command immediately and is always the leader.
pub(crate) struct SoloLog {
    map: Mutex<Map>,
    applied: watch::Sender<u64>,
}

impl SoloLog {
    pub(crate) fn new() -> Self {
        Self::starting_from(Map::new())
    }

    pub(crate) fn starting_from(map: Map) -> Self {
        Self { map: Mutex::new(map), applied: watch::Sender::new(0) }
    }
}

#[async_trait]
impl Log for SoloLog {
    async fn propose(&self, command: Bytes, _: Time) -> Result<Bytes, MapError> {
        let reply = apply(&mut self.map.lock(), &command);
        self.applied.send_modify(|applied| *applied += 1);
        Ok(reply)
    }

    async fn barrier(&self, _: Time) -> Result<(), MapError> {
        Ok(())
    }

    fn look(&self, look: &mut dyn FnMut(&Map)) {
        look(&self.map.lock());
    }

    fn lead(&self) -> Result<u64, MapError> {
        Ok(1)
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        self.applied.subscribe().into_changes().boxed()
    }
}

//! Serves a rebuilt map from memory, before any coordinator stores it.

use std::{collections::BTreeSet, sync::Arc};

use world::World;

use crate::{
    ids::ServerId,
    map::{Log as _, Map, MapConfig, MapServer, MapService, solo_log::SoloLog},
};

/// A volume map in memory that expires no server. A chain that merges its replicas needs all of
/// them, so it must not continue without one.
pub struct TemporaryMap {
    log: Arc<SoloLog>,
    server: Arc<MapServer>,
    /// The groups that have not been seen in sync yet.
    unsynced: BTreeSet<usize>,
}

impl TemporaryMap {
    /// Starts serving `map`.
    #[must_use]
    pub fn new(world: &World, map: Map, config: MapConfig) -> Self {
        let unsynced = (0..map.rows.len()).collect();
        let log = Arc::new(SoloLog::starting_from(map));
        Self { server: MapServer::new(world, log.clone(), config), log, unsynced }
    }

    /// The service for block servers and clients.
    #[must_use]
    pub fn service(&self) -> Arc<dyn MapService> {
        self.server.clone()
    }

    /// The servers that have not registered yet.
    #[must_use]
    pub fn unregistered(&self) -> Vec<ServerId> {
        let map = self.snapshot();
        map.servers.iter().filter(|(_, server)| !server.up).map(|(id, _)| *id).collect()
    }

    /// The number of chains that no call has found in sync yet. Later resyncs, as after a backfill,
    /// do not count.
    pub fn poll_unsynced(&mut self) -> usize {
        let rows = self.snapshot().rows;
        self.unsynced.retain(|group| rows.get(*group).is_some_and(|row| !row.in_sync));
        self.unsynced.len()
    }

    /// The current state. To store the map, first stop serving it: block servers refuse a map that
    /// is older than a version that they have received.
    #[must_use]
    pub fn snapshot(&self) -> Map {
        let mut snapshot = Map::new();
        self.log.look(&mut |map| snapshot.clone_from(map));
        snapshot
    }
}

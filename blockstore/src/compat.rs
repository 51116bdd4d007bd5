//! Deprecated aliases that keep the paths of the last release working.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "hidden aliases")]

use std::{path::Path, sync::Arc};

use world::{Time, World};

use crate::{
    Fence,
    bug::Bug,
    engine::{CommitterMode, Engine, EngineConfig, Index},
    ids::{BlockId, ChainVersion, GroupBits, Incarnation, ServerId, Volume},
    map::{Log, Map, MapClient, MapConfig, MapError, MapServer, MapView},
    protocol::{
        link::FenceWatermark,
        message::{BlockContent, Request},
    },
    server::Server,
    store::{HashRange, StoreError},
    testing::MemoryDisk,
};

pub(crate) mod root {
    #[deprecated(note = "renamed to `SpaceRequest`")]
    pub type SpaceAsk = crate::SpaceRequest;

    pub mod bulk {
        pub use crate::protocol::bulk::*;

        #[deprecated(note = "renamed to `BulkService`")]
        pub type Answers = BulkService;

        #[deprecated(note = "renamed to `ConnectionPool`")]
        pub type Lines = ConnectionPool;
    }

    pub mod link {
        pub use crate::protocol::link::*;

        #[deprecated(note = "renamed to `FenceWatermark`")]
        pub type Bygone = FenceWatermark;

        #[deprecated(note = "renamed to `LeaseGrant`")]
        pub type Granted = LeaseGrant;

        #[deprecated(note = "renamed to `KnownVersions`")]
        pub type Known = KnownVersions;

        #[deprecated(note = "renamed to `MapUpdate`")]
        pub type News = MapUpdate;

        pub use crate::protocol::link::RestartState as Past;

        pub use crate::protocol::link::ReplicaState as Standing;
    }

    pub mod memory {
        pub use crate::testing::{MemoryDisk, MemorySession};
    }

    pub mod message {
        pub use crate::protocol::message::*;

        #[deprecated(note = "renamed to `DedupRecord`")]
        pub type Seen = DedupRecord;

        #[deprecated(note = "renamed to `Tombstone`")]
        pub type Swept = Tombstone;
    }

    pub mod place {
        pub use crate::ids::*;
    }
}

pub(crate) mod bug {
    #[deprecated(note = "use `Bug::choose`")]
    pub fn seed(bug: Option<crate::bug::Bug>) {
        crate::bug::Bug::choose(bug);
    }
}

pub(crate) mod engine {
    pub use crate::engine::CommitterMode as Drive;
}

pub(crate) mod map {
    #[deprecated(note = "renamed to `MapView`")]
    pub type Chart = crate::map::MapView;

    #[deprecated(note = "renamed to `RemoteMap`")]
    pub type MapWire = crate::map::RemoteMap;
}

pub(crate) mod store {
    #[deprecated(note = "renamed to `CommitFuture`")]
    pub type Committing = crate::store::CommitFuture;

    #[deprecated(note = "renamed to `ReadResult`")]
    pub type Found = crate::store::ReadResult;

    #[deprecated(note = "renamed to `HashRange`")]
    pub type Hashes = crate::store::HashRange;

    pub mod mem {
        pub use crate::testing::MemStore;
    }
}

impl Bug {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `description`")]
    #[must_use]
    pub const fn what(self) -> &'static str {
        self.description()
    }
}

impl BlockId {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `containing`")]
    #[must_use]
    pub fn holding(volume: Volume, offset: u64) -> Self {
        Self::containing(volume, offset)
    }
}

impl GroupBits {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX`")]
    pub const MOST: Self = Self::MAX;
}

impl HashRange {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `overlaps`")]
    #[must_use]
    pub fn meets(self, other: Self) -> bool {
        self.overlaps(other)
    }
}

impl FenceWatermark {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `up_to_except`")]
    pub fn but_known(newest: u64, known: impl Iterator<Item = u64>) -> Self {
        Self::up_to_except(newest, known)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `covers`")]
    #[must_use]
    pub fn holds(&self, session: Fence) -> bool {
        self.covers(session)
    }
}

impl Request {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_internal`")]
    #[must_use]
    pub fn is_of_members(&self) -> bool {
        self.is_internal()
    }
}

impl BlockContent {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `repair_from`")]
    pub fn complete(&mut self, other: &Self) {
        self.repair_from(other);
    }
}

impl Engine {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_index`")]
    pub fn over(
        world: &World,
        config: EngineConfig,
        open_index: impl FnOnce(&Path) -> Result<Arc<dyn Index>, StoreError>,
        mode: CommitterMode,
    ) -> Result<Self, StoreError> {
        Self::with_index(world, config, open_index, mode)
    }
}

impl Map {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `active_servers`")]
    #[must_use]
    pub fn acting(&self) -> Vec<(ServerId, Incarnation)> {
        self.active_servers()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `view`")]
    #[must_use]
    pub fn chart(&self) -> MapView {
        self.view()
    }
}

impl MapClient {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `view`")]
    pub async fn chart(
        &self,
        newer_than: u64,
        deadline: Time,
    ) -> Result<Option<MapView>, MapError> {
        self.view(newer_than, deadline).await
    }
}

impl MapServer {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `FENCE_PRUNE_BATCH`")]
    pub const MANY_FENCES: usize = Self::FENCE_PRUNE_BATCH;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `enable_fence_pruning`")]
    pub fn follow(
        &self,
        batch: usize,
        watermark: impl Fn() -> FenceWatermark + Send + Sync + 'static,
    ) {
        self.enable_fence_pruning(batch, watermark);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_log`")]
    #[must_use]
    pub fn over(world: &World, log: Arc<dyn Log>, config: MapConfig) -> Arc<Self> {
        Self::with_log(world, log, config)
    }
}

impl Server {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `serving_groups`")]
    #[must_use]
    pub fn serves(&self) -> Vec<(HashRange, ChainVersion, bool)> {
        self.serving_groups()
    }
}

impl MemoryDisk {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `reconnect`")]
    pub fn mend(&self) {
        self.reconnect();
    }
}

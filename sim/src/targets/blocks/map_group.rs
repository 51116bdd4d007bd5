//! The volume map of a simulated cluster: a server of it on each coordinator, over a simple stand-in for consensus
//! ([`crate::runtime::fake_consensus`]). Whose processes the coordinators are, and when they end, is not known here.

use std::sync::Arc;

use async_trait::async_trait;
use blockstore::{
    link::Bygone,
    map::{Log, Map, MapClient, MapConfig, MapError, MapServer, MapService},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use parking_lot::Mutex;
use replica::{Index, StateMachine as _};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use world::{Time, World};

use super::net::{COORDINATORS, Desk, MapLine, Net, Place};
use crate::{
    runtime::fake_consensus::{Consensus, Member, Missed, Replica},
    runtime::rng::Dice,
};

/// The map on one coordinator.
struct Copied {
    map: Map,
    leading: Option<u64>,
    moved: watch::Sender<u64>,
}

impl Default for Copied {
    fn default() -> Self {
        Self { map: Map::new(), leading: None, moved: watch::Sender::new(0) }
    }
}

impl Replica for Copied {
    fn run(&mut self, index: Index, body: &[u8]) -> Bytes {
        self.map.apply(index, body)
    }

    fn reload(&mut self) {
        let mut checkpoint = Vec::new();
        self.map.checkpoint().write(&mut checkpoint).expect("memory takes what is written");
        self.map.restore(&mut &checkpoint[..]).expect("a map can be read again");
    }

    fn leading(&mut self) -> &mut Option<u64> {
        &mut self.leading
    }

    fn stir(&self) {
        self.moved.send_modify(|moved| *moved += 1);
    }
}

/// What a map server has below it.
struct Below(Member<Copied>);

fn missed(why: Missed) -> MapError {
    match why {
        Missed::Elsewhere(place) => MapError::NotLeader { leader: Some(place as u64 + 1) },
        Missed::Unknown => MapError::Deadline,
    }
}

#[async_trait]
impl Log for Below {
    async fn propose(&self, command: Bytes, _: Time) -> Result<Bytes, MapError> {
        self.0.propose(&command).await.map_err(missed)
    }

    async fn barrier(&self, _: Time) -> Result<(), MapError> {
        self.0.barrier().await.map_err(missed)
    }

    fn look(&self, look: &mut dyn FnMut(&Map)) {
        look(&self.0.replica.lock().map);
    }

    fn lead(&self) -> Result<u64, MapError> {
        let leading = self.0.replica.lock().leading;
        leading.ok_or(MapError::NotLeader { leader: None })
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        WatchStream::from_changes(self.0.replica.lock().moved.subscribe()).map(|_| ()).boxed()
    }
}

/// The volume map on all coordinators.
pub(crate) struct Maps {
    config: MapConfig,
    group: Arc<Mutex<Consensus<Copied>>>,
    desks: [Desk<MapServer>; COORDINATORS.len()],
}

impl Maps {
    /// None of the coordinators runs yet.
    pub(super) fn new(dice: Dice, config: MapConfig) -> Self {
        let replicas = COORDINATORS.map(|_| Arc::default());
        Self { config, group: Consensus::new(replicas.into(), dice), desks: Default::default() }
    }

    /// The process of the coordinator at a place has ended; another begins, if there is a world for it.
    pub(crate) fn restart(&self, place: usize, world: Option<&World>) {
        let before = self.desks[place].lock().take();
        drop(before);
        self.group.lock().restart(place, world.is_some());
        let Some(world) = world else { return };
        let below = Below(Consensus::member(&self.group, world, place));
        let server = MapServer::over(world, Arc::new(below), self.config.clone());
        *self.desks[place].lock() = Some((world.clone(), server));
    }

    /// The coordinator at a place knows which sessions are over for good, and forgets their fences two at a time.
    pub(crate) fn forget(&self, place: usize, bygone: impl Fn() -> Bygone + Send + Sync + 'static) {
        if let Some((_, server)) = &*self.desks[place].lock() {
            server.follow(2, bygone);
        }
    }

    /// Whether the coordinator at a place has a process.
    pub(crate) fn is_running(&self, place: usize) -> bool {
        self.desks[place].lock().is_some()
    }

    /// A coordinator does nothing from now on, or goes on.
    pub(crate) fn freeze(&self, place: usize, frozen: bool) {
        self.group.lock().freeze(place, frozen);
    }

    /// Another coordinator comes to lead, if it can.
    pub(crate) fn elect(&self, place: usize, now: Time) -> bool {
        self.group.lock().elect(place, now)
    }

    /// The place of the coordinator that leads.
    pub(crate) fn leader(&self) -> usize {
        self.group.lock().leader()
    }

    /// The map server that leads, and its world, if its process runs.
    pub(crate) fn leading(&self) -> Option<(World, Arc<MapServer>)> {
        self.desks[self.leader()].lock().clone()
    }

    /// Roles change as time goes on; whether any did.
    pub(crate) fn follow(&self, now: Time) -> bool {
        self.group.lock().follow(now)
    }

    /// No outcome is unknown any more but where the leader changes.
    pub(crate) fn heal(&self) {
        self.group.lock().heal();
    }

    /// The map, as it has been decided on.
    pub(crate) fn look<R>(&self, look: impl FnOnce(&Map) -> R) -> R {
        look(&self.group.lock().replica().lock().map)
    }

    /// One machine's way to the map.
    pub(crate) fn client(&self, net: &Net, me: Place, world: &World) -> MapClient {
        let line = |(number, place): (usize, Place)| {
            let desk = Arc::clone(&self.desks[number]);
            let line = MapLine { net: net.clone(), me, world: world.clone(), there: place, desk };
            (number as u64 + 1, Arc::new(line) as Arc<dyn MapService>)
        };
        MapClient::new(world, COORDINATORS.into_iter().enumerate().map(line).collect())
    }
}

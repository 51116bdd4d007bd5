//! The volume map of a simulated cluster: one map server per coordinator, on
//! [`crate::runtime::fake_consensus`].

use std::sync::Arc;

use async_trait::async_trait;
use blockstore::{
    map::{Log, Map, MapClient, MapConfig, MapError, MapServer, MapService},
    protocol::link::FenceWatermark,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use parking_lot::Mutex;
use replica::{Index, StateMachine as _};
use world::{Time, World, watch};

use super::{
    net::{COORDINATORS, MapConnection, Net, NodeAddr, ServiceSlot},
    outdated_copies::OutdatedCopies,
};
use crate::runtime::{
    fake_consensus::{Consensus, Member, Replica, RequestError},
    rng::Rng,
};

/// One coordinator's replica of the map.
struct MapReplica {
    map: Map,
    copies: OutdatedCopies,
    leading: Option<u64>,
    moved: watch::Sender<u64>,
}

impl Default for MapReplica {
    fn default() -> Self {
        Self {
            map: Map::new(),
            copies: OutdatedCopies::default(),
            leading: None,
            moved: watch::Sender::new(0),
        }
    }
}

impl Replica for MapReplica {
    fn apply(&mut self, index: Index, body: &[u8]) -> Bytes {
        let outcome = self.map.apply(index, body).expect("the command is known");
        self.copies.observe(&self.map);
        outcome
    }

    fn reload(&mut self) {
        let mut checkpoint = Vec::new();
        self.map.checkpoint().write(&mut checkpoint).expect("writing to a Vec cannot fail");
        self.map.restore(&mut &checkpoint[..]).expect("a map checkpoint loads");
    }

    fn leading(&mut self) -> &mut Option<u64> {
        &mut self.leading
    }

    fn notify(&self) {
        self.moved.send_modify(|moved| *moved += 1);
    }
}

/// The replicated log below a map server.
struct MapLog(Member<MapReplica>);

fn to_error(why: RequestError) -> MapError {
    match why {
        RequestError::NotLeader(member_index) => {
            MapError::NotLeader { leader: Some(member_index as u64 + 1) }
        }
        RequestError::Unknown => MapError::Deadline,
    }
}

#[async_trait]
impl Log for MapLog {
    async fn propose(&self, command: Bytes, _: Time) -> Result<Bytes, MapError> {
        self.0.propose(&command).await.map_err(to_error)
    }

    async fn barrier(&self, _: Time) -> Result<(), MapError> {
        self.0.barrier().await.map_err(to_error)
    }

    fn look(&self, look: &mut dyn FnMut(&Map)) {
        look(&self.0.replica.lock().map);
    }

    fn lead(&self) -> Result<u64, MapError> {
        let leading = self.0.replica.lock().leading;
        leading.ok_or(MapError::NotLeader { leader: None })
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        self.0.replica.lock().moved.subscribe().into_changes().boxed()
    }
}

/// The volume map on all coordinators.
pub(crate) struct MapGroup {
    config: MapConfig,
    group: Arc<Mutex<Consensus<MapReplica>>>,
    service_slots: [ServiceSlot<MapServer>; COORDINATORS.len()],
    /// What answers at each coordinator's address: its map server, or a disaster recovery.
    listeners: [ServiceSlot<dyn MapService>; COORDINATORS.len()],
    /// Whether a disaster has destroyed the map. The replicas then have its last state.
    is_lost: bool,
}

impl Drop for MapGroup {
    fn drop(&mut self) {
        // A map server that searches journals has a client of all map servers.
        self.service_slots.iter().for_each(|slot| drop(slot.lock().take()));
        self.listeners.iter().for_each(|slot| drop(slot.lock().take()));
    }
}

impl MapGroup {
    /// Creates the group with all coordinators stopped.
    pub(super) fn new(rng: Rng, config: MapConfig) -> Self {
        let replicas = COORDINATORS.map(|_| Arc::default());
        Self {
            config,
            group: Consensus::new(replicas.into(), rng),
            service_slots: Default::default(),
            listeners: Default::default(),
            is_lost: false,
        }
    }

    pub(crate) const fn config(&self) -> &MapConfig {
        &self.config
    }

    /// Serves `service` at a coordinator's address, or closes that address.
    pub(crate) fn listen(
        &self,
        member_index: usize,
        service: Option<(World, Arc<dyn MapService>)>,
    ) {
        let before = std::mem::replace(&mut *self.listeners[member_index].lock(), service);
        drop(before);
    }

    /// Stops all map servers for good.
    pub(crate) fn lose(&mut self) {
        (0..COORDINATORS.len()).for_each(|member_index| self.restart(member_index, None));
        self.is_lost = true;
    }

    pub(crate) const fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Replaces the lost map.
    pub(crate) fn restore(&mut self, map: &Map) {
        self.group.lock().overwrite(|replica| {
            replica.map.clone_from(map);
            replica.copies = OutdatedCopies::default();
        });
        self.is_lost = false;
    }

    /// Stops a coordinator's map server, and starts a new one if `world` is given.
    pub(crate) fn restart(&self, member_index: usize, world: Option<&World>) {
        let before = self.service_slots[member_index].lock().take();
        drop(before);
        self.listen(member_index, None);
        self.group.lock().restart(member_index, world.is_some());
        let Some(world) = world else { return };
        let log = MapLog(Consensus::member(&self.group, world, member_index));
        let server = MapServer::with_log(world, Arc::new(log), self.config.clone());
        self.listen(member_index, Some((world.clone(), server.clone())));
        *self.service_slots[member_index].lock() = Some((world.clone(), server));
    }

    /// Gives a map server the source of permanently ended sessions. The server drops their fences
    /// in batches of two.
    pub(crate) fn watch_ended_sessions(
        &self,
        member_index: usize,
        watermark: impl Fn() -> FenceWatermark + Send + Sync + 'static,
    ) {
        if let Some((_, server)) = &*self.service_slots[member_index].lock() {
            server.enable_fence_pruning(2, watermark);
        }
    }

    /// Returns the map server of a coordinator, if that is running.
    pub(crate) fn server(&self, member_index: usize) -> Option<Arc<MapServer>> {
        self.service_slots[member_index].lock().clone().map(|(_, server)| server)
    }

    /// Returns whether a coordinator is running.
    pub(crate) fn is_running(&self, member_index: usize) -> bool {
        self.service_slots[member_index].lock().is_some()
    }

    /// Pauses or resumes a coordinator's part in the group.
    pub(crate) fn freeze(&self, member_index: usize, frozen: bool) {
        self.group.lock().freeze(member_index, frozen);
    }

    /// Makes a coordinator the leader. Returns false if it is down, paused or already the leader.
    pub(crate) fn elect(&self, member_index: usize, now: Time) -> bool {
        self.group.lock().elect(member_index, now)
    }

    /// Returns the index of the leading coordinator.
    pub(crate) fn leader(&self) -> usize {
        self.group.lock().leader()
    }

    /// Returns the leading map server and its world, if it is running.
    pub(crate) fn leading(&self) -> Option<(World, Arc<MapServer>)> {
        self.service_slots[self.leader()].lock().clone()
    }

    /// Updates the coordinators' roles. Returns whether any changed.
    pub(crate) fn update_roles(&self, now: Time) -> bool {
        self.group.lock().update_roles(now)
    }

    /// Stops injecting unknown outcomes, except at leader changes.
    pub(crate) fn heal(&self) {
        self.group.lock().heal();
    }

    /// Inspects the committed state of the map.
    pub(crate) fn inspect<R>(&self, read: impl FnOnce(&Map) -> R) -> R {
        read(&self.group.lock().replica().lock().map)
    }

    /// Returns the outcome of the checks of B13 since the last call, if there were any.
    pub(crate) fn take_checks_of_copies(&self) -> Option<Result<(), String>> {
        self.group.lock().replica().lock().copies.outcome.take()
    }

    /// Returns a map client for the machine at `local`.
    pub(crate) fn client(&self, net: &Net, local: NodeAddr, world: &World) -> MapClient {
        let connect = |(number, addr): (usize, NodeAddr)| {
            let service_slot = Arc::clone(&self.listeners[number]);
            let connect = MapConnection {
                net: net.clone(),
                local,
                world: world.clone(),
                remote: addr,
                service_slot,
            };
            (number as u64 + 1, Arc::new(connect) as Arc<dyn MapService>)
        };
        MapClient::new(world, COORDINATORS.into_iter().enumerate().map(connect).collect())
    }
}

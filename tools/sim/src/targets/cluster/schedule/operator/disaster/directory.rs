//! The data directory of the coordinator in whose place a recovery runs.
//!
//! Simulated coordinators keep no files, so their state is converted to and from `replica`'s.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use blockstore::map::Map;
use client::config;
use lockservice::Table;
use replica::{Generation, GroupId, Index, NewLog, StoredLog};
use wire::{Identity, NodeId, Role};
use world::{Address, World};

use crate::{
    runtime::disk::SimDisk,
    targets::{
        blocks::{cluster::Cluster as Servers, net::COORDINATORS},
        cluster::coordinators::{LEASE, State},
    },
};

const DIR: &str = "/coordinator";
const RAFT_DIR: &str = "/coordinator/raft";
const LOCKS: GroupId = GroupId(1);
const MAP: GroupId = GroupId(2);

/// A coordinator's configuration and disk. Clones share the disk.
#[derive(Clone)]
pub(super) struct CoordinatorDir {
    pub(super) member_index: usize,
    pub(super) config: config::Coordinator,
    disk: SimDisk,
    /// Converts the state.
    helper: World,
}

impl CoordinatorDir {
    /// Creates an empty directory.
    pub(super) fn new(servers: &mut Servers, member_index: usize) -> Self {
        let map = servers.map_group.config();
        let node = COORDINATORS[member_index];
        let peer = config::Peer::new(node, Address::Unix(Path::new(DIR).join("socket")));
        let mut client = config::Client::new(map.cluster, vec![peer]);
        client.lease = LEASE;
        let initial = map.servers.iter().map(|server| server.0).collect();
        let config = config::Coordinator::new(node, DIR.into(), map.replication, initial, client);
        Self { member_index, config, disk: servers.empty_disk(), helper: servers.helper_machine() }
    }

    /// Gives a machine this disk.
    pub(super) fn mount_on(&self, world: World) -> World {
        World { disk: Arc::new(self.disk.clone()), ..world }
    }

    /// Keeps this percentage of the unsynced sectors.
    pub(super) fn lose_power(&self, kept_percent: u64) {
        self.disk.lose_power(kept_percent);
    }

    pub(super) fn write(&self, state: State) {
        let world = self.mount_on(self.helper.clone());
        let me = self.identity();
        let voters = BTreeMap::from([(me.node, String::new())]);
        let start = (Generation(0), Index(1));
        let mut log = NewLog::create(&world, me, Path::new(RAFT_DIR), start, voters)
            .expect("the directory is empty");
        log.add_group(MAP, state.map).expect("the disk has no faults");
        log.add_group(LOCKS, state.locks).expect("the disk has no faults");
    }

    pub(super) fn read(&self) -> State {
        let world = self.mount_on(self.helper.clone());
        let log = StoredLog::open(&world, self.identity(), Path::new(RAFT_DIR))
            .expect("a recovery stores a log");
        let map = log.replay(MAP, Map::new()).expect("a recovery stores a map");
        let locks = log.replay(LOCKS, Table::new()).expect("a recovery stores a lock table");
        State { map: map.machine, locks: locks.machine }
    }

    fn identity(&self) -> Identity {
        self.config.client.identity(NodeId(self.config.node), Role::Coordinator)
    }
}

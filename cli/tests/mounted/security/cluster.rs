//! A cluster on loopback that requires TLS: one coordinator, two block servers and a worker.

use std::{fs, net::Ipv4Addr};

use wire::{ClusterId, NodeId, auth::Grant, tls::testing::TestCa};
use world::{Address, World};

use crate::harness::{Cluster, describe, eventually, make_private, plumeria};

pub(super) const CLUSTER: ClusterId = ClusterId(0x5ec);
pub(super) const BLOCK_SERVERS: [u64; 2] = [11, 12];
pub(super) const WORKER: u64 = 21;
/// The node that all servers know to be revoked.
pub(super) const REVOKED_NODE: u64 = 666;

pub(super) struct SecuredCluster {
    pub(super) files: Cluster,
    pub(super) ca: TestCa,
    pub(super) coordinator: Address,
    pub(super) worker: Address,
    lease: String,
}

/// A free port on a random loopback address, where no other test takes it before it is used.
fn free_address(world: &World) -> Address {
    let [a, b, ..] = world.rng().next_u64().to_le_bytes();
    let host = Ipv4Addr::new(127, a, b, 9);
    let [port] = launcher::free_ports(host).unwrap();
    format!("{host}:{port}").parse().unwrap()
}

impl SecuredCluster {
    /// Starts the coordinator and the block servers.
    pub(super) fn start(lease: String) -> Self {
        let world = World::real();
        let mut cluster = Self {
            files: Cluster::new(),
            ca: TestCa::new(&world, CLUSTER),
            coordinator: free_address(&world),
            worker: free_address(&world),
            lease,
        };
        let dir = cluster.files.text("coordinator");
        let keys = format!("node = 1\ndir = {dir:?}\nreplicas = 2\nservers = {BLOCK_SERVERS:?}");
        cluster.spawn("coordinator", 1, Grant::Coordinator(NodeId(1)), &keys);
        for id in BLOCK_SERVERS {
            let dir = cluster.files.text(&format!("block-{id}"));
            let keys = format!("node = {id}\ndir = {dir:?}\nlisten = \"{}\"", free_address(&world));
            cluster.spawn("block", id, Grant::Block(NodeId(id)), &keys);
        }
        cluster
    }

    pub(super) fn start_worker(&mut self) {
        let scratch = self.files.text("scratch");
        let keys = format!("node = {WORKER}\nscratch = {scratch:?}\nslots = 1\ntask_mib = 16");
        self.spawn("worker", WORKER, Grant::Worker(NodeId(WORKER)), &keys);
    }

    /// Waits until the worker has formatted the volume and registered.
    pub(super) fn await_worker(&self) {
        let admin = self.client(2, Grant::Admin);
        eventually(|| {
            let output = plumeria(&["registry", "get", &admin, &format!("/workers/{WORKER}")]);
            if output.status.success() { Ok(()) } else { Err(describe(&output)) }
        });
    }

    /// Issues a certificate to `node`, and returns the path of its client configuration.
    pub(super) fn client(&self, node: u64, grant: Grant) -> String {
        let path = self.files.text(&format!("client-{node}.toml"));
        fs::write(&path, self.client_table("", node, grant)).unwrap();
        path
    }

    fn client_table(&self, prefix: &str, node: u64, grant: Grant) -> String {
        let Self { coordinator, worker, lease, .. } = self;
        let dir = self.files.path(&format!("tls-{node}"));
        fs::create_dir_all(&dir).unwrap();
        self.ca.write(&dir, node, &[grant]);
        make_private(&dir);
        fs::write(dir.join("revoked"), format!("{REVOKED_NODE}\n")).unwrap();
        format!(
            "cluster = \"{CLUSTER}\"\nlease = \"{lease}\"\n[{prefix}tls]\ndir = {dir:?}\n\
             [[{prefix}coordinators]]\nnode = 1\naddress = \"{coordinator}\"\n\
             [[{prefix}workers]]\nnode = {WORKER}\naddress = \"{worker}\"\n"
        )
    }

    fn spawn(&mut self, role: &str, node: u64, grant: Grant, keys: &str) {
        let config = format!("{keys}\n[client]\n{}", self.client_table("client.", node, grant));
        self.files.launcher.start_role(role, &format!("{role}-{node}"), &config).unwrap();
    }
}

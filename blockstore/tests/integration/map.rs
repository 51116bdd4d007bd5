//! Tests of the replicated volume map on three coordinators, and of the client's failover.

use std::{os::unix::net::UnixListener, path::Path, sync::Arc, time::Duration};

use crate::calls::{call, renew};
use blockstore::protocol::link::{Answer, Call};
use blockstore::{
    Fence, Space,
    ids::{GroupBits, Incarnation, ServerId},
    map::{Change, Map, MapClient, MapConfig, MapServer, MapService, RemoteMap},
    protocol::link::{Heartbeat, KnownVersions, Registration, RestartState},
};
use replica::{GroupConfig, GroupId, Host, LocalMesh};
use tempfile::TempDir;
use wire::{ClusterId, Identity, NodeId, Role};
use world::{
    Address, World,
    testing::simulate,
    testing::{test_world, virtual_time},
};

/// Longer than the test, because not all servers send heartbeats.
const LEASE: Duration = Duration::from_secs(30);

struct Cluster {
    world: World,
    mesh: LocalMesh,
    nodes: Vec<(Host<Map>, Arc<MapServer>)>,
}

impl Cluster {
    async fn start(dir: &Path) -> Self {
        let world = test_world();
        let mesh = LocalMesh::new(&world);
        let ids: Vec<NodeId> = (1..=3).map(NodeId).collect();
        let mut nodes = Vec::new();
        for id in &ids {
            let node_dir = dir.join(format!("node{id}"));
            let config = GroupConfig::new(ClusterId(7), GroupId(2), *id, ids.clone(), node_dir);
            let host = Host::open(&world, config, Map::new(), mesh.transport(*id)).await.unwrap();
            nodes.push((host.clone(), MapServer::open(&world, host, settings())));
        }
        Self { world, mesh, nodes }
    }

    fn client(&self) -> MapClient {
        let peers = self.nodes.iter().zip(1..);
        let peers = peers.map(|((_, map), node)| (node, Arc::clone(map) as Arc<dyn MapService>));
        MapClient::new(&self.world, peers.collect())
    }

    fn leader(&self) -> NodeId {
        let leads = self
            .nodes
            .iter()
            .zip(1..)
            .find(|((host, _), _)| host.role().borrow().is_ready_leader());
        NodeId(leads.unwrap().1)
    }
}

fn settings() -> MapConfig {
    MapConfig {
        cluster: 7,
        servers: (1..=3).map(ServerId).collect(),
        replication: 3,
        bits: GroupBits(4),
        spread: 0,
        lease: LEASE,
        replace: MapConfig::REPLACE,
        rate: 0,
    }
}

fn start(server: u64, start: u128) -> Registration {
    Registration {
        server: ServerId(server),
        directory: u128::from(server),
        start,
        address: Address::Unix(format!("/run/{server}").into()),
        past: RestartState::Nothing,
        space: Space { total: 300, free: 200 },
    }
}

fn heartbeat(server: u64, known: KnownVersions) -> Heartbeat {
    let (server, incarnation) = (ServerId(server), Incarnation(1));
    Heartbeat { server, incarnation, known, confirmed: known.fences, ..Heartbeat::default() }
}

#[virtual_time]
#[test]
async fn map_survives_failover_and_restart() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    let client = cluster.client();
    let deadline = || cluster.world.clock.now() + Duration::from_secs(8);
    for server in 1..=3 {
        let answer = call(&client, Call::Register(start(server, 1)), deadline()).await;
        assert_eq!(answer, Answer::Registered(Incarnation(1)));
    }
    let granted = renew(&client, heartbeat(1, KnownVersions::default()), deadline()).await;
    assert_eq!(granted.lease, LEASE);
    assert_eq!(granted.news.chains.len(), 16);
    let before = client.view(0, deadline()).await.unwrap().unwrap();

    // This deadline is well within a lease, so the fence cannot wait for leases to run out.
    let failover_deadline = deadline();
    cluster.mesh.isolate(cluster.leader());
    let after = client.view(0, failover_deadline).await.unwrap().unwrap();
    assert_eq!(before, after);

    // Heartbeats confirm the fence to the new leader.
    let fence = client.fence(Fence(9), failover_deadline);
    let heartbeats = async {
        loop {
            for server in 1..=3 {
                let known = KnownVersions { map: after.version, fences: 0 };
                let granted = renew(&client, heartbeat(server, known), deadline()).await;
                renew(&client, heartbeat(server, granted.news.known), deadline()).await;
            }
            cluster.world.clock.sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        fenced = fence => fenced.unwrap(),
        () = heartbeats => {}
    }
    for (host, _) in &cluster.nodes {
        host.stop().await;
    }

    let cluster = Cluster::start(dir.path()).await;
    let client = cluster.client();
    let granted = renew(&client, heartbeat(2, KnownVersions::default()), deadline()).await;
    assert_eq!(granted.news.fenced, [Fence(9)]);
    assert_eq!(client.view(0, deadline()).await.unwrap().unwrap(), before);
}

/// Creates a client whose first coordinator is frozen and whose second one leads.
async fn with_frozen_coordinator(
    world: &World,
    dir: &Path,
) -> (UnixListener, Arc<MapServer>, MapClient) {
    let map = MapServer::solo(world, settings());
    let until = world.clock.now() + Duration::from_secs(60);
    for server in 1..=3 {
        call(
            &MapClient::new(world, vec![(1, map.clone())]),
            Call::Register(start(server, 1)),
            until,
        )
        .await;
    }
    let path = dir.join("frozen");
    // The kernel accepts connections for a stopped process, which never answers.
    let frozen = UnixListener::bind(&path).unwrap();
    let me = Identity::new(ClusterId(7), NodeId(3), Role::Block);
    let silent = Arc::new(RemoteMap::new(world, me, &Address::Unix(path)));
    let client = MapClient::new(world, vec![(2, silent), (1, Arc::clone(&map) as _)]);
    (frozen, map, client)
}

#[test]
fn view_request_skips_frozen_coordinator() {
    simulate(|world| async move {
        let dir = TempDir::new().unwrap();
        let (_frozen, _, client) = with_frozen_coordinator(&world, dir.path()).await;
        let began = world.clock.now();
        let view = client.view(0, began + Duration::from_secs(60)).await.unwrap().unwrap();
        assert_eq!(view.chains.len(), 16);
        let took = world.clock.now().since(began);
        assert!(
            took < Duration::from_secs(20),
            "a frozen coordinator delayed the view for {took:?}"
        );
    });
}

#[test]
fn long_poll_leaves_frozen_coordinator() {
    simulate(|world| async move {
        let dir = TempDir::new().unwrap();
        let (_frozen, map, client) = with_frozen_coordinator(&world, dir.path()).await;
        let began = world.clock.now();
        let until = began + Duration::from_secs(60);
        let known = map.chart(0, until).await.unwrap().unwrap().version;
        let update = client.view(known, until);
        let change = async {
            assert!(client.servers(until).await.is_ok());
            map.change(Change::Replicate(2), until).await.unwrap();
        };
        let (update, ()) = tokio::join!(update, change);
        assert!(update.unwrap().unwrap().version > known);
        let took = world.clock.now().since(began);
        assert!(took < Duration::from_secs(40), "the update took {took:?}");
    });
}

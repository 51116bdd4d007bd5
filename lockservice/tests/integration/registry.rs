//! The registry on a full cluster: monotonic reads across coordinators, and access over a socket.

use std::sync::Arc;

use lockservice::{
    Clerk, Locks, clerk,
    registry::{ChangeKind, CreateOptions, NodePath, Scope},
};
use world::{
    World,
    testing::{sleep, virtual_time},
};

use crate::harness::{Cluster, LEASE, config};

fn path(text: &str) -> NodePath {
    NodePath::new(text).unwrap()
}

#[virtual_time]
#[test]
async fn reads_are_monotonic_across_servers() {
    let cluster = Cluster::start(3, LEASE).await;
    let (a, _) = cluster.join(cluster.router(), "a").await;
    let (b, _) = cluster.join(cluster.router(), "b").await;
    let (writer, reader) = (a.registry(), b.registry());
    let node = path("/n");
    writer.create(&node, "0", CreateOptions::default()).await.unwrap();
    reader.sync().await.unwrap();
    let watch = reader.watch(&node, Scope::Node).await.unwrap();
    let (mut seen, mut notifications) = (0, 0);
    for round in 1..=40_u64 {
        let set = writer.set(&node, round.to_string(), None);
        reader.read_from(Arc::clone(&cluster.nodes[round as usize % 3].server) as _);
        let version = reader.get(&node).await.unwrap().unwrap().stat.version;
        assert!(version >= seen, "{version} after {seen}");
        set.await.unwrap();
        reader.sync().await.unwrap();
        seen = reader.get(&node).await.unwrap().unwrap().stat.version;
        assert_eq!(seen, round, "a sync makes earlier writes visible");
        while let Some(change) = watch.try_next() {
            notifications +=
                u64::from(matches!(change.happened, ChangeKind::Set | ChangeKind::Resumed));
        }
        assert!(notifications >= 1, "the watch follows the client");
    }
    a.close().await.unwrap();
    b.close().await.unwrap();
    cluster.stop().await;
}

#[virtual_time]
#[test]
async fn registry_works_over_a_socket() {
    let cluster = Cluster::start(1, LEASE).await;
    let endpoint = Arc::new(cluster.serve().await);
    let renewal_endpoint = Arc::clone(&endpoint);
    let (world, service) = (cluster.world.clone(), endpoint.connect(&cluster.world));
    let connect = move |world: &World| renewal_endpoint.connect(world);
    let clerk =
        Clerk::open_with_renewal_service(world, service, config("far"), connect).await.unwrap();
    clerk.attach(Arc::new(clerk::NoopHolder), None);
    let registry = clerk.registry();
    let make = CreateOptions { ephemeral: true, sequential: true };
    registry.ensure(&path("/a/b")).await.unwrap();
    let watch = registry.watch(&path("/a/b"), Scope::Children).await.unwrap();
    let created = registry.create(&path("/a/b/n-"), "data", make).await.unwrap();
    assert_eq!(created, path("/a/b/n-0000000000"));
    let node = registry.get(&created).await.unwrap().unwrap();
    assert_eq!((&node.data[..], node.stat.owner), (&b"data"[..], Some(registry.session())));
    assert_eq!(watch.try_next().map(|change| change.happened), Some(ChangeKind::Created));
    let refused = registry.delete(&path("/a"), None).await.unwrap_err();
    assert!(refused.to_string().contains("has children"), "{refused}");
    let late = registry.set(&created, "x", Some(9)).await.unwrap_err();
    assert!(late.to_string().contains("version 0"), "{late}");
    assert_eq!(registry.children(&path("/a/b")).await.unwrap(), ["n-0000000000"]);
    // Outlast the lease, which the renewal task extends over its own connection.
    sleep(LEASE * 3 / 2).await;
    assert_eq!(registry.children(&path("/a/b")).await.unwrap(), ["n-0000000000"]);
    clerk.close().await.unwrap();
    cluster.stop().await;
}

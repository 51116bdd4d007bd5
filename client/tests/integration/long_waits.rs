//! What a client does only after many minutes.

use std::{future::pending, sync::Arc, time::Duration};

use blockstore::snapshot::{Command, Schedule};
use client::Hooks;
use fs::{Caller, InodeNo, path};
use lockservice::Locks as _;
use parking_lot::Mutex;
use world::testing::virtual_time;

use crate::cluster::Cluster;
use blockstore::map::{MapClient, MapRpc, RemoteMap};
use wire::{ClusterId, Identity, NodeId, Role};

const MINUTE: Duration = Duration::from_secs(60);

#[virtual_time]
#[test]
async fn idle_lock_is_released_after_an_hour_and_its_open_file_survives() {
    let cluster = Cluster::start().await;
    let idle = cluster.connector("idle").connect().await.unwrap();
    path::write_file(idle.fs(), "/file", "text".into(), Caller::default()).await.unwrap();
    let ino = path::resolve(idle.fs(), "/file").await.unwrap();
    idle.fs().open(ino, false).await.unwrap();
    let is_held = || idle.clerk().all_held().iter().any(|held| held.span.contains(ino.lock()));
    cluster.sleep(59 * MINUTE).await;
    assert!(is_held());
    cluster.sleep(5 * MINUTE).await;
    assert!(!is_held());

    let other = cluster.connector("other").connect().await.unwrap();
    other.fs().unlink(InodeNo::ROOT, b"file").await.unwrap();
    cluster.sleep(MINUTE).await;
    assert_eq!(path::read_range(idle.fs(), ino, 0, u64::MAX).await.unwrap(), b"text");
}

#[virtual_time]
#[test]
async fn unchanged_volume_is_published_again_after_ten_minutes() {
    let cluster = Cluster::start().await;
    let (world, connector) = (&cluster.world, cluster.connector("replica"));
    let writer = cluster.connector("writer").connect().await.unwrap();
    path::write_file(writer.fs(), "/file", "text".into(), Caller::default()).await.unwrap();
    let publisher = cluster.connector("publisher");
    let connect = move || publisher.clone();
    world.spawn(
        "publisher",
        client::run_publisher(world.clone(), cluster.map.clone(), connect, pending()),
    );
    let replica = connector.follow(MINUTE).await.unwrap();
    let fs = Arc::clone(replica.fs());
    world.spawn("replica", replica.run());
    let published = async || {
        let catalog = connector.catalog().await.unwrap();
        catalog.published(connector.volume().handle).iter().map(|it| it.id).collect::<Vec<_>>()
    };

    cluster.sleep(2 * MINUTE).await;
    let first = published().await;
    cluster.sleep(7 * MINUTE).await;
    assert_eq!(published().await, first);
    cluster.sleep(4 * MINUTE).await;
    let second = published().await;
    assert!(second.len() == 1 && second > first, "{first:?}, then {second:?}");
    assert_eq!(path::read_file(&fs, "/file").await.unwrap(), b"text");
}

/// Whether each check of the schedule has succeeded.
#[derive(Default)]
struct Checks(Mutex<Vec<bool>>);

impl Hooks for Checks {
    fn schedule_checked(&self, failure: Option<&str>) {
        self.0.lock().push(failure.is_none());
    }
}

#[virtual_time]
#[test]
async fn failed_scheduled_snapshot_is_retried_after_ten_minutes() {
    let (cluster, checks) = (Cluster::start().await, Arc::new(Checks::default()));
    let connector = cluster.connector("mount").with_hooks(checks.clone());
    let _mount = connector.connect().await.unwrap();
    // A snapshot of a user has the name that the schedule wants.
    let name = format!("daily-{}", &client::format_time(cluster.world.clock.wall().seconds)[..10]);
    let mut session = connector.snapshot_session().await.unwrap();
    let id = session.create(&name).await.unwrap().id;
    session.close().await;
    cluster.world.spawn("schedule", client::run_schedule(connector.clone()));
    cluster.sleep(MINUTE / 2).await;
    let daily = Schedule { daily: 1, ..Schedule::default() };
    connector.change_catalog(Command::Schedule(daily)).await.unwrap();
    cluster.sleep(MINUTE).await;
    assert_eq!(*checks.0.lock(), [true, false]);

    connector.change_catalog(Command::Delete { id }).await.unwrap();
    let is_taken = async || {
        connector.catalog().await.unwrap().find(connector.volume().handle, &name).is_some()
    };
    cluster.sleep(9 * MINUTE).await;
    assert!(!is_taken().await);
    cluster.sleep(MINUTE).await;
    assert!(is_taken().await);
    assert_eq!(*checks.0.lock(), [true, false, true]);
}

#[virtual_time]
#[test]
async fn mount_keeps_its_quorum_although_the_map_answers_late() {
    let mut cluster = Cluster::start().await;
    let world = cluster.world.clone();
    let me = Identity::new(ClusterId(1), NodeId(1), Role::Coordinator);
    let address = "10.0.0.1:7400".parse().unwrap();
    let remote = Arc::new(RemoteMap::new(&world, me, &address));
    cluster.services.map = MapClient::new(&world, vec![(1, remote)]);
    let serve = async {
        cluster.sleep(MINUTE * 2 / 3).await;
        let service = MapRpc::serve(&world, cluster.map.clone(), Arc::new(|_| None));
        wire::Server::new(&world, me).service(service).serve(&address).await.unwrap()
    };
    let connector = cluster.connector("mount");
    let (connection, _serving) = tokio::join!(connector.connect(), serve);
    assert!(connection.unwrap().fs().uses_journal_quorum());
}

//! The leader's upkeep of snapshots: spare epochs and expiry.

use std::time::Duration;

use world::Time;

use super::service::{register_three, solo};
use crate::{
    disk::Fence,
    map::{MAIN, MapService, ReplicaReport},
    snapshot::{Command, VolumeCommand, published_name},
};

#[tokio::test]
async fn snapshot_for_undoing_is_deleted_after_three_days() {
    let (clock, map) = solo();
    clock.advance(Duration::from_millis(1));
    register_three(&map).await;
    let change = async |command| map.snapshot(MAIN, command, Time::NEVER).await.unwrap();
    let session = Fence(1);
    let undo = Command::BeginUndo { session, name: "undo".into(), created: 0 };
    for begin in [Command::begin(session, "manual", None), undo] {
        let id = change(begin).await.revision();
        change(Command::Complete { session, id }).await;
    }
    for (hours, expected) in [(71, &["manual", "undo"][..]), (1, &["manual"])] {
        clock.advance(Duration::from_secs(hours * 3600));
        map.run_monitor().await.unwrap();
        let catalog = map.local_catalog();
        assert_eq!(Vec::from_iter(catalog.snapshots(MAIN).iter().map(|it| &it.name)), expected);
    }
}

#[tokio::test]
async fn lineage_with_many_gaps_gets_spare_epochs() {
    let (clock, map) = solo();
    clock.advance(Duration::from_millis(1));
    register_three(&map).await;
    let change = async |command| map.snapshot(MAIN, command, Time::NEVER).await.unwrap();
    let begin =
        |id| Command::Begin { session: Fence(id), name: id.to_string(), period: None, created: 0 };
    let snapshot = change(begin(1)).await.revision();
    change(Command::Complete { session: Fence(1), id: snapshot }).await;
    // Each clone takes a range of epochs, and so leaves a gap in the lineage of its source.
    let add_gap = async |request: u64| {
        let name = format!("clone{request}");
        change(Command::Volume(VolumeCommand::Clone { request, name, snapshot })).await;
        for session in 0..1024 {
            change(begin(request * 1024 + session)).await;
        }
        map.local_catalog().has_spare_epochs()
    };
    assert!(!add_gap(1).await);
    for request in 2..20 {
        add_gap(request).await;
    }
    assert!(add_gap(20).await);
}

#[tokio::test]
async fn reported_snapshot_outlives_its_successors() {
    let (clock, map) = solo();
    clock.advance(Duration::from_millis(1));
    register_three(&map).await;
    let published =
        || -> Vec<_> { map.local_catalog().published(MAIN).iter().map(|it| it.handle).collect() };
    for session in (1..=3).map(Fence) {
        let name = published_name(session);
        let begin = Command::Begin { session, name, period: None, created: 0 };
        let catalog = map.snapshot(MAIN, begin, Time::NEVER).await.unwrap();
        let id = catalog.published(MAIN).last().unwrap().id;
        map.snapshot(MAIN, Command::Complete { session, id }, Time::NEVER).await.unwrap();
    }
    let all = published();
    for (held, remaining) in [(all[0], vec![all[0], all[2]]), (all[2], vec![all[2]])] {
        for _ in 0..30 {
            let report = ReplicaReport::new("replica".to_owned(), vec![held]);
            map.replicas(MAIN, Some(report), Time::NEVER).await.unwrap();
            clock.advance(Duration::from_secs(3));
            map.run_monitor().await.unwrap();
        }
        assert_eq!(published(), remaining);
    }
    let activity = map.replicas(MAIN, None, Time::NEVER).await.unwrap();
    assert_eq!((activity.client.as_deref(), activity.quiet_for.as_secs()), (Some("replica"), 3));
}

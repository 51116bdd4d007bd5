//! Tests of the decision whether a block server may start on an empty directory.

use std::{path::Path, sync::Arc};

use world::{Time, World, testing::DEADLINE, testing::FakeClock};

use super::{
    registration,
    service::{LEASE, heartbeat, register_three, solo},
};
use crate::{
    ids::ServerId,
    map::{MapClient, MapError, MapServer, MapService},
    protocol::{
        empty_disk::{DiskReport, DiskVerdict, EmptyDiskPolicy, EmptyDiskPolicy::*},
        link::{KnownVersions, Registration, RestartState},
    },
    server::DiskCheck,
};

fn report(server: u64, policy: EmptyDiskPolicy) -> DiskReport {
    let found = "/disk is empty".to_owned();
    DiskReport { server: ServerId(server), process: 1, directory: None, policy, found }
}

/// A map of three servers, of which those in `down` have expired together.
async fn with_down(down: &[u64]) -> (Arc<FakeClock>, Arc<MapServer>) {
    let (clock, map) = solo();
    register_three(&map).await;
    for _ in 0..2 {
        clock.advance(LEASE / 2);
        for server in (1..=3).filter(|server| !down.contains(server)) {
            let renewal = heartbeat(server, 1, KnownVersions::default(), 0);
            map.heartbeat(renewal, Time::NEVER).await.unwrap();
        }
    }
    map.run_monitor().await.unwrap();
    (clock, map)
}

async fn starts(map: &MapServer, report: DiskReport) -> bool {
    map.check_disk(report, Time::NEVER).await.unwrap() == DiskVerdict::Start
}

async fn replace(map: &MapServer, server: u64) -> Result<(), MapError> {
    map.replace_disk(ServerId(server), Time::NEVER).await
}

async fn register_empty(map: &MapServer, server: u64) -> Result<(), MapError> {
    let empty =
        Registration { directory: 9, past: RestartState::Nothing, ..registration(server, 9, true) };
    map.register(empty, Time::NEVER).await.map(drop)
}

#[tokio::test]
async fn new_server_formats_unless_its_node_knows_better() {
    let (_, map) = solo();
    for (policy, expected) in [(ReplaceIfSafe, true), (WaitIfUsed, true), (Wait, false)] {
        assert_eq!(starts(&map, report(1, policy)).await, expected, "{policy:?}");
    }
    let unknown = map.check_disk(report(4, WaitIfUsed), Time::NEVER).await;
    assert!(matches!(unknown, Err(MapError::Refused(_))), "{unknown:?}");
}

#[tokio::test]
async fn consent_applies_to_one_waiting_process() {
    let (_, map) = with_down(&[2]).await;
    assert!(matches!(replace(&map, 1).await, Err(MapError::Refused(_))), "it is running");
    assert!(matches!(replace(&map, 2).await, Err(MapError::NotYet(_))), "it does not wait");
    assert!(!starts(&map, report(2, WaitIfUsed)).await);
    assert_eq!(map.status(Time::NEVER).await.unwrap().waiting[0].server, ServerId(2));

    replace(&map, 2).await.unwrap();
    assert!(starts(&map, report(2, WaitIfUsed)).await);
    assert!(!starts(&map, DiskReport { process: 2, ..report(2, Wait) }).await);
    register_empty(&map, 2).await.unwrap();
    assert_eq!(map.status(Time::NEVER).await.unwrap().waiting, []);
}

#[tokio::test]
async fn formatted_directory_must_be_the_registered_one() {
    let (_, map) = with_down(&[2]).await;
    let formatted = |id| DiskReport { directory: Some(id), ..report(2, Wait) };
    assert!(starts(&map, formatted(registration(2, 1, true).directory)).await);
    assert!(!starts(&map, formatted(9)).await);
}

#[tokio::test]
async fn automatic_replacement_waits_for_the_lease() {
    let (_, map) = with_down(&[2]).await;
    assert!(starts(&map, report(2, ReplaceIfSafe)).await);
    let early = map.check_disk(report(1, ReplaceIfSafe), Time::NEVER).await;
    assert!(matches!(early, Err(MapError::NotYet(_))), "{early:?}");
}

#[tokio::test]
async fn only_copy_of_a_group_is_not_replaced() {
    let (_, map) = with_down(&[1, 2, 3]).await;
    assert!(!starts(&map, report(2, ReplaceIfSafe)).await);
    for refused in [replace(&map, 2).await, register_empty(&map, 2).await] {
        assert!(matches!(&refused, Err(MapError::NotYet(why)) if why.contains("8 of its groups")));
    }
    assert!(map.status(Time::NEVER).await.unwrap().waiting[0].risk.is_some());
}

#[tokio::test]
async fn two_disks_with_a_journal_quorum_are_not_replaced() {
    let (_, map) = with_down(&[1, 2]).await;
    assert!(!starts(&map, report(2, ReplaceIfSafe)).await);
    assert!(matches!(replace(&map, 2).await, Err(MapError::NotYet(_))));
    assert!(matches!(register_empty(&map, 2).await, Err(MapError::NotYet(_))));
    map.register(registration(1, 2, true), Time::NEVER).await.unwrap();
    assert!(starts(&map, report(2, ReplaceIfSafe)).await);
}

#[tokio::test]
async fn absent_disk_is_awaited_and_left_empty() {
    let (world, scratch) = (World::real(), tempfile::tempdir().unwrap());
    let link = MapClient::new(&world, vec![(1, with_down(&[2]).await.1)]);
    let (dir, mut reasons) = (scratch.path().join("disk"), Vec::new());
    let entries = |dir: &Path| world.disk.list(dir).unwrap().len();
    let on_wait = |reason: &str| {
        reasons.push(reason.to_owned());
        if reasons.len() == 1 {
            assert_eq!(entries(scratch.path()), 0);
            world.disk.create_dir_all(&dir).unwrap();
        } else {
            assert_eq!(entries(&dir), 0);
            world.disk.replace(&dir.join("map"), b"").unwrap();
            world.disk.replace(&dir.join("format"), b"").unwrap();
        }
    };
    let check = DiskCheck::new(ServerId(2), dir.clone(), WaitIfUsed);
    let deadline = world.clock.now() + DEADLINE;
    world.until(deadline, check.wait(&world, &link, on_wait)).await.unwrap().unwrap();
    let [missing, empty] = &reasons[..] else { panic!("{reasons:?}") };
    assert!(missing.contains("does not exist") && empty.contains("is empty"), "{reasons:?}");
}

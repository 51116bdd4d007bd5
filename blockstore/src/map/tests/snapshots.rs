//! Snapshots in a cluster that has block servers of version 4.

use std::time::Duration;

use world::Time;

use super::{
    registration,
    service::{heartbeat, register_three, solo},
};
use crate::{
    disk::Fence,
    map::{MAIN, MapError, MapServer, MapService},
    protocol::{
        identity::Claim,
        link::{Call, KnownVersions},
    },
    snapshot::Command,
};

async fn report_upgrade(map: &MapServer, server: u64) {
    let directory = registration(server, 1, true).directory;
    let claim = Claim { directory, knows_epochs: true, ..Claim::default() };
    let call = Call::Heartbeat(heartbeat(server, 1, KnownVersions::default(), 0));
    map.checked(claim, call, Time::NEVER).await.unwrap();
}

#[tokio::test]
async fn snapshots_and_version_4_servers_exclude_each_other() {
    let (clock, map) = solo();
    clock.advance(Duration::from_millis(1));
    register_three(&map).await;
    let begin = Command::Begin { session: Fence(1), name: "a".into(), period: None, created: 0 };
    for server in 1..=3 {
        let refused = map.snapshot(MAIN, begin.clone(), Time::NEVER).await;
        let expected = format!("block server {server} runs a release without snapshots");
        assert!(matches!(&refused, Err(MapError::Refused(it)) if it.contains(&expected)));
        report_upgrade(&map, server).await;
    }
    assert_eq!(map.snapshot(MAIN, begin, Time::NEVER).await.unwrap().snapshots(MAIN).len(), 1);

    let _ = map.register(registration(1, 2, true), Time::NEVER).await;
    let lease = map.heartbeat(heartbeat(1, 2, KnownVersions::default(), 0), Time::NEVER).await;
    assert!(matches!(&lease, Err(MapError::Refused(it)) if it.contains("upgrade")), "{lease:?}");
}

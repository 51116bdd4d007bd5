//! The leader's treatment of block servers that run on old images.

use std::{sync::Arc, time::Duration};

use world::{Time, World};

use super::{registration, service::heartbeat, three};
use crate::{
    ids::{GroupBits, Incarnation, ServerId},
    map::{
        Log as _, MapConfig, MapError, MapServer, MapService as _, Setting, codec::encode_command,
        machine::Command,
    },
    protocol::{
        identity::{Claim, Stamp},
        link::{Call, KnownVersions, Registration, RestartState},
    },
    testing::SoloLog,
};

/// A map of three servers, and the disk of server 1 in two states.
struct Fixture {
    log: Arc<SoloLog>,
    map: Arc<MapServer>,
    image: Option<Stamp>,
    current: Option<Stamp>,
}

impl Fixture {
    async fn new() -> Self {
        let config = MapConfig {
            cluster: 7,
            servers: three(),
            replication: 3,
            bits: GroupBits(3),
            spread: 0,
            lease: Duration::from_secs(600),
            replace: MapConfig::REPLACE,
            rate: 0,
        };
        let log = Arc::new(SoloLog::new());
        let map = MapServer::new(&World::real(), log.clone(), config);
        let mut stamps = Vec::new();
        for server in 1..=3 {
            map.register(registration(server, 1, true), Time::NEVER).await.unwrap();
            stamps.push(map.status(Time::NEVER).await.unwrap().stamp);
        }
        let fixture = Self { log, map, image: stamps[0], current: stamps[2] };
        fixture.renew(fixture.current).await.unwrap();
        fixture.map.run_monitor().await.unwrap();
        fixture
    }

    async fn call(&self, recorded: Option<Stamp>, call: Call) -> Result<(), MapError> {
        let claim = Claim { directory: 1 << 64, recorded, ..Claim::default() };
        self.map.checked(claim, call, Time::NEVER).await.map(drop)
    }

    async fn renew(&self, recorded: Option<Stamp>) -> Result<(), MapError> {
        self.call(recorded, Call::Heartbeat(heartbeat(1, 1, KnownVersions::default(), 0))).await
    }

    async fn register(&self, recorded: Option<Stamp>, past: RestartState) -> Result<(), MapError> {
        self.call(recorded, Call::Register(Registration { past, ..registration(1, 2, true) })).await
    }

    async fn expire(&self, servers: &[u64]) {
        let all = servers.iter().map(|id| (ServerId(*id), Incarnation(1))).collect();
        self.log.propose(encode_command(&Command::Expire(all), None), Time::NEVER).await.unwrap();
    }
}

fn assert_waits(result: &Result<(), MapError>, reason: &str) {
    assert!(matches!(result, Err(MapError::NotYet(text)) if text.contains(reason)), "{result:?}");
}

#[tokio::test]
async fn current_copy_waits_while_the_original_renews_without_a_poll() {
    let it = Fixture::new().await;
    assert_waits(&it.register(it.current, RestartState::Lost).await, "may still be running");
}

#[tokio::test]
async fn resumed_memory_gets_no_lease() {
    let it = Fixture::new().await;
    assert_eq!(it.renew(it.image).await, Err(MapError::Expired(ServerId(1))));
    assert_waits(&it.register(it.image, RestartState::Unbroken).await, "has not expired");
    // A late message of the running process looks the same, and must not harm it.
    assert_eq!(it.renew(it.current).await, Ok(()));
}

#[tokio::test]
async fn old_image_waits_after_any_stop_and_the_current_disk_does_not() {
    use RestartState::{Clean, Lost, Nothing, Unbroken};
    let it = Fixture::new().await;
    it.expire(&[1, 2, 3]).await;
    for past in [Clean, Lost, Nothing, Unbroken] {
        for image in [it.image, None] {
            assert_waits(&it.register(image, past).await, "current copy of 8 of its groups");
        }
    }
    let listed = it.map.status(Time::NEVER).await.unwrap().rolled_back.remove(0);
    assert_eq!((listed.unavailable_groups, listed.awaited), (8, vec![ServerId(2), ServerId(3)]));
    assert_eq!(it.register(it.current, Lost).await, Ok(()));
    assert_eq!(it.map.status(Time::NEVER).await.unwrap().rolled_back, []);
}

#[tokio::test]
async fn consent_needs_a_waiting_server() {
    let it = Fixture::new().await;
    it.expire(&[1, 2, 3]).await;
    let consent = || it.map.configure(Setting::AcceptRollback(vec![ServerId(1)]), Time::NEVER);
    assert_waits(&consent().await, "is not running on an old image");
    assert_waits(&it.register(it.image, RestartState::Clean).await, "current copy");
    assert_eq!(it.map.status(Time::NEVER).await.unwrap().last_loss, 0);
    consent().await.unwrap();
    assert!(it.map.status(Time::NEVER).await.unwrap().last_loss > 0);
    assert_eq!(it.register(it.image, RestartState::Clean).await, Ok(()));
}

#[tokio::test]
async fn old_image_is_no_witness_of_a_journal() {
    let it = Fixture::new().await;
    it.map.set_journal_search(|_| Box::pin(async { Some("a journal needs it".to_owned()) }));
    it.expire(&[1]).await;
    assert_waits(&it.register(it.image, RestartState::Lost).await, "journal");
    // The consent covers only groups.
    it.map.configure(Setting::AcceptRollback(vec![ServerId(1)]), Time::NEVER).await.unwrap();
    assert_waits(&it.register(it.image, RestartState::Lost).await, "journal");
}

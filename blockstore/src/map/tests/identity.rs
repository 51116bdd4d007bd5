//! The map's id and history, the check of block servers' claims, and the suspension of the map.

use std::{sync::Arc, time::Duration};

use world::{Time, World};

use super::{format, registration, running, three};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    map::{
        Change, Log, MapConfig, MapError, MapServer, MapService,
        codec::{decode_map, encode_command, encode_map},
        machine::{Command, Map, Mismatch},
    },
    protocol::{
        identity::{Claim, Sample, Stamp},
        link::{Answer, Call, Checked, Registration, ReplicaState, RestartState},
    },
    snapshot::{self, VolumeCommand},
    testing::SoloLog,
};

fn set_weight(weight: u32) -> Change {
    Change::Set { server: ServerId(1), weight: Some(weight), domain: None }
}

/// Raises the version of the map `count` times under one leadership.
fn advance(map: &mut Map, leadership: u128, count: u32) -> Stamp {
    for _ in 0..count {
        let weight = map.servers[&ServerId(1)].weight + 1;
        map.handle_from(leadership, Command::Change(set_weight(weight))).unwrap();
    }
    map.stamp().unwrap()
}

#[test]
fn own_stamps_are_accepted_after_restore() {
    let mut map = running();
    let stamps: Vec<Stamp> = (0..9).map(|step| advance(&mut map, 100 + step / 2, 1)).collect();
    let restored = decode_map(&encode_map(&map)).unwrap();
    assert_eq!(restored, map);
    for stamp in stamps {
        assert_eq!((stamp.map, restored.check_stamp(stamp)), (100, Ok(())));
    }
    let mut other = running();
    let foreign = advance(&mut other, 200, 1);
    let mismatch = Mismatch::OtherMap { recorded: 200, served: Some(100) };
    assert_eq!(map.check_stamp(foreign), Err(mismatch));
}

#[test]
fn old_copy_is_refused_at_any_version() {
    // The original continues under the leadership of the copy, or under a later one.
    for later in [100, 101] {
        let mut map = running();
        let before = advance(&mut map, 100, 2);
        let mut copy = map.clone();
        let after = advance(&mut map, later, 3);
        for _ in 0..10 {
            assert_eq!(copy.check_stamp(after), Err(Mismatch::OldCopy { recorded: after.version }));
            assert_eq!(copy.check_stamp(before), Ok(()));
            advance(&mut copy, 300, 1);
        }
        assert!(copy.version > after.version);
    }
}

#[test]
fn history_is_bounded() {
    let mut map = running();
    let first = advance(&mut map, 1, 1);
    for leadership in 2..5000 {
        advance(&mut map, leadership, 1);
    }
    assert_eq!(map.history.as_ref().unwrap().epochs.len(), 4096);
    assert_eq!(map.check_stamp(first), Ok(()));
}

#[test]
fn unstamped_blocks_are_checked() {
    let mut map = Map::new();
    let (servers, bits) = (three(), GroupBits(3));
    map.handle(Command::Format { cluster: 7, servers, replication: 2, bits }).unwrap();
    let full = registration(1, 2, true);
    assert_eq!(map.check_blocks(&full, &[]), Err(Mismatch::UnknownServer));
    let empty = Registration { past: RestartState::Nothing, ..full.clone() };
    assert_eq!(map.check_blocks(&empty, &[]), Ok(()));

    map.handle(Command::Register(registration(1, 1, true))).unwrap();
    let find = |member: bool| {
        let place = map.rows.iter().position(|row| row.replica(ServerId(1)).is_some() == member);
        Group(u32::try_from(place.unwrap()).unwrap())
    };
    let check =
        |group, chain| map.check_blocks(&full, &[Sample { hash: bits.hashes(group).1, chain }]);
    let (group, other) = (find(true), find(false));
    let listed = map.rows[group.0 as usize].version;
    let stored = ChainVersion(listed.0 + 1);
    assert_eq!(check(group, listed), Ok(()));
    assert_eq!(check(group, stored), Err(Mismatch::NewerChain { group, stored, listed }));
    assert_eq!(check(other, ChainVersion(1)), Err(Mismatch::UnassignedGroup(other)));
}

#[test]
fn version_4_map_with_grants_is_formatted() {
    let mut unused = running();
    let mut used = running();
    let request = SpaceRequest { spent: 0, holds: 0, least: 1, most: 10 };
    used.handle(Command::Grant { session: Fence(1), request, available: 100 }).unwrap();
    for map in [&mut unused, &mut used] {
        map.handle_from(100, format()).unwrap();
    }
    assert!(used.is_formatted() && !unused.is_formatted());
    used.handle_from(100, Command::Fence(Fence(1))).unwrap();
    assert!(used.is_formatted());
}

#[test]
fn use_of_a_named_volume_leaves_the_main_volume_to_be_formatted() {
    let mut map = running();
    let create = VolumeCommand::Create { request: 1, name: "other".to_owned(), size: None };
    let request = SpaceRequest { spent: 0, holds: 0, least: 1, most: 10 };
    for command in [
        Command::KeepCopies,
        Command::Snapshot(crate::map::MAIN, snapshot::Command::Volume(create)),
        Command::Grant { session: Fence(1), request, available: 100 },
    ] {
        map.handle_from(100, command).unwrap();
    }
    assert!(!map.is_formatted());
    assert!(!map.is_doubted(Mismatch::UnknownServer, ServerId(9), 9));
}

fn service(log: Arc<dyn Log>) -> Arc<MapServer> {
    let config = MapConfig {
        cluster: 7,
        servers: three(),
        replication: 3,
        bits: GroupBits(3),
        spread: 0,
        lease: Duration::from_secs(60),
        replace: MapConfig::REPLACE,
        rate: 0,
    };
    MapServer::new(&World::real(), log, config)
}

async fn register(map: &MapServer, server: u64, recorded: Option<Stamp>) -> Checked {
    let restart_state =
        if recorded.is_some() { RestartState::Clean } else { RestartState::Nothing };
    let registration = Registration { past: restart_state, ..registration(server, 1, true) };
    let claim = Claim { directory: registration.directory, recorded, ..Claim::default() };
    map.checked(claim, Call::Register(registration), Time::NEVER).await.unwrap()
}

const FOREIGN: Stamp = Stamp { map: 1, epoch: 1, version: 9 };

#[tokio::test]
async fn leader_that_inherits_a_map_weighs_it_by_size_only_if_it_is_new() {
    for is_new in [true, false] {
        let log = Arc::new(SoloLog::new());
        let format =
            Command::Format { cluster: 7, servers: three(), replication: 3, bits: GroupBits(3) };
        let used = (!is_new).then(|| Command::Register(registration(1, 1, true)));
        for command in [format].iter().chain(&used) {
            log.propose(encode_command(command, None), Time::NEVER).await.unwrap();
        }
        log.look(&mut |map| assert_eq!(map.history, None));
        assert!(register(&service(log.clone()), 2, None).await.stamp.is_some());
        log.look(&mut |map| assert_eq!(map.settings.weighs_by_size, is_new));
    }
}

#[tokio::test]
async fn old_copy_of_a_clean_stop_is_not_up_to_date() {
    let log = Arc::new(SoloLog::new());
    let map = service(log.clone());
    for server in 1..=3 {
        register(&map, server, None).await;
    }
    let stamp = async || map.status(Time::NEVER).await.unwrap().stamp;
    let restart = async |start: u64, recorded| {
        // All servers have stopped together, and stay in their chains.
        let all = [(1, start - 1), (2, 1), (3, 1)].map(|it| (ServerId(it.0), Incarnation(it.1)));
        let expire = encode_command(&Command::Expire(all.into()), None);
        log.propose(expire, Time::NEVER).await.unwrap();
        let registration = registration(1, start.into(), true);
        let claim = Claim { directory: registration.directory, recorded, ..Claim::default() };
        map.checked(claim, Call::Register(registration), Time::NEVER).await.unwrap();
        let mut state = None;
        log.look(&mut |map| state = map.rows[0].replica(ServerId(1)).map(|it| it.state));
        state.unwrap()
    };
    let image = stamp().await;
    assert_eq!(restart(2, image).await, ReplicaState::Serving);
    assert_eq!(restart(3, stamp().await).await, ReplicaState::Serving);
    assert_eq!(restart(4, image).await, ReplicaState::Stale);
}

#[tokio::test]
async fn one_refusal_suspends_a_new_map() {
    let map = service(Arc::new(SoloLog::new()));
    assert!(register(&map, 1, None).await.provisional);
    let Answer::WrongMap(reason) = register(&map, 2, Some(FOREIGN)).await.answer else { panic!() };
    assert_eq!(register(&map, 3, None).await.answer, Answer::WrongMap(reason.clone()));
    let refused = MapError::Refused(reason.clone());
    assert_eq!(map.chart(0, Time::NEVER).await.unwrap_err(), refused);
    assert_eq!(map.change(set_weight(5), Time::NEVER).await.unwrap_err(), refused);
    assert_eq!(map.run_monitor().await.unwrap_err(), MapError::NotYet(reason.clone()));
    let status = map.status(Time::NEVER).await.unwrap();
    assert_eq!(status.suspension(), Some(&*reason));
    assert_eq!(status.absent, [ServerId(2), ServerId(3)]);
}

#[tokio::test]
async fn foreign_directory_does_not_suspend_map() {
    let map = service(Arc::new(SoloLog::new()));
    register(&map, 1, None).await;
    map.mark_formatted(Time::NEVER).await.unwrap();
    assert!(matches!(register(&map, 2, Some(FOREIGN)).await.answer, Answer::WrongMap(_)));
    assert!(matches!(register(&map, 3, None).await.answer, Answer::Registered(_)));
    let status = map.status(Time::NEVER).await.unwrap();
    assert_eq!((status.refusals.len(), status.suspension()), (1, None));
}

#[tokio::test]
async fn process_of_another_map_gets_no_lease() {
    let map = service(Arc::new(SoloLog::new()));
    register(&map, 1, None).await;
    let report =
        super::service::heartbeat(1, 1, crate::protocol::link::KnownVersions::default(), 0);
    let claim = Claim { received: Some(FOREIGN), ..Claim::default() };
    let error = map.checked(claim, Call::Heartbeat(report), Time::NEVER).await.unwrap_err();
    assert!(error.to_string().contains("start the server again"), "{error}");
    assert_eq!(map.status(Time::NEVER).await.unwrap().refusals, []);
}

#[test]
fn unknown_command_is_not_skipped() {
    let known = encode_command(&Command::KeepCopies, None);
    // The format byte, and field 1000 with the number 1.
    let unknown = [known[0], 0xc0, 0x3e, 1];
    let apply =
        |entry: &[u8]| replica::StateMachine::apply(&mut Map::default(), replica::Index(1), entry);
    assert!(apply(&known).is_ok() && apply(&unknown).is_err());
}

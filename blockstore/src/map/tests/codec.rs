//! Tests of encoding round trips and malformed input.

use std::time::Duration;

use proptest::prelude::{Just, Strategy, any, prop, prop_oneof, proptest};
use prost::Message;

use super::{format, registration};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    map::{
        Setting,
        api::{Change, MapError},
        codec::{
            decode_command, decode_map, decode_outcome, encode_command, encode_map, encode_outcome,
        },
        log::apply,
        machine::{Command, DiskVersion, Map, NewWeight},
    },
    protocol::link::FenceWatermark,
};

fn commands() -> impl Strategy<Value = Command> {
    let server = (1..5_u64).prop_map(ServerId);
    let groups = prop::collection::vec((0..9_u32, 0..9_u64), 0..4).prop_map(|groups| {
        groups.into_iter().map(|(g, v)| (Group(g), ChainVersion(v))).collect::<Vec<_>>()
    });
    prop_oneof![
        Just(format()),
        (1..5_u64, 1..5_u128, any::<bool>())
            .prop_map(|(server, at, clean)| Command::Register(registration(server, at, clean))),
        (server.clone(), 0..5_u64, groups).prop_map(|(server, incarnation, groups)| {
            Command::Resynced { server, incarnation: Incarnation(incarnation), groups }
        }),
        prop::collection::vec((server, (0..5_u64).prop_map(Incarnation)), 0..4)
            .prop_map(Command::Expire),
        (1..5_u64, 1..5_u64, 0..3_u8).prop_map(|(server, incarnation, what)| {
            let (server, incarnation) = (ServerId(server), Incarnation(incarnation));
            match what {
                0 => Command::Skip { server, incarnation },
                1 => Command::Abandon { server, incarnation },
                _ => Command::Replace { server, incarnation },
            }
        }),
        (0..5_u64, prop::option::of(0..300_u32), prop::option::of("[ab]?")).prop_map(
            |(server, weight, domain)| {
                let server = ServerId(server);
                Command::Change(Change::Set { server, weight, domain })
            }
        ),
        (0..9_u64).prop_map(|session| Command::Fence(Fence(session))),
        (0..9_u64, prop::collection::btree_set((0..9_u64).prop_map(Fence), 0..4))
            .prop_map(|(below, but)| Command::PruneFences(FenceWatermark { below, but })),
        (0..9_u64, prop::collection::btree_set((0..9_u64).prop_map(Fence), 0..4))
            .prop_map(|(below, but)| Command::EndSessions(FenceWatermark { below, but })),
        (0..9_u64).prop_map(|volume| Command::ReserveEpochs(crate::ids::Volume(volume))),
        (0..5_u64, 0..7_u8, prop::option::of(0..9_u64)).prop_map(|(number, what, rate)| {
            let (server, duration) = (ServerId(number), Duration::from_secs(number));
            let setting = match what {
                0 => Setting::WeighBySize,
                1 => Setting::AddServer { server, domain: "a".to_owned() },
                2 => Setting::AutomaticWeight(server),
                3 => Setting::ScrubRate(rate),
                4 => Setting::BeginMaintenance { machine: 1, servers: vec![server], duration },
                5 => Setting::AcceptRollback(vec![server]),
                _ => Setting::EndMaintenance(number),
            };
            Command::Configure { setting, now: 7 }
        }),
        (0..5_u64, 0..300_u32, prop::option::of(0..2000_u32)).prop_map(
            |(server, weight, adjustment)| {
                Command::Reweight(vec![NewWeight { server: ServerId(server), weight, adjustment }])
            }
        ),
        (1..5_u64, 1..3_u64, 0..9_u64).prop_map(|(server, incarnation, version)| {
            let (server, incarnation) = (ServerId(server), Incarnation(incarnation));
            Command::RecordDiskVersions(vec![DiskVersion { server, incarnation, version }])
        }),
        (0..9_u8).prop_map(|bits| Command::Split(GroupBits(bits))),
        (0..9_u64, 0..99_u64, 0..999_u64, 0..9999_u64).prop_map(
            |(session, least, more, available)| {
                let request = SpaceRequest { spent: 0, holds: more, least, most: least + more };
                Command::Grant { session: Fence(session), request, available }
            }
        ),
    ]
}

proptest! {
    #[test]
    fn commands_and_checkpoints_round_trip(
        script in prop::collection::vec(commands(), 0..40)
    ) {
        let (mut direct, mut replayed) = (Map::new(), Map::new());
        let _ = direct.handle(format());
        apply(&mut replayed, &encode_command(&format(), None));
        for command in script {
            let bytes = encode_command(&command, None);
            assert_eq!(decode_command(&bytes).unwrap(), command);
            let version = direct.version;
            let outcome = direct.handle(command);
            assert!(direct.version >= version);
            assert_eq!(decode_outcome(&apply(&mut replayed, &bytes)).unwrap(), outcome);
            replayed = decode_map(&encode_map(&replayed)).unwrap();
            assert_eq!(direct, replayed);
        }
    }

    #[test]
    fn random_bytes_change_nothing(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut map = Map::new();
        let _ = map.handle(format());
        let before = map.clone();
        if decode_command(&bytes).is_err() {
            apply(&mut map, &bytes);
            assert_eq!(map, before);
        }
        let _ = decode_map(&bytes);
        let _ = decode_outcome(&bytes);
    }
}

#[test]
fn incarnations_continue_beyond_32_bits() {
    let mut map = super::running();
    let last = Incarnation(20 * 3600 * 24 * 3653);
    map.servers.get_mut(&ServerId(1)).unwrap().incarnation = last;
    let mut map = decode_map(&encode_map(&map)).unwrap();
    apply(&mut map, &encode_command(&Command::Register(registration(1, 2, false)), None));
    let incarnation = Incarnation(last.0 + 1);
    assert_eq!(map.servers[&ServerId(1)].incarnation, incarnation);
    apply(&mut map, &encode_command(&Command::Expire(vec![(ServerId(1), incarnation)]), None));
    assert!(!map.servers[&ServerId(1)].up);
}

#[test]
fn unknown_format_version_is_refused() {
    let mut bytes = encode_map(&Map::new()).to_vec();
    bytes[0] = 9;
    let error = decode_map(&bytes).unwrap_err();
    assert!(error.to_string().contains("format version 9"), "{error}");
}

#[test]
fn outcomes_round_trip() {
    for outcome in [
        Ok(3),
        Err(MapError::NotLeader { leader: Some(2) }),
        Err(MapError::NotLeader { leader: None }),
        Err(MapError::Deadline),
        Err(MapError::NotFormatted),
        Err(MapError::Superseded(ServerId(3))),
        Err(MapError::Refused("no".to_owned())),
        Err(MapError::Stopped("gone".to_owned())),
        Err(MapError::NotYet("soon".to_owned())),
    ] {
        assert_eq!(decode_outcome(&encode_outcome(&outcome)).unwrap(), outcome);
    }
}

#[test]
fn unversioned_fences_are_numbered_from_one() {
    let mut map = Map::new();
    map.handle(format()).unwrap();
    for session in [50, 40] {
        map.handle(Command::Fence(Fence(session))).unwrap();
    }
    let bytes = encode_map(&map);
    let mut old = crate::pb::Checkpoint::decode(&bytes[1..]).unwrap();
    (old.fenced_in, old.fences, old.bygone) = (Vec::new(), 0, None);
    let mut old = old.encode_to_vec();
    old.insert(0, bytes[0]);
    assert_eq!(decode_map(&old).unwrap(), map);
}

//! The decoders of block requests, the volume map and a block server's files, for fuzzing.

mod extended;

use bytes::Bytes;
use prost::Message;
use replica::fuzz::with_extremes;
use world::{
    Address,
    fuzz::{Decoder, join, split},
};

use self::extended::{
    extended_replies, extended_reply, extended_request, extended_requests, journal_segment,
    journal_segments,
};
use crate::protocol::request::MemberRequest;
use crate::{
    disk::{Fence, Space, SpaceRequest},
    engine::{
        chunk_rows, halves,
        journal::header::{Header, RecordId},
        rows::Entry,
    },
    ids::{ChainVersion, Group, GroupBits, ServerId},
    map::{
        Change, Map, Setting,
        codec::{self, decode_command, decode_map, encode_command, encode_map},
        machine::{Command, DiskVersion, NewWeight},
    },
    pb,
    protocol::{
        bulk::{decode_reply, decode_request, encode_reply, encode_request},
        chain_record::ChainRecord,
        link::{KnownVersions, Registration, RestartState},
        message::checksum,
        request::{Reply, Request},
    },
    scrub, snapshot,
    volume_usage::VolumeUsage,
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder { name: "block request", decode: request, samples: requests },
    Decoder { name: "block reply", decode: reply, samples: replies },
    Decoder { name: "extended request", decode: extended_request, samples: extended_requests },
    Decoder { name: "extended reply", decode: extended_reply, samples: extended_replies },
    Decoder { name: "journal segment", decode: journal_segment, samples: journal_segments },
    Decoder { name: "map commands", decode: commands, samples: command_lists },
    Decoder {
        name: "map checkpoint",
        decode: |input| decode_map(&versioned_extremes(input)).ok().as_ref().map(inspect),
        samples: checkpoints,
    },
    Decoder { name: "map reply", decode: map_reply, samples: map_replies },
    Decoder {
        name: "disk report",
        decode: |input| {
            codec::empty_disk::from_report(&pb::DiskReport::decode(input).ok()?).ok().map(drop)
        },
        samples: || vec![pb::DiskReport { policy: 1, ..Default::default() }.encode_to_vec()],
    },
    Decoder {
        name: "machine report",
        decode: |input| {
            codec::machines::from_report(&pb::MachineReport::decode(input).ok()?).ok().map(drop)
        },
        samples: || {
            let failures = vec![pb::ServerFailure { server: Some(301), ..Default::default() }];
            vec![pb::MachineReport { machine: 3, failures, ..Default::default() }.encode_to_vec()]
        },
    },
    Decoder { name: "journal header", decode: journal_header, samples: journal_headers },
    Decoder { name: "index row", decode: |input| Entry::decode(input).map(drop), samples: rows },
    Decoder {
        name: "chunk row",
        decode: |input| {
            chunk_rows::RowKey::decode(input)
                .map(drop)
                .or(chunk_rows::decode_value(input).map(drop))
        },
        samples: || vec![[&b"c"[..], &[0; 28]].concat(), vec![1; 128], vec![1; 256]],
    },
    Decoder {
        name: "fast half",
        decode: |input| halves::Record::decode(input).ok().map(drop),
        samples: || vec![br#"{"path":"/ssd/block-1","label":"plumeria"}"#.to_vec()],
    },
    Decoder {
        name: "chain record",
        decode: |input| ChainRecord::decode(str::from_utf8(input).ok()?).map(drop),
        samples: || {
            vec![b"bits 1\nseen ab versions 3 9\nchain 1 version 4 synced 7:spare\n".into()]
        },
    },
    Decoder {
        name: "volume usage",
        decode: |input| VolumeUsage::decode(input).map(|usage| drop(usage.clone().plus(usage))),
        samples: || {
            let volumes = vec![pb::VolumeBytes { volume: 1, used: 2, in_snapshots: 3, shared: 4 }];
            vec![pb::VolumeUsage { groups: 1, revision: 2, age_ms: 3, volumes }.encode_to_vec()]
        },
    },
    Decoder {
        name: "scrub status",
        decode: |input| scrub::Status::decode(input).map(|status| drop(status.encode())),
        samples: || vec![br#"{"last":{"lost":[{"volume":1,"offset":0,"pages":3}]}}"#.into()],
    },
];

/// Limits the size of a map, so that each run is short.
const MAX_BITS: GroupBits = GroupBits(4);

/// Reads a message from a kind byte, a length byte, the head and the body.
fn bulk_message(input: &[u8]) -> Option<(u16, &[u8], Bytes)> {
    let ([kind, length], rest) = input.split_first_chunk()?;
    let (head, body) = rest.split_at_checked(usize::from(*length))?;
    Some((u16::from(*kind), head, Bytes::copy_from_slice(body)))
}

fn bulk_sample((kind, head, body): (u16, Bytes, Bytes)) -> Vec<u8> {
    [&[kind as u8, head.len() as u8], &head[..], &body[..]].concat()
}

fn request(input: &[u8]) -> Option<()> {
    let (kind, head, body) = bulk_message(input)?;
    let request = decode_request(kind, head, body).ok()?;
    let (kind, head, body) = encode_request(&request);
    assert_eq!(decode_request(kind, &head, body), Ok(request));
    Some(())
}

fn requests() -> Vec<Vec<u8>> {
    let flush = Request::Member(MemberRequest::Flush { groups: vec![(Group(1), ChainVersion(1))] });
    [flush, Request::Status].iter().map(encode_request).map(bulk_sample).collect()
}

fn reply(input: &[u8]) -> Option<()> {
    let (kind, head, body) = bulk_message(input)?;
    decode_reply(kind, head, body).ok().map(drop)
}

fn replies() -> Vec<Vec<u8>> {
    let data = Reply::Data { chain: ChainVersion(1), sums: vec![1], body: "x".into() };
    vec![bulk_sample(encode_reply(&data))]
}

/// [`with_extremes`] for a message that follows a format byte.
fn versioned_extremes(input: &[u8]) -> Vec<u8> {
    let (format, message) = input.split_at(input.len().min(1));
    [format, &with_extremes(message)].concat()
}

fn register(server: u64) -> Command {
    Command::Register(Registration {
        server: ServerId(server),
        directory: server.into(),
        start: 1,
        address: Address::Unix("/s".into()),
        past: RestartState::Clean,
        space: Space { total: 100, free: 90 },
    })
}

fn formatted_map() -> Map {
    let servers = [1, 2, 3].map(ServerId).into();
    let format = Command::Format { cluster: 7, servers, replication: 2, bits: GroupBits(2) };
    let mut map = Map::new();
    for command in [format, register(1), register(2), register(3)] {
        assert!(map.handle(command).is_ok());
    }
    map
}

/// Reads `map` as its leader does for clients and block servers.
fn inspect(map: &Map) {
    let _ = map.view();
    for server in map.servers.keys() {
        map.update_for(*server, KnownVersions::default());
    }
}

fn commands(input: &[u8]) -> Option<()> {
    let mut map = formatted_map();
    for command in split(input) {
        match decode_command(&versioned_extremes(command)).ok()? {
            Command::Split(bits) if bits > MAX_BITS => return None,
            command => drop(map.handle(command)),
        }
    }
    inspect(&map);
    assert_eq!(decode_map(&encode_map(&map)), Ok(map));
    Some(())
}

fn command_lists() -> Vec<Vec<u8>> {
    let add = Change::Add { server: ServerId(4), weight: 100, domain: "a".into() };
    let request = SpaceRequest { spent: 1, holds: 2, least: 3, most: 4 };
    let commands = [
        Command::Change(add),
        register(4),
        Command::Change(Change::Drain(ServerId(1))),
        Command::KeepCopies,
        Command::Bypass { server: ServerId(1), with_room: [ServerId(4)].into() },
        Command::Expire(formatted_map().active_servers()),
        Command::Fence(Fence(1)),
        Command::Grant { session: Fence(2), request, available: 100 },
        Command::Split(GroupBits(3)),
        Command::AcceptLoss(crate::map::JournalLoss::new(Fence(1), "a".into(), vec![ServerId(2)])),
        Command::AcknowledgeLoss(Fence(2)),
    ];
    let encode = |list: &[Command]| join(list.iter().map(|command| encode_command(command, None)));
    vec![encode(&commands), encode(&snapshot_commands()), encode(&setting_commands())]
}

fn setting_commands() -> Vec<Command> {
    let (server, duration) = (ServerId(1), std::time::Duration::from_secs(9));
    let settings = [
        Setting::WeighBySize,
        Setting::AddServer { server: ServerId(4), domain: "a".into() },
        Setting::AutomaticWeight(server),
        Setting::RepairRate(Some(1)),
        Setting::ScrubRate(None),
        Setting::BeginMaintenance { machine: 1, servers: vec![server], duration },
        Setting::EndMaintenance(2),
        Setting::AcceptRollback(vec![server]),
        Setting::ReplaceAbsent,
    ];
    let reweight = Command::Reweight(vec![NewWeight { server, weight: 30, adjustment: Some(500) }]);
    let commands = settings.map(|setting| Command::Configure { setting, now: 1 });
    let report = DiskVersion { server, incarnation: crate::ids::Incarnation(1), version: 3 };
    commands.into_iter().chain([reweight, Command::RecordDiskVersions(vec![report])]).collect()
}

fn snapshot_commands() -> Vec<Command> {
    let (session, period) = (Fence(3), Some(snapshot::Period::Daily));
    let commands = [
        snapshot::Command::Schedule(snapshot::Schedule { hourly: 0, daily: 1, weekly: 0 }),
        snapshot::Command::Begin { session, name: "a".into(), period, created: 1 },
        snapshot::Command::Complete { session, id: 2 },
        snapshot::Command::Revert { session, id: 2, revision: 3 },
        snapshot::Command::Delete { id: 9 },
        snapshot::Command::Volume(snapshot::VolumeCommand::Clone {
            request: 1,
            name: "b".into(),
            snapshot: 2,
        }),
        snapshot::Command::Volume(snapshot::VolumeCommand::Create {
            request: 2,
            name: "c".into(),
            size: None,
        }),
        snapshot::Command::ScheduleWithQuarterHourly(snapshot::Schedule::default(), 1),
        snapshot::Command::LimitUndo(3),
        snapshot::Command::begin(session, "q", Some(snapshot::Series::QuarterHourly)),
    ];
    let commands = commands.map(|command| Command::Snapshot(crate::map::MAIN, command));
    let of_clone = [
        snapshot::Command::Begin { session, name: "a".into(), period: None, created: 1 },
        snapshot::Command::Volume(snapshot::VolumeCommand::MarkFormatted),
    ];
    let clone = crate::map::MAIN.with(crate::ids::Target::Branch(5));
    commands.into_iter().chain(of_clone.map(|command| Command::Snapshot(clone, command))).collect()
}

fn checkpoints() -> Vec<Vec<u8>> {
    let mut map = formatted_map();
    let plain = encode_map(&map).into();
    for command in snapshot_commands() {
        assert!(map.handle(command).is_ok());
    }
    vec![plain, encode_map(&map).into()]
}

/// Tries the input as a client's view of the map, a block server's lease and a request about a loss.
fn map_reply(input: &[u8]) -> Option<()> {
    let lease = pb::Granted::decode(input).ok().and_then(|lease| codec::from_granted(lease).ok());
    let view = pb::Chart::decode(input).ok().and_then(|view| codec::from_view(view).ok());
    let loss = pb::LossAsk::decode(input).ok().and_then(|ask| codec::loss::from_request(ask).ok());
    view.map(drop).or(lease.map(drop)).or(loss.map(drop))
}

fn map_replies() -> Vec<Vec<u8>> {
    vec![codec::view(&formatted_map().view()).encode_to_vec()]
}

fn journal_header(input: &[u8]) -> Option<()> {
    let mut bytes = input.to_vec();
    let length = u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?) as usize;
    let sum = checksum(bytes.get(4..length).unwrap_or_default());
    bytes[..4].copy_from_slice(&sum.to_le_bytes());
    Header::take(&mut bytes.into())?.blocks(|_| None).map(drop)
}

fn journal_headers() -> Vec<Vec<u8>> {
    let id = RecordId { generation: 1, number: 0, previous_sum: 0 };
    Header::new(id, [].iter(), 0).into_iter().map(|header| header.bytes.into()).collect()
}

fn rows() -> Vec<Vec<u8>> {
    vec![Entry::default().encode()]
}

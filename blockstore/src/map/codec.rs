//! Conversions between the volume map's types and their protobuf messages. Decoders validate ranges
//! and addresses, and sizes are bounded by the input.

mod checkpoint;
mod command;
pub(crate) mod empty_disk;
pub(crate) mod follow;
pub(crate) mod identity;
pub(crate) mod loss;
pub(crate) mod machines;
mod rollback;
mod room;
pub(crate) mod settings;

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::api::{Change, MapError, MapView, ServerInfo, ServerState};
use crate::{
    disk::{Fence, Space},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    pb,
    protocol::link::{
        Chain, FenceWatermark, Heartbeat, KnownVersions, LeaseGrant, MapUpdate, Member,
        Registration, ReplicaState, RestartState,
    },
    snapshot::{self, Catalog},
};

/// The first byte of each checkpoint and command. Independent of `wire::Version`.
const FORMAT: u8 = 3;

/// The bytes are not a message that this version understands.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed volume map message: {0}")]
pub(crate) struct Malformed(pub(crate) String);

impl Malformed {
    fn missing(what: &str) -> Self {
        Self(format!("{what} is missing"))
    }
}

impl From<prost::DecodeError> for Malformed {
    fn from(error: prost::DecodeError) -> Self {
        Self(error.to_string())
    }
}

pub(crate) use checkpoint::{decode_map, encode_map};
pub(crate) use command::{
    decode_command, decode_outcome, encode_command, encode_outcome, is_known_command,
};

type Result<T> = std::result::Result<T, Malformed>;

fn versioned(message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + message.encoded_len());
    bytes.push(FORMAT);
    message.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}

fn unversioned<M: Message + Default>(bytes: &[u8]) -> Result<M> {
    match bytes.split_first() {
        Some((&FORMAT, rest)) => Ok(M::decode(rest)?),
        Some((other, _)) => Err(Malformed(format!("format version {other}, expected {FORMAT}"))),
        None => Err(Malformed::missing("the format version")),
    }
}

fn uuid(x: u128) -> Option<pb::Uuid> {
    Some(pb::Uuid { high: (x >> 64) as u64, low: x as u64 })
}

fn from_uuid(x: Option<pb::Uuid>) -> u128 {
    x.map_or(0, |x| u128::from(x.high) << 64 | u128::from(x.low))
}

fn space(space: Space) -> Option<pb::Bytes> {
    Some(pb::Bytes { total: space.total, free: space.free })
}

fn from_space(space: Option<pb::Bytes>) -> Space {
    space.map_or(Space::default(), |x| Space { total: x.total, free: x.free })
}

pub(super) fn known(known: KnownVersions) -> Option<pb::Known> {
    Some(pb::Known { map: known.map, fences: known.fences })
}

pub(super) fn from_known(known: Option<pb::Known>) -> KnownVersions {
    known.map_or(KnownVersions::default(), |x| KnownVersions { map: x.map, fences: x.fences })
}

fn from_address(text: &str) -> Result<world::Address> {
    text.parse().map_err(|error: world::AddressError| Malformed(error.to_string()))
}

pub(super) fn from_copies(copies: u32) -> Result<u8> {
    u8::try_from(copies).map_err(|error| Malformed(error.to_string()))
}

fn from_bits(bits: u32) -> Result<GroupBits> {
    match u8::try_from(bits) {
        Ok(bits) if bits <= GroupBits::MAX.0 => Ok(GroupBits(bits)),
        _ => Err(Malformed(format!("2^{bits} groups are too many"))),
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn versions(groups: &[(Group, ChainVersion)]) -> Vec<pb::GroupVersion> {
    groups.iter().map(|(g, v)| pb::GroupVersion { group: g.0, version: v.0 }).collect()
}

fn from_versions(groups: &[pb::GroupVersion]) -> Vec<(Group, ChainVersion)> {
    groups.iter().map(|row| (Group(row.group), ChainVersion(row.version))).collect()
}

pub(crate) fn registration(x: &Registration) -> pb::Registration {
    pb::Registration {
        server: x.server.0,
        directory: uuid(x.directory),
        start: uuid(x.start),
        address: x.address.to_string(),
        past: match x.past {
            RestartState::Clean => pb::registration::Past::Clean,
            RestartState::Unbroken => pb::registration::Past::Unbroken,
            RestartState::Lost => pb::registration::Past::Lost,
            RestartState::Nothing => pb::registration::Past::Nothing,
        }
        .into(),
        space: space(x.space),
    }
}

pub(crate) fn from_registration(x: &pb::Registration) -> Result<Registration> {
    Ok(Registration {
        server: ServerId(x.server),
        directory: from_uuid(x.directory),
        start: from_uuid(x.start),
        address: from_address(&x.address)?,
        past: match x.past() {
            pb::registration::Past::Clean => RestartState::Clean,
            pb::registration::Past::Unbroken => RestartState::Unbroken,
            pb::registration::Past::Lost => RestartState::Lost,
            pb::registration::Past::Nothing => RestartState::Nothing,
            pb::registration::Past::Unknown => return Err(Malformed::missing("the restart state")),
        },
        space: from_space(x.space),
    })
}

pub(crate) fn heartbeat(x: &Heartbeat) -> pb::Heartbeat {
    pb::Heartbeat {
        server: x.server.0,
        incarnation: x.incarnation.0,
        known: known(x.known),
        space: space(x.space),
        dirty: x.dirty_bytes,
        equal: versions(&x.equal),
        confirmed: x.confirmed,
        ready: joined(&x.ready),
        owed: x.owed.iter().map(|(id, bytes)| pb::Owed { server: id.0, bytes: *bytes }).collect(),
        stored: x.stored,
        is_collecting: x.is_collecting,
    }
}

fn joined(groups: &[(Group, ChainVersion, ServerId)]) -> Vec<pb::Joined> {
    let joined = |(g, v, s): &(Group, ChainVersion, ServerId)| pb::Joined {
        group: g.0,
        version: v.0,
        server: s.0,
    };
    groups.iter().map(joined).collect()
}

fn from_joined(groups: &[pb::Joined]) -> Vec<(Group, ChainVersion, ServerId)> {
    let joined = |x: &pb::Joined| (Group(x.group), ChainVersion(x.version), ServerId(x.server));
    groups.iter().map(joined).collect()
}

pub(crate) fn from_heartbeat(x: &pb::Heartbeat) -> Heartbeat {
    Heartbeat {
        server: ServerId(x.server),
        incarnation: Incarnation(x.incarnation),
        known: from_known(x.known),
        space: from_space(x.space),
        dirty_bytes: x.dirty,
        equal: from_versions(&x.equal),
        confirmed: x.confirmed,
        ready: from_joined(&x.ready),
        owed: x.owed.iter().map(|owed| (ServerId(owed.server), owed.bytes)).collect(),
        stored: x.stored,
        is_collecting: x.is_collecting,
    }
}

fn replica_state(x: ReplicaState) -> i32 {
    match x {
        ReplicaState::Serving => pb::Standing::Serving,
        ReplicaState::Stale => pb::Standing::Stale,
        ReplicaState::Syncing => pb::Standing::Syncing,
        ReplicaState::Leaving => pb::Standing::Leaving,
    }
    .into()
}

fn from_replica_state(x: pb::Standing) -> Result<ReplicaState> {
    Ok(match x {
        pb::Standing::Serving => ReplicaState::Serving,
        pb::Standing::Stale => ReplicaState::Stale,
        pb::Standing::Syncing => ReplicaState::Syncing,
        pb::Standing::Leaving => ReplicaState::Leaving,
        pb::Standing::Unknown => return Err(Malformed::missing("the replica state")),
    })
}

fn member(x: &Member) -> pb::Member {
    pb::Member {
        server: x.server.0,
        incarnation: x.incarnation.0,
        address: x.address.to_string(),
        standing: replica_state(x.standing),
    }
}

fn from_member(x: &pb::Member) -> Result<Member> {
    let standing = from_replica_state(x.standing())?;
    Ok(Member {
        server: ServerId(x.server),
        incarnation: Incarnation(x.incarnation),
        address: from_address(&x.address)?,
        standing,
    })
}

fn chain(x: &Chain) -> pb::Chain {
    pb::Chain {
        group: x.group.0,
        version: x.version.0,
        members: x.members.iter().map(member).collect(),
        equal: x.equal,
        intact: x.intact.0,
        joiner: x.joiner.as_ref().map(member),
        spare: x.spare.iter().map(|id| id.0).collect(),
    }
}

fn from_chain(x: pb::Chain) -> Result<Chain> {
    Ok(Chain {
        group: Group(x.group),
        version: ChainVersion(x.version),
        members: x.members.iter().map(from_member).collect::<Result<_>>()?,
        equal: x.equal,
        intact: ChainVersion(x.intact),
        joiner: x.joiner.as_ref().map(from_member).transpose()?,
        spare: x.spare.into_iter().map(ServerId).collect(),
    })
}

fn from_chains(chains: Vec<pb::Chain>) -> Result<Vec<Chain>> {
    chains.into_iter().map(from_chain).collect()
}

fn watermark(x: &FenceWatermark) -> pb::Bygone {
    pb::Bygone { below: x.below, but: x.but.iter().map(|session| session.0).collect() }
}

fn from_watermark(x: pb::Bygone) -> FenceWatermark {
    FenceWatermark { below: x.below, but: x.but.into_iter().map(Fence).collect() }
}

pub(crate) fn update(x: &MapUpdate) -> pb::News {
    pb::News {
        known: known(x.known),
        bits: u32::from(x.bits.0),
        chains: x.chains.iter().map(chain).collect(),
        fenced: x.fenced.iter().map(|session| session.0).collect(),
        bygone: x.bygone.as_ref().map(watermark),
    }
}

pub(crate) fn from_update(x: pb::News) -> Result<MapUpdate> {
    Ok(MapUpdate {
        known: from_known(x.known),
        bits: from_bits(x.bits)?,
        chains: from_chains(x.chains)?,
        fenced: x.fenced.into_iter().map(Fence).collect(),
        bygone: x.bygone.map(from_watermark),
    })
}

pub(crate) fn granted(x: &LeaseGrant) -> pb::Granted {
    let margins = x.margins.as_ref().map(room::margins);
    pb::Granted { lease: nanos(x.lease), news: Some(update(&x.news)), rate: x.rate, margins }
}

pub(crate) fn from_granted(x: pb::Granted) -> Result<LeaseGrant> {
    let news = x.news.ok_or_else(|| Malformed::missing("the update of a lease grant"))?;
    Ok(LeaseGrant {
        lease: Duration::from_nanos(x.lease),
        news: from_update(news)?,
        rate: x.rate,
        margins: x.margins.as_ref().map(room::from_margins),
    })
}

pub(crate) fn view(x: &MapView) -> pb::Chart {
    pb::Chart {
        version: x.version,
        bits: u32::from(x.bits.0),
        replication: u32::from(x.replication),
        chains: x.chains.iter().map(chain).collect(),
        absent: x.absent.iter().map(|id| id.0).collect(),
    }
}

pub(crate) fn from_view(x: pb::Chart) -> Result<MapView> {
    let chains = from_chains(x.chains)?;
    if !chains.is_sorted_by(|a, b| a.group < b.group) {
        return Err(Malformed("the chains of the map view are not sorted".to_owned()));
    }
    Ok(MapView {
        version: x.version,
        bits: from_bits(x.bits)?,
        replication: from_copies(x.replication)?,
        chains,
        absent: x.absent.into_iter().map(ServerId).collect(),
    })
}

pub(crate) fn server_info(x: &ServerInfo) -> pb::ServerInfo {
    let state = match x.state {
        ServerState::Expected => pb::server_info::State::Expected,
        ServerState::Up => pb::server_info::State::Up,
        ServerState::Equalizing => pb::server_info::State::Equalizing,
        ServerState::Down => pb::server_info::State::Down,
        ServerState::Suspect => pb::server_info::State::Suspect,
        ServerState::Draining => pb::server_info::State::Draining,
    };
    pb::ServerInfo {
        server: x.server.0,
        address: x.address.as_ref().map(ToString::to_string).unwrap_or_default(),
        incarnation: x.incarnation.0,
        state: state.into(),
        lease_left: nanos(x.lease_left),
        space: space(x.space),
        dirty: x.dirty_bytes,
        groups: x.groups,
        heads: x.heads,
        unequal: x.unequal,
        missing: x.missing,
        owed: x.owed,
        pace: x.pace,
        weight: x.weight,
        domain: x.domain.clone(),
    }
}

pub(crate) fn from_server_info(x: &pb::ServerInfo) -> Result<ServerInfo> {
    Ok(ServerInfo {
        server: ServerId(x.server),
        address: optional_address(&x.address)?,
        incarnation: Incarnation(x.incarnation),
        state: match x.state() {
            pb::server_info::State::Expected => ServerState::Expected,
            pb::server_info::State::Up => ServerState::Up,
            pb::server_info::State::Equalizing => ServerState::Equalizing,
            pb::server_info::State::Down => ServerState::Down,
            pb::server_info::State::Suspect => ServerState::Suspect,
            pb::server_info::State::Draining => ServerState::Draining,
            pb::server_info::State::Unknown => {
                return Err(Malformed("unknown server state".to_owned()));
            }
        },
        lease_left: Duration::from_nanos(x.lease_left),
        space: from_space(x.space),
        dirty_bytes: x.dirty,
        groups: x.groups,
        heads: x.heads,
        unequal: x.unequal,
        missing: x.missing,
        owed: x.owed,
        pace: x.pace,
        weight: x.weight,
        domain: x.domain.clone(),
    })
}

fn optional_address(text: &str) -> Result<Option<world::Address>> {
    if text.is_empty() { Ok(None) } else { from_address(text).map(Some) }
}

pub(crate) fn failure(error: &MapError) -> pb::Failure {
    use pb::failure::Kind;
    let (kind, node, text) = match error {
        MapError::NotLeader { leader } => (Kind::NotLeader, leader.unwrap_or(0), String::new()),
        MapError::Deadline => (Kind::Deadline, 0, String::new()),
        MapError::NotFormatted => (Kind::NotFormatted, 0, String::new()),
        MapError::Superseded(server) => (Kind::Superseded, server.0, String::new()),
        MapError::Refused(text) => (Kind::Refused, 0, text.clone()),
        MapError::Stopped(text) => (Kind::Stopped, 0, text.clone()),
        MapError::NotYet(text) => (Kind::NotYet, 0, text.clone()),
        MapError::Expired(server) => (Kind::Expired, server.0, String::new()),
    };
    pb::Failure { kind: kind.into(), node, text }
}

pub(crate) fn from_failure(x: pb::Failure) -> MapError {
    use pb::failure::Kind;
    match x.kind() {
        Kind::NotLeader => MapError::NotLeader { leader: (x.node != 0).then_some(x.node) },
        Kind::Deadline => MapError::Deadline,
        Kind::NotFormatted => MapError::NotFormatted,
        Kind::Superseded => MapError::Superseded(ServerId(x.node)),
        Kind::Refused => MapError::Refused(x.text),
        Kind::Stopped => MapError::Stopped(x.text),
        Kind::NotYet => MapError::NotYet(x.text),
        Kind::Expired => MapError::Expired(ServerId(x.node)),
        Kind::Unknown => MapError::Stopped("unknown error from a newer version".to_owned()),
    }
}

pub(crate) fn change(x: &Change) -> pb::Change {
    use pb::change::What;
    let what = match x {
        Change::Add { server, weight, domain } => {
            What::Add(pb::Add { server: server.0, weight: *weight, domain: domain.clone() })
        }
        Change::Set { server, weight, domain } => {
            What::Set(pb::Set { server: server.0, weight: *weight, domain: domain.clone() })
        }
        Change::Drain(server) => What::Drain(server.0),
        Change::Undrain(server) => What::Undrain(server.0),
        Change::Remove(server) => What::Remove(server.0),
        Change::Replicate(copies) => What::Replicate(u32::from(*copies)),
    };
    pb::Change { what: Some(what) }
}

pub(crate) fn from_change(x: pb::Change) -> Result<Change> {
    use pb::change::What;
    Ok(match x.what.ok_or_else(|| Malformed::missing("the change"))? {
        What::Add(x) => {
            Change::Add { server: ServerId(x.server), weight: x.weight, domain: x.domain }
        }
        What::Set(x) => {
            Change::Set { server: ServerId(x.server), weight: x.weight, domain: x.domain }
        }
        What::Drain(server) => Change::Drain(ServerId(server)),
        What::Undrain(server) => Change::Undrain(ServerId(server)),
        What::Remove(server) => Change::Remove(ServerId(server)),
        What::Replicate(copies) => Change::Replicate(from_copies(copies)?),
    })
}

pub(crate) fn from_catalog(x: pb::Catalog) -> Result<std::sync::Arc<Catalog>> {
    let invalid = || Malformed("invalid catalog of snapshots".to_owned());
    Catalog::from_message(x).map(std::sync::Arc::new).ok_or_else(invalid)
}

pub(crate) fn from_snapshot_command(
    x: pb::SnapshotCommand,
) -> Result<(crate::ids::Volume, snapshot::Command)> {
    snapshot::Command::from_message(x).ok_or_else(|| Malformed::missing("the snapshot command"))
}

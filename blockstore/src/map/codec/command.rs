//! The encoding of the commands in the map's replicated log, and of their outcomes.

use bytes::Bytes;
use prost::Message;

use super::{
    Malformed, Result, change, failure, from_bits, from_change, from_copies, from_failure,
    from_joined, from_registration, from_uuid, from_versions, from_watermark, joined, loss,
    registration, rollback, settings, unversioned, uuid, versioned, versions, watermark,
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId},
    map::{api::MapError, machine::Command},
    pb,
};

fn start_of(server: ServerId, incarnation: Incarnation) -> pb::Start {
    pb::Start { server: server.0, incarnation: incarnation.0 }
}

fn from_start(x: pb::Start) -> (ServerId, Incarnation) {
    (ServerId(x.server), Incarnation(x.incarnation))
}

pub(crate) fn encode_command(command: &Command, leadership: Option<u128>) -> Bytes {
    use pb::command::What;
    let what = match command {
        Command::Format { cluster, servers, replication, bits } => What::Format(pb::Format {
            cluster: uuid(*cluster),
            servers: servers.iter().map(|id| id.0).collect(),
            replication: u32::from(*replication),
            bits: u32::from(bits.0),
        }),
        Command::Create { cluster, servers, replication, bits, domain } => {
            What::Create(pb::Create {
                cluster: uuid(*cluster),
                servers: servers.iter().map(|id| id.0).collect(),
                replication: u32::from(*replication),
                bits: u32::from(bits.0),
                domain: domain.clone(),
            })
        }
        Command::Register(x) => What::Register(registration(x)),
        Command::Resynced { server, incarnation, groups } => What::Equal(pb::Equal {
            server: server.0,
            incarnation: incarnation.0,
            groups: versions(groups),
        }),
        Command::Ready { server, incarnation, groups } => What::Ready(pb::Ready {
            server: server.0,
            incarnation: incarnation.0,
            groups: joined(groups),
        }),
        Command::Expire(incarnations) => What::Expire(pb::Starts {
            starts: incarnations.iter().map(|(server, start)| start_of(*server, *start)).collect(),
        }),
        Command::Skip { server, incarnation } => What::Skip(start_of(*server, *incarnation)),
        Command::Abandon { server, incarnation } => What::Forsake(start_of(*server, *incarnation)),
        Command::Replace { server, incarnation } => What::Replace(start_of(*server, *incarnation)),
        Command::Change(x) => What::Change(change(x)),
        Command::Fence(session) => What::Fence(session.0),
        Command::PruneFences(x) => What::Forget(watermark(x)),
        Command::EndSessions(x) => What::EndSessions(watermark(x)),
        Command::ReserveEpochs(volume) => What::ReserveEpochs(volume.0),
        Command::Grant { session, request, available } => What::Grant(pb::Grant {
            session: session.0,
            holds: request.holds,
            least: request.least,
            most: request.most,
            room: *available,
        }),
        Command::Split(bits) => What::Split(u32::from(bits.0)),
        Command::MarkFormatted => What::MarkFormatted(pb::MarkFormatted {}),
        Command::Snapshot(volume, x) => What::Snapshot(x.to_message(*volume)),
        Command::AcceptLoss(x) => What::AcceptLoss(loss::loss(x)),
        Command::AcknowledgeLoss(session) => What::AcknowledgeLoss(session.0),
        Command::Configure { setting, now } => {
            What::Configure(pb::Configure { setting: Some(settings::setting(setting)), now: *now })
        }
        Command::Reweight(weights) => What::Reweight(settings::reweight(weights)),
        Command::ResumeDrain(server) => What::ResumeDrain(server.0),
        Command::KeepCopies => What::KeepCopies(true),
        Command::Bypass { server, with_room } => What::Bypass(pb::Bypass {
            server: server.0,
            with_room: with_room.iter().map(|id| id.0).collect(),
        }),
        Command::RecordDiskVersions(x) => What::RecordDiskVersions(rollback::disk_versions(x)),
    };
    versioned(&pb::Command { what: Some(what), leadership: leadership.and_then(uuid) })
}

/// Whether `bytes` are a command of a known kind, whatever its values.
pub(crate) fn is_known_command(bytes: &[u8]) -> bool {
    use pb::command::What;
    match unversioned::<pb::Command>(bytes).map(|command| command.what) {
        Err(_) | Ok(None) => false,
        Ok(Some(What::Change(x))) => x.what.is_some(),
        Ok(Some(What::Configure(x))) => x.setting.is_some_and(|it| it.what.is_some()),
        Ok(Some(What::Snapshot(x))) => x.what.is_some(),
        Ok(Some(_)) => true,
    }
}

pub(crate) fn decode_command(bytes: &[u8]) -> Result<Command> {
    use pb::command::What;
    let command: pb::Command = unversioned(bytes)?;
    Ok(match command.what.ok_or_else(|| Malformed::missing("the command"))? {
        What::Format(x) => Command::Format {
            cluster: from_uuid(x.cluster),
            servers: x.servers.into_iter().map(ServerId).collect(),
            replication: from_copies(x.replication)?,
            bits: from_bits(x.bits)?,
        },
        What::Create(x) => Command::Create {
            cluster: from_uuid(x.cluster),
            servers: x.servers.into_iter().map(ServerId).collect(),
            replication: from_copies(x.replication)?,
            bits: from_bits(x.bits)?,
            domain: x.domain,
        },
        What::Register(x) => Command::Register(from_registration(&x)?),
        What::Equal(x) => Command::Resynced {
            server: ServerId(x.server),
            incarnation: Incarnation(x.incarnation),
            groups: from_versions(&x.groups),
        },
        What::Ready(x) => Command::Ready {
            server: ServerId(x.server),
            incarnation: Incarnation(x.incarnation),
            groups: from_joined(&x.groups),
        },
        What::Expire(x) => Command::Expire(x.starts.into_iter().map(from_start).collect()),
        What::Skip(x) => {
            let (server, incarnation) = from_start(x);
            Command::Skip { server, incarnation }
        }
        What::Forsake(x) => {
            let (server, incarnation) = from_start(x);
            Command::Abandon { server, incarnation }
        }
        What::Replace(x) => {
            let (server, incarnation) = from_start(x);
            Command::Replace { server, incarnation }
        }
        What::Change(x) => Command::Change(from_change(x)?),
        What::Fence(session) => Command::Fence(Fence(session)),
        What::Forget(x) => Command::PruneFences(from_watermark(x)),
        What::EndSessions(x) => Command::EndSessions(from_watermark(x)),
        What::ReserveEpochs(volume) => Command::ReserveEpochs(crate::ids::Volume(volume)),
        What::Grant(x) => Command::Grant {
            session: Fence(x.session),
            request: SpaceRequest { spent: 0, holds: x.holds, least: x.least, most: x.most },
            available: x.room,
        },
        What::Split(bits) => Command::Split(from_bits(bits)?),
        What::MarkFormatted(_) => Command::MarkFormatted,
        What::AcceptLoss(x) => Command::AcceptLoss(loss::from_loss(x)),
        What::AcknowledgeLoss(session) => Command::AcknowledgeLoss(Fence(session)),
        What::Configure(x) => Command::Configure {
            setting: settings::from_setting(x.setting.unwrap_or_default())?,
            now: x.now,
        },
        What::Reweight(x) => Command::Reweight(settings::from_reweight(&x)),
        What::ResumeDrain(server) => Command::ResumeDrain(ServerId(server)),
        What::KeepCopies(_) => Command::KeepCopies,
        What::Bypass(x) => Command::Bypass {
            server: ServerId(x.server),
            with_room: x.with_room.into_iter().map(ServerId).collect(),
        },
        What::RecordDiskVersions(x) => {
            Command::RecordDiskVersions(rollback::from_disk_versions(&x))
        }
        What::Snapshot(x) => {
            let (volume, command) = super::from_snapshot_command(x)?;
            Command::Snapshot(volume, command)
        }
    })
}

pub(crate) fn encode_outcome(outcome: &std::result::Result<u64, MapError>) -> Bytes {
    use pb::outcome::What;
    let what = match outcome {
        Ok(number) => What::Number(*number),
        Err(error) => What::Failure(failure(error)),
    };
    pb::Outcome { what: Some(what) }.encode_to_vec().into()
}

pub(crate) fn decode_outcome(bytes: &[u8]) -> Result<std::result::Result<u64, MapError>> {
    use pb::outcome::What;
    match pb::Outcome::decode(bytes)?.what {
        Some(What::Number(number)) => Ok(Ok(number)),
        Some(What::Failure(x)) => Ok(Err(from_failure(x))),
        None => Err(Malformed::missing("the outcome")),
    }
}

//! The encoding of the supervisors' reports, and of the other requests about machines.

use super::{Malformed, Result, from_uuid, uuid};
use crate::{
    ids::ServerId,
    pb,
    protocol::machines::{MachineReport, MachineStatus, RefusedClone, ServerFailure},
};

/// Limits on what the leader keeps of one report.
const MAX_SERVERS: usize = 128;
const MAX_TEXT_CHARS: usize = 1024;

fn limited(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

pub(crate) fn report(x: &MachineReport) -> pb::MachineReport {
    pb::MachineReport {
        machine: x.machine,
        process: uuid(x.process),
        address: x.address.clone(),
        servers: x.servers.iter().map(|id| id.0).collect(),
        failures: x.failures.iter().map(failure).collect(),
    }
}

pub(crate) fn from_report(x: &pb::MachineReport) -> Result<MachineReport> {
    if x.servers.len().max(x.failures.len()) > MAX_SERVERS {
        return Err(Malformed("a machine has too many servers".to_owned()));
    }
    // A machine reports only on itself.
    let own = |failure| ServerFailure { machine: x.machine, ..from_failure(failure) };
    Ok(MachineReport {
        machine: x.machine,
        process: from_uuid(x.process),
        address: limited(&x.address),
        servers: x.servers.iter().copied().map(ServerId).collect(),
        failures: x.failures.iter().map(own).collect(),
    })
}

pub(super) fn failure(x: &ServerFailure) -> pb::ServerFailure {
    pb::ServerFailure {
        machine: x.machine,
        name: x.name.clone(),
        server: x.server.map(|id| id.0),
        error: x.error.clone(),
        is_restarted: x.is_restarted,
    }
}

pub(super) fn from_failure(x: &pb::ServerFailure) -> ServerFailure {
    ServerFailure {
        machine: x.machine,
        name: limited(&x.name),
        server: x.server.map(ServerId),
        error: limited(&x.error),
        is_restarted: x.is_restarted,
    }
}

pub(crate) fn status(x: &MachineStatus) -> pb::MachineStatus {
    let removed = x.removed.iter().map(|id| id.0).collect();
    pb::MachineStatus { in_maintenance: x.in_maintenance, removed }
}

pub(crate) fn from_status(x: pb::MachineStatus) -> MachineStatus {
    let removed = x.removed.into_iter().map(ServerId).collect();
    MachineStatus { in_maintenance: x.in_maintenance, removed }
}

pub(super) fn refused_clone(x: RefusedClone) -> pb::RefusedClone {
    pb::RefusedClone { server: x.server.0, address: x.address }
}

pub(super) fn from_refused_clone(x: pb::RefusedClone) -> RefusedClone {
    RefusedClone { server: ServerId(x.server), address: x.address }
}

pub(crate) fn adoption(server: ServerId, directory: u128) -> pb::AdoptionAsk {
    pb::AdoptionAsk { server: server.0, directory: uuid(directory) }
}

pub(crate) fn from_adoption(x: pb::AdoptionAsk) -> (ServerId, u128) {
    (ServerId(x.server), from_uuid(x.directory))
}

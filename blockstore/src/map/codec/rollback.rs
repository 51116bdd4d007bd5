//! The encoding of disk versions, and of the servers that run on old images.

use crate::{
    ids::{Incarnation, ServerId},
    map::{RolledBackServer, machine::DiskVersion},
    pb,
};

pub(super) fn disk_versions(reports: &[DiskVersion]) -> pb::DiskVersions {
    let report = |x: &DiskVersion| pb::DiskVersion {
        server: x.server.0,
        incarnation: x.incarnation.0,
        version: x.version,
    };
    pb::DiskVersions { reports: reports.iter().map(report).collect() }
}

pub(super) fn from_disk_versions(x: &pb::DiskVersions) -> Vec<DiskVersion> {
    let report = |x: &pb::DiskVersion| DiskVersion {
        server: ServerId(x.server),
        incarnation: Incarnation(x.incarnation),
        version: x.version,
    };
    x.reports.iter().map(report).collect()
}

pub(super) fn server(x: &RolledBackServer) -> pb::RolledBackServer {
    pb::RolledBackServer {
        server: x.server.0,
        unavailable_groups: x.unavailable_groups,
        awaited: x.awaited.iter().map(|id| id.0).collect(),
    }
}

pub(super) fn from_server(x: pb::RolledBackServer) -> RolledBackServer {
    RolledBackServer {
        server: ServerId(x.server),
        unavailable_groups: x.unavailable_groups,
        awaited: x.awaited.into_iter().map(ServerId).collect(),
    }
}

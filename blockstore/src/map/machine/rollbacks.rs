//! The map's record of how far each server's disk has advanced, which exposes an old image of the disk.
//!
//! A server whose data has changed writes the map's current stamp to its disk, and then reports it.
//! Recording the report raises the map's version, so the server gets a newer stamp for its next change.
//! The map's record is never ahead of the disk, so a power loss does not look like a rollback.

use super::{Map, Row};
use crate::{
    ids::{Incarnation, ServerId},
    protocol::{identity::Claim, link::ReplicaState},
};

/// The version in the stamp that an incarnation has on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskVersion {
    pub(crate) server: ServerId,
    pub(crate) incarnation: Incarnation,
    pub(crate) version: u64,
}

impl Map {
    pub(super) fn record_disk_versions(&mut self, reports: &[DiskVersion]) -> u64 {
        for report in reports {
            if self.check_incarnation(report.server, report.incarnation).is_ok()
                && let Some(server) = self.servers.get_mut(&report.server)
            {
                server.disk_version = server.disk_version.max(report.version);
            }
        }
        self.version += 1;
        self.version
    }

    /// The highest version that the server is known to have recorded on its disk, or zero.
    #[must_use]
    pub fn disk_version(&self, id: ServerId) -> u64 {
        self.servers.get(&id).map_or(0, |server| server.disk_version)
    }

    /// Whether `claim` comes from an earlier state of the server's registered directory. A directory
    /// without a readable stamp may be of any age.
    pub(crate) fn is_rolled_back(&self, id: ServerId, claim: &Claim) -> bool {
        let version = claim.recorded.map_or(0, |stamp| stamp.version);
        let server = self.servers.get(&id);
        server.is_some_and(|it| it.directory == claim.directory && version < it.disk_version)
    }

    /// The rows in which `id` has the group's data, and no other running member has.
    pub(crate) fn rows_that_depend_on(&self, id: ServerId) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(move |row| row.depends_on(id, &self.servers))
    }

    /// Lets servers that are down register on old images. Their copies count only in the chains that
    /// have no other running copy, and there as those of crashed members.
    pub(super) fn accept_rollback(&mut self, servers: &[ServerId]) {
        self.version += 1;
        for id in servers {
            let Some(server) = self.servers.get_mut(id).filter(|server| !server.up) else {
                continue;
            };
            server.disk_version = 0;
            self.remove_from_chains(*id);
            for row in &mut self.rows {
                // The image may have blocks of groups that have moved away since.
                if !row.involves(*id) {
                    row.former.insert(*id);
                }
                for replica in row.chain.iter_mut().filter(|replica| replica.server == *id) {
                    replica.state = replica.state.max(ReplicaState::Stale);
                    self.last_loss = self.version;
                }
                row.changed = self.version;
            }
        }
    }
}

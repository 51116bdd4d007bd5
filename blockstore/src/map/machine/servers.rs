//! An operator's changes to the set of block servers: adding, configuring, draining and removing.

use super::{DEFAULT_WEIGHT, Map};
use crate::{ids::ServerId, map::api::MapError, protocol::link::ReplicaState};

impl Map {
    /// Without a `weight`, that follows the server's size if the cluster weighs by size.
    pub(super) fn add(
        &mut self,
        id: ServerId,
        weight: Option<u32>,
        domain: String,
    ) -> Result<u64, MapError> {
        if id.0 == 0 {
            return Err(MapError::Refused("a block server's number must be above zero".to_owned()));
        }
        let is_fixed = weight.is_some() && self.settings.weighs_by_size;
        let weight = weight.unwrap_or(DEFAULT_WEIGHT);
        check_attributes(weight, &domain)?;
        self.check_not_removed(id)?;
        let server = self.servers.entry(id).or_default();
        if server.weight != 0 && server.draining {
            return Err(MapError::Refused(format!(
                "block server {id} is being drained; cancel that with `plumeria server undrain`"
            )));
        }
        (server.weight, server.has_fixed_weight, server.adjustment) = (weight, is_fixed, None);
        server.domain = domain;
        self.version += 1;
        self.place();
        Ok(self.version)
    }

    /// Changes a server's weight or failure domain, and moves replicas accordingly.
    pub(super) fn set(
        &mut self,
        id: ServerId,
        weight: Option<u32>,
        domain: Option<String>,
    ) -> Result<u64, MapError> {
        let Some(server) = self.servers.get_mut(&id) else {
            return Err(no_such_server(id));
        };
        let is_fixed = weight.is_some() && self.settings.weighs_by_size;
        let weight = weight.unwrap_or(server.weight);
        let domain = domain.unwrap_or_else(|| server.domain.clone());
        check_attributes(weight, &domain)?;
        server.has_fixed_weight |= is_fixed;
        let was_adjusted = is_fixed && server.adjustment.take().is_some();
        if was_adjusted || server.weight != weight || server.domain != domain {
            (server.weight, server.domain) = (weight, domain);
            self.version += 1;
            self.place();
        }
        Ok(self.version)
    }

    pub(super) fn drain(&mut self, id: ServerId) -> Result<u64, MapError> {
        if !self.servers.contains_key(&id) {
            return Err(MapError::Refused(format!("there is no block server {id}")));
        }
        let remaining = self
            .servers
            .iter()
            .filter(|(other, row)| **other != id && row.accepts_replicas())
            .count();
        if remaining < usize::from(self.replication) {
            return Err(MapError::Refused(format!(
                "without block server {id} only {remaining} servers are up for {} copies; add one first",
                self.replication
            )));
        }
        if let Some(server) = self.servers.get_mut(&id)
            && !server.draining
        {
            server.draining = true;
            self.version += 1;
            self.dismiss_all(id);
            self.place();
        }
        Ok(self.version)
    }

    /// Makes a draining server a spare of the groups that it has left too early, by going down. It then
    /// rejoins them as a member that is leaving.
    pub(super) fn resume_drain(&mut self, id: ServerId) -> u64 {
        if !self.servers.get(&id).is_some_and(|server| server.draining) {
            return self.version;
        }
        let (next, copies) = (self.version + 1, usize::from(self.replication));
        for row in &mut self.rows {
            let staying = row.chain.iter().filter(|replica| !replica.leaving).count();
            let has_replica = row.replica(id).is_some() || row.spare.contains(&id);
            if staying < copies && !has_replica && row.former.remove(&id) {
                // Its backfill comes first, because it lacks only the latest changes.
                row.spare.insert(0, id);
                (row.changed, self.version) = (next, next);
            }
        }
        self.version
    }

    /// Cancels a drain. The server keeps the replicas that have not left yet, and gets its share
    /// back through rebalancing.
    pub(super) fn undrain(&mut self, id: ServerId) -> Result<u64, MapError> {
        let Some(server) = self.servers.get_mut(&id) else {
            return Err(MapError::Refused(format!("there is no block server {id}")));
        };
        if !std::mem::take(&mut server.draining) {
            return Ok(self.version);
        }
        self.version += 1;
        for row in &mut self.rows {
            let replica = row.chain.iter_mut().find(|replica| replica.server == id);
            // A departure that has begun has its own chain version and must finish.
            if let Some(replica) = replica.filter(|replica| replica.state != ReplicaState::Leaving)
            {
                replica.leaving = false;
                row.changed = self.version;
            }
        }
        self.drop_surplus();
        self.place();
        self.start_departures();
        Ok(self.version)
    }

    /// Refuses the number of a removed server, whose directory and process may still exist.
    pub(super) fn check_not_removed(&self, id: ServerId) -> Result<(), MapError> {
        if !self.removed.contains(&id) {
            return Ok(());
        }
        Err(MapError::Refused(format!(
            "block server {id} was removed, and its number cannot be used again; add the server \
             under a new number, with an empty directory"
        )))
    }

    /// Checks that no chain needs the server.
    pub(crate) fn check_removable(&self, id: ServerId) -> Result<(), MapError> {
        let Some(server) = self.servers.get(&id) else { return Ok(()) };
        let chains = self.rows.iter().filter(|row| row.replica(id).is_some()).count();
        if server.up && chains > 0 {
            return Err(MapError::Refused(format!(
                "block server {id} is up and stores {chains} groups; drain it first: \
                 `plumeria server drain`"
            )));
        }
        let sole_copies = self.rows.iter().filter(|row| row.depends_on(id, &self.servers)).count();
        if sole_copies > 0 {
            return Err(MapError::Refused(format!(
                "block server {id} has the only copy of {sole_copies} groups; start it again"
            )));
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, id: ServerId) -> Result<u64, MapError> {
        self.check_removable(id)?;
        let Some(server) = self.servers.get(&id) else { return Ok(self.version) };
        // Version 4 coordinators keep no such record, and all replicas must agree.
        if server.incarnation.0 > 0 && self.history.is_some() {
            self.removed.insert(id);
        }
        self.servers.remove(&id);
        self.settings.forget(id);
        self.version += 1;
        self.remove_from_chains(id);
        self.dismiss_spares(id);
        self.place();
        Ok(self.version)
    }
}

pub(super) fn no_such_server(id: ServerId) -> MapError {
    MapError::Refused(format!(
        "there is no block server {id}; `plumeria server ls` lists the servers"
    ))
}

/// Validates a server's weight and failure domain.
pub(super) fn check_attributes(weight: u32, domain: &str) -> Result<(), MapError> {
    if weight == 0 || domain.len() > 255 {
        return Err(MapError::Refused(
            "a block server's weight must be above zero, and its failure domain at most 255 \
             bytes long; to empty a server, drain it: `plumeria server drain`"
                .to_owned(),
        ));
    }
    Ok(())
}

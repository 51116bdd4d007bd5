//! Gives the replicas of servers that stay down to other servers.
//!
//! If one of three machines is away, the other two could only take second copies. Those would fill
//! their disks, and survive no further loss of a machine. So such replicas wait for an operator.

use super::{Map, Row, Server, placement::has_replica};
use crate::ids::{Incarnation, ServerId};

/// With fewer failure domains, second copies in one domain are the rule.
const MIN_DOMAINS_TO_WAIT: usize = 3;

impl Map {
    /// Reassigns the replicas of a server that is down.
    pub(super) fn replace(&mut self, server: ServerId, incarnation: Incarnation) -> u64 {
        if !self.is_down(server, incarnation) || !self.has_replaceable(server) {
            return self.version;
        }
        if self.keeps_copies {
            return self.reassign(self.replaceable(server, self.is_domain_away(server)).collect());
        }
        self.version += 1;
        self.dismiss_spares(server);
        self.place();
        self.version
    }

    /// Reassigns the replicas of all servers that are down outside a maintenance, also to failure
    /// domains that have a copy.
    pub(super) fn replace_absent(&mut self) -> u64 {
        self.reassign(self.absent_replicas().collect())
    }

    /// Whether the server has spare replicas that other servers should take over.
    pub(crate) fn has_replaceable(&self, server: ServerId) -> bool {
        self.replaceable(server, self.is_domain_away(server)).next().is_some()
    }

    /// Whether [`Self::replace_absent`] would give a second copy to a group that has one.
    pub(crate) fn can_copy_last_replica(&self) -> bool {
        self.keeps_copies
            && self.absent_replicas().any(|(group, _)| self.running(&self.rows[group]).len() < 2)
    }

    /// The groups and servers of the replicas that [`Self::replace_absent`] would reassign.
    pub(crate) fn absent_replicas(&self) -> impl Iterator<Item = (usize, ServerId)> {
        let is_absent = |(id, server): &(&ServerId, &Server)| {
            !server.up && !self.settings.is_in_maintenance(**id)
        };
        self.servers.iter().filter(is_absent).flat_map(|(id, _)| self.replaceable(*id, false))
    }

    /// The spare replicas of `id` that another server can take.
    fn replaceable(
        &self,
        id: ServerId,
        needs_unused_domain: bool,
    ) -> impl Iterator<Item = (usize, ServerId)> {
        let has_target = move |row: &Row| {
            let running = if needs_unused_domain { self.running(row) } else { Vec::new() };
            let used = self.domains(&running);
            self.servers.iter().any(|(other, server)| {
                server.accepts_replicas()
                    && !has_replica(row, *other)
                    && !used.contains(server.domain.as_str())
            })
        };
        let rows = self.rows.iter().enumerate();
        rows.filter(move |(_, row)| row.spare.contains(&id) && has_target(row))
            .map(move |(group, _)| (group, id))
    }

    /// The servers that are up, and have or will have a replica of the group.
    fn running(&self, row: &Row) -> Vec<ServerId> {
        self.keepers(row).filter(|id| self.servers.get(id).is_some_and(|it| it.up)).collect()
    }

    /// Whether the whole failure domain of `id` is down, in a cluster that can wait for it.
    fn is_domain_away(&self, id: ServerId) -> bool {
        let staying = || self.servers.iter().filter(|(_, server)| !server.draining);
        let all: Vec<ServerId> = staying().map(|(id, _)| *id).collect();
        let own = self.domains(&[id]);
        self.keeps_copies
            && self.count_domains(&all) >= MIN_DOMAINS_TO_WAIT
            && !staying().any(|(_, server)| server.up && own.contains(server.domain.as_str()))
    }

    fn reassign(&mut self, replicas: Vec<(usize, ServerId)>) -> u64 {
        if !replicas.is_empty() {
            self.version += 1;
            for (group, server) in replicas {
                self.rows[group].dismiss(server);
                self.rows[group].changed = self.version;
            }
            self.place();
        }
        self.version
    }
}

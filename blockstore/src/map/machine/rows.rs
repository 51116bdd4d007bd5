//! The membership of chains: the state of each replica, and when the chain version increases.
//!
//! A member with every acknowledged write is *up to date* ([`ReplicaState::Serving`]). A chain
//! continues without a failed member as long as an up-to-date member is running. The failed replica
//! waits outside the chain as a *spare*, is backfilled, and rejoins at the tail. A new member is
//! never the authority for a resync.

use std::collections::{BTreeMap, BTreeSet};

use super::{Map, Server};
use crate::{
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    map::api::MapError,
    protocol::link::{Chain, Member, ReplicaState, RestartState},
};

/// A member of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) server: ServerId,
    pub(crate) state: ReplicaState,
    /// The member will leave once another replica has replaced it.
    pub(crate) leaving: bool,
}

/// The map's record of one group.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Row {
    pub(crate) version: ChainVersion,
    /// The members, head first.
    pub(crate) chain: Vec<Replica>,
    /// Replicas outside the chain. They await a backfill, or their server is down.
    pub(crate) spare: Vec<ServerId>,
    /// Servers that may still have blocks of the group, but should not. They receive the row until
    /// they report that the blocks are dropped.
    pub(crate) former: BTreeSet<ServerId>,
    /// The spares and former servers that were members, and have not dropped their blocks. No command
    /// may depend on this without [`Map::keeps_copies`].
    pub(crate) outdated: BTreeSet<ServerId>,
    /// The version of the map in which this row last changed.
    pub(crate) changed: u64,
    /// The members are in sync and may serve.
    pub(crate) in_sync: bool,
    /// Members that registered for the first time, without data, since the chain was last in sync.
    pub(crate) clean: BTreeSet<ServerId>,
    /// All writes acknowledged from this version on are still present.
    pub(crate) intact: ChainVersion,
}

type Servers = BTreeMap<ServerId, Server>;

impl Row {
    pub(crate) fn replica(&self, server: ServerId) -> Option<&Replica> {
        self.chain.iter().find(|replica| replica.server == server)
    }

    /// The head, if the chain is serving.
    pub(crate) fn head(&self) -> Option<ServerId> {
        let serving = self.chain.iter().find(|replica| replica.state != ReplicaState::Leaving);
        serving.filter(|_| self.in_sync).map(|replica| replica.server)
    }

    /// Whether the server receives updates of this row.
    pub(super) fn involves(&self, server: ServerId) -> bool {
        self.replica(server).is_some()
            || self.spare.contains(&server)
            || self.former.contains(&server)
    }

    /// The servers that receive updates of this row.
    pub(crate) fn involved(&self) -> impl Iterator<Item = ServerId> {
        let members = self.chain.iter().map(|replica| replica.server);
        members.chain(self.spare.iter().copied()).chain(self.former.iter().copied())
    }

    /// Whether the server has the group's data, and no other running member has.
    pub(super) fn depends_on(&self, server: ServerId, servers: &Servers) -> bool {
        let has_data = |replica: &Replica| replica.state <= ReplicaState::Stale;
        self.replica(server).is_some_and(has_data)
            && !self.chain.iter().any(|replica| {
                replica.server != server && has_data(replica) && is_up(servers, replica.server)
            })
    }

    /// Whether the server is a member that the group's data does not depend on.
    pub(crate) fn can_lose(&self, server: ServerId, servers: &Servers) -> bool {
        self.replica(server).is_some() && !self.depends_on(server, servers)
    }

    /// Starts a new chain version, which must be resynced before it serves.
    fn bump_version(&mut self, group: usize, servers: &Servers, changed: u64) {
        self.version.0 += 1;
        self.changed = changed;
        self.in_sync = false;
        if !self.chain.iter().any(|replica| replica.state == ReplicaState::Serving) {
            self.intact = self.version;
        }
        // The resync makes any order valid. Heads rotate over the servers by group.
        let count = servers.len().max(1) as u64;
        let rotation =
            |server: ServerId| (server.0 % count + count * 2 - 1 - group as u64 % count) % count;
        self.chain.sort_by_key(|replica| {
            let leaves = replica.state == ReplicaState::Leaving;
            (
                leaves,
                !is_up(servers, replica.server),
                replica.state,
                rotation(replica.server),
                replica.server,
            )
        });
    }

    /// Removes a server from the chain. Its replica becomes a spare, unless it was leaving.
    fn remove_member(&mut self, server: ServerId) {
        let Some(index) = self.chain.iter().position(|replica| replica.server == server) else {
            return;
        };
        let replica = self.chain.remove(index);
        self.clean.remove(&server);
        self.outdated.insert(server);
        if replica.leaving || replica.state == ReplicaState::Leaving {
            self.former.insert(server);
        } else if !self.spare.contains(&server) {
            self.spare.push(server);
        }
    }

    /// Whether an up-to-date member is running.
    fn has_up_to_date(&self, servers: &Servers) -> bool {
        let up_to_date = |replica: &Replica| {
            replica.state == ReplicaState::Serving && is_up(servers, replica.server)
        };
        self.chain.iter().any(up_to_date)
    }

    /// Whether the chain waits for `server`, which is down, although an up-to-date member is
    /// running.
    pub(crate) fn can_skip(&self, server: ServerId, servers: &Servers) -> bool {
        self.replica(server).is_some() && !is_up(servers, server) && self.has_up_to_date(servers)
    }

    /// Removes all members that are down if an up-to-date member is running; otherwise only those
    /// that are new or leaving.
    fn prune(&mut self, servers: &Servers) {
        let enough = self.has_up_to_date(servers);
        self.remove_down_members(servers, |replica| {
            enough || replica.state >= ReplicaState::Syncing
        });
    }

    /// Removes the members that are down and match `filter`.
    fn remove_down_members(&mut self, servers: &Servers, filter: impl Fn(&Replica) -> bool) {
        let down: Vec<ServerId> = self
            .chain
            .iter()
            .filter(|replica| !is_up(servers, replica.server) && filter(replica))
            // A server that never registered is removed only by expiry.
            .filter(|replica| servers.get(&replica.server).is_none_or(|row| row.incarnation.0 > 0))
            .map(|replica| replica.server)
            .collect();
        for server in &down {
            self.remove_member(*server);
        }
    }

    /// Whether the group has all its replicas, and none is moving.
    pub(crate) fn is_settled(&self, replication: u8) -> bool {
        let members = self.chain.len() == usize::from(replication);
        members && self.spare.is_empty() && self.chain.iter().all(|replica| !replica.leaving)
    }

    fn mark_in_sync(&mut self, changed: u64) {
        self.in_sync = true;
        self.changed = changed;
        self.clean.clear();
        let departed: Vec<ServerId> = self
            .chain
            .extract_if(.., |replica| replica.state == ReplicaState::Leaving)
            .map(|replica| replica.server)
            .collect();
        self.outdated.extend(&departed);
        self.former.extend(departed);
        for replica in &mut self.chain {
            replica.state = ReplicaState::Serving;
        }
    }

    /// Marks the server's replica as unwanted. A spare is dropped immediately; a member leaves once
    /// enough others serve.
    pub(super) fn dismiss(&mut self, server: ServerId) {
        self.dismiss_spare(server);
        if let Some(replica) = self.chain.iter_mut().find(|replica| replica.server == server) {
            replica.leaving = true;
        }
    }

    fn dismiss_spare(&mut self, server: ServerId) {
        if let Some(index) = self.spare.iter().position(|spare| *spare == server) {
            self.spare.remove(index);
            self.former.insert(server);
        }
    }

    /// Starts the departure of one leaving member, if enough others serve.
    fn start_departure(&mut self, replication: u8) -> bool {
        let stay = self.chain.iter().filter(|replica| !replica.leaving).count();
        if stay < usize::from(replication) {
            return false;
        }
        match self.chain.iter_mut().find(|replica| replica.leaving) {
            Some(replica) => {
                replica.state = ReplicaState::Leaving;
                true
            }
            None => false,
        }
    }
}

fn is_up(servers: &Servers, server: ServerId) -> bool {
    servers.get(&server).is_some_and(|row| row.up)
}

impl Map {
    /// Sets the replication factor. Missing replicas are backfilled, and surplus ones leave one at
    /// a time.
    pub(super) fn replicate(&mut self, copies: u8) -> Result<u64, MapError> {
        let available = self.servers.values().filter(|server| server.accepts_replicas()).count();
        if !(1..=5).contains(&copies) || usize::from(copies) > available {
            return Err(MapError::Refused(format!(
                "a volume needs one to five copies, each on a different block server, and \
                 {available} are up"
            )));
        }
        if copies == self.replication {
            return Ok(self.version);
        }
        self.replication = copies;
        self.version += 1;
        self.drop_surplus();
        self.place();
        self.start_departures();
        Ok(self.version)
    }

    /// Starts one departure in each in-sync chain that has enough other members.
    pub(super) fn start_departures(&mut self) {
        for (group, row) in self.rows.iter_mut().enumerate().filter(|(_, row)| row.in_sync) {
            if row.start_departure(self.replication) {
                row.bump_version(group, &self.servers, self.version);
            }
        }
    }

    /// Updates the chains of a server that has registered. `is_new`: the server never held data.
    pub(super) fn on_register(
        &mut self,
        server: ServerId,
        restart_state: RestartState,
        is_new: bool,
    ) {
        let (version, servers) = (self.version, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate().filter(|(_, row)| row.involves(server))
        {
            row.changed = version;
            let Some(replica) = row.chain.iter_mut().find(|replica| replica.server == server)
            else {
                continue;
            };
            if replica.state == ReplicaState::Leaving {
                // The other members were in sync when this departure began.
                row.remove_member(server);
            } else if matches!(restart_state, RestartState::Lost | RestartState::Nothing)
                && !is_new
                && replica.state == ReplicaState::Serving
            {
                replica.state = ReplicaState::Stale;
            }
            // Members that expired together with this server are up to date too, and will probably
            // return soon. Continuing alone would invalidate their copies, even of pages that are
            // damaged on this server. See `skip`.
            row.remove_down_members(servers, |replica| replica.state >= ReplicaState::Syncing);
            row.bump_version(group, servers, version);
            if is_new {
                row.clean.insert(server);
            } else {
                row.clean.remove(&server);
            }
            let all = |row: &Row| {
                let clean = |replica: &Replica| {
                    replica.state == ReplicaState::Serving && row.clean.contains(&replica.server)
                };
                row.chain.iter().all(clean)
            };
            if all(row) {
                row.mark_in_sync(version);
            }
        }
    }

    /// Handles a head's report that chains are resynced, or a former member's report that it has
    /// dropped their blocks.
    pub(super) fn mark_resynced(
        &mut self,
        server: ServerId,
        groups: &[(Group, ChainVersion)],
    ) -> u64 {
        let (next, replication) = (self.version + 1, self.replication);
        for (group, version) in groups {
            let index = group.0 as usize;
            let Some(row) = self.rows.get_mut(index).filter(|row| row.version == *version) else {
                continue;
            };
            let is_head = row.chain.first().is_some_and(|replica| replica.server == server);
            row.former.remove(&server);
            row.outdated.remove(&server);
            if is_head && !row.in_sync {
                row.mark_in_sync(next);
                if row.start_departure(replication) {
                    row.bump_version(index, &self.servers, next);
                }
                self.version = next;
            }
        }
        if self.version == next {
            // No replica is dismissed while all members are down, because each may be the last
            // copy. Catch up on that now.
            if groups.iter().any(|(group, _)| self.has_too_many(group.0 as usize)) {
                self.drop_surplus();
                self.start_departures();
            }
            // A server that has left can be chosen again, which may unblock placement.
            self.refill(groups.iter().map(|(group, _)| group.0 as usize));
        }
        self.version
    }

    /// Appends backfilled joiners to their chains.
    pub(super) fn add_joiners(
        &mut self,
        server: ServerId,
        groups: &[(Group, ChainVersion, ServerId)],
    ) -> u64 {
        let next = self.version + 1;
        for (group, version, joiner) in groups {
            let index = group.0 as usize;
            let Some(row) = self.rows.get_mut(index) else { continue };
            let is_head = row.chain.first().is_some_and(|replica| replica.server == server);
            if !is_head || row.version != *version || !row.in_sync || !is_up(&self.servers, *joiner)
            {
                continue;
            }
            let Some(spare) = row.spare.iter().position(|spare| spare == joiner) else { continue };
            row.spare.remove(spare);
            row.former.remove(joiner);
            row.outdated.remove(joiner);
            let state = ReplicaState::Syncing;
            let leaving = self.servers.get(joiner).is_some_and(|server| server.draining);
            row.chain.push(Replica { server: *joiner, state, leaving });
            row.bump_version(index, &self.servers, next);
            self.version = next;
        }
        self.version
    }

    /// Marks these incarnations as down, and removes them from their chains where possible.
    pub(super) fn expire(&mut self, incarnations: &[(ServerId, Incarnation)]) -> u64 {
        let expired: Vec<ServerId> = incarnations
            .iter()
            .filter(|(server, incarnation)| {
                self.servers.get(server).is_some_and(|row| {
                    row.incarnation == *incarnation && (row.up || incarnation.0 == 0)
                })
            })
            .map(|(server, _)| *server)
            .collect();
        if expired.is_empty() {
            return self.version;
        }
        // Mark all of them first, so that none counts as a surviving copy.
        for server in &expired {
            self.servers.entry(*server).and_modify(|row| row.up = false);
        }
        self.version += 1;
        let (version, servers) = (self.version, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate() {
            let mut member = false;
            for server in &expired {
                if !row.involves(*server) {
                    continue;
                }
                row.changed = version;
                member |= row.replica(*server).is_some();
                let never_registered =
                    servers.get(server).is_some_and(|row| row.incarnation.0 == 0);
                if never_registered && row.has_up_to_date(servers) {
                    row.remove_member(*server);
                }
                row.clean.remove(server);
            }
            if member {
                row.prune(servers);
                row.bump_version(group, servers, version);
            }
        }
        self.version
    }

    /// Whether this incarnation has expired and is still the server's latest.
    pub(super) fn is_down(&self, server: ServerId, incarnation: Incarnation) -> bool {
        self.servers.get(&server).is_some_and(|row| row.incarnation == incarnation && !row.up)
    }

    /// Removes a server that is down from the chains in which an up-to-date member is running
    /// again.
    pub(super) fn skip(&mut self, server: ServerId, incarnation: Incarnation) -> u64 {
        if !self.is_down(server, incarnation) {
            return self.version;
        }
        let (next, servers) = (self.version + 1, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate() {
            if row.can_skip(server, servers) {
                row.remove_member(server);
                row.bump_version(group, servers, next);
                self.version = next;
            }
        }
        self.version
    }

    /// Removes a server that is down from the chains in which another running member has the data.
    pub(super) fn abandon(&mut self, server: ServerId, incarnation: Incarnation) -> u64 {
        if !self.is_down(server, incarnation) || incarnation.0 == 0 {
            return self.version;
        }
        self.version += u64::from(self.rows.iter().any(|row| row.can_lose(server, &self.servers)));
        self.remove_from_chains(server);
        self.version
    }

    /// Removes a server from the chains whose data does not depend on it.
    pub(super) fn remove_from_chains(&mut self, server: ServerId) {
        let (version, servers) = (self.version, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate() {
            if row.can_lose(server, servers) {
                row.remove_member(server);
                row.prune(servers);
                row.bump_version(group, servers, version);
            }
        }
    }

    /// Dismisses the server's spare replicas. Unless it was removed, the server learns of this now
    /// or when it returns.
    pub(super) fn dismiss_spares(&mut self, server: ServerId) {
        let stays = self.servers.contains_key(&server);
        for row in &mut self.rows {
            let spare = row.spare.contains(&server);
            row.dismiss_spare(server);
            row.outdated.retain(|other| stays || *other != server);
            if !stays && row.former.remove(&server) || spare {
                row.changed = self.version;
            }
        }
    }

    /// Marks all of the server's replicas as leaving.
    pub(super) fn dismiss_all(&mut self, server: ServerId) {
        for row in &mut self.rows {
            if let Some(replica) = row.chain.iter_mut().find(|replica| replica.server == server) {
                replica.leaving = true;
                row.changed = self.version;
            }
        }
        self.dismiss_spares(server);
    }

    /// Splits every group into two with the same members. All new chain versions exceed all old
    /// ones, so a request for an old group with the same number is refused.
    pub(super) fn split(&mut self, bits: GroupBits) -> Result<u64, MapError> {
        if bits.0 <= self.bits {
            return Ok(self.version);
        }
        if bits.0 != self.bits + 1 || bits > GroupBits::MAX {
            return Err(MapError::Refused(
                "groups can only be split in two, up to 2^24 groups".to_owned(),
            ));
        }
        if self.rows.iter().any(|row| !row.in_sync) {
            let reason = "groups can only be split while all chains are in sync";
            return Err(MapError::NotYet(reason.to_owned()));
        }
        let newest = self.rows.iter().map(|row| row.version).max().unwrap_or_default();
        self.bits = bits.0;
        self.version += 1;
        self.rows =
            std::mem::take(&mut self.rows).into_iter().flat_map(|row| [row.clone(), row]).collect();
        for (group, row) in self.rows.iter_mut().enumerate() {
            row.version = newest;
            row.bump_version(group, &self.servers, self.version);
        }
        Ok(self.version)
    }

    /// The next number of groups, if servers average fewer than `spread` replicas and a split is
    /// possible now.
    pub(crate) fn next_split(&self, spread: u64) -> Option<GroupBits> {
        let is_active = |server: &&Server| server.incarnation.0 > 0 && !server.draining;
        let servers = self.servers.values().filter(is_active).count() as u64;
        let replicas = self.rows.len() as u64 * u64::from(self.replication);
        let more = GroupBits(self.bits + 1);
        let splits = more <= GroupBits::MAX && self.rows.iter().all(|row| row.in_sync);
        (replicas < servers * spread && splits).then_some(more)
    }

    /// Whether the chain has too few members.
    pub(crate) fn is_short(&self, row: &Row) -> bool {
        row.chain.len() < usize::from(self.replication)
    }

    /// The spare that is backfilled next.
    pub(crate) fn joiner(&self, row: &Row) -> Option<ServerId> {
        row.spare.iter().copied().find(|spare| is_up(&self.servers, *spare))
    }

    /// Converts a row for servers and clients; `None` while a member has never registered.
    pub(crate) fn chain(&self, group: u32, row: &Row) -> Option<Chain> {
        let member = |id: ServerId, state: ReplicaState| {
            let server = self.servers.get(&id)?;
            let (incarnation, address) = (server.incarnation, server.address.clone()?);
            Some(Member { server: id, incarnation, address, standing: state })
        };
        let members = row.chain.iter().map(|replica| member(replica.server, replica.state));
        let members = members.collect::<Option<Vec<_>>>()?;
        Some(Chain {
            group: Group(group),
            version: row.version,
            members,
            equal: row.in_sync,
            intact: row.intact,
            joiner: self
                .joiner(row)
                .filter(|_| row.in_sync)
                .and_then(|server| member(server, ReplicaState::Syncing)),
            spare: row.spare.clone(),
        })
    }
}

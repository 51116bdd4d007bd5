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
pub(crate) struct Seat {
    pub(crate) server: ServerId,
    pub(crate) standing: ReplicaState,
    /// The member will leave once another replica has replaced it.
    pub(crate) leaving: bool,
}

/// The map's record of one group.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Row {
    pub(crate) version: ChainVersion,
    /// The members, head first.
    pub(crate) chain: Vec<Seat>,
    /// Replicas outside the chain. They await a backfill, or their server is down.
    pub(crate) spare: Vec<ServerId>,
    /// Servers that may still have blocks of the group, but should not. They receive the row until
    /// they report that the blocks are dropped.
    pub(crate) former: BTreeSet<ServerId>,
    /// The version of the map in which this row last changed.
    pub(crate) changed: u64,
    /// The members are in sync and may serve.
    pub(crate) equal: bool,
    /// Members that registered for the first time, without data, since the chain was last in sync.
    pub(crate) clean: BTreeSet<ServerId>,
    /// All writes acknowledged from this version on are still present.
    pub(crate) intact: ChainVersion,
}

type Servers = BTreeMap<ServerId, Server>;

impl Row {
    pub(crate) fn seat(&self, server: ServerId) -> Option<&Seat> {
        self.chain.iter().find(|seat| seat.server == server)
    }

    /// The head, if the chain is serving.
    pub(crate) fn head(&self) -> Option<ServerId> {
        let serving = self.chain.iter().find(|seat| seat.standing != ReplicaState::Leaving);
        serving.filter(|_| self.equal).map(|seat| seat.server)
    }

    /// Whether the server receives updates of this row.
    pub(super) fn concerns(&self, server: ServerId) -> bool {
        self.seat(server).is_some() || self.spare.contains(&server) || self.former.contains(&server)
    }

    /// Whether the server has the group's data, and no other running member has.
    pub(super) fn needs(&self, server: ServerId, servers: &Servers) -> bool {
        let has = |seat: &Seat| seat.standing <= ReplicaState::Stale;
        self.seat(server).is_some_and(has)
            && !self
                .chain
                .iter()
                .any(|seat| seat.server != server && has(seat) && is_up(servers, seat.server))
    }

    /// Whether the server is a member that the group's data does not depend on.
    pub(crate) fn spares(&self, server: ServerId, servers: &Servers) -> bool {
        self.seat(server).is_some() && !self.needs(server, servers)
    }

    /// Starts a new chain version, which must be resynced before it serves.
    fn raise(&mut self, group: usize, servers: &Servers, changed: u64) {
        self.version.0 += 1;
        self.changed = changed;
        self.equal = false;
        if !self.chain.iter().any(|seat| seat.standing == ReplicaState::Serving) {
            self.intact = self.version;
        }
        // The resync makes any order valid. Heads rotate over the servers by group.
        let count = servers.len().max(1) as u64;
        let turn =
            |server: ServerId| (server.0 % count + count * 2 - 1 - group as u64 % count) % count;
        self.chain.sort_by_key(|seat| {
            let leaves = seat.standing == ReplicaState::Leaving;
            (leaves, !is_up(servers, seat.server), seat.standing, turn(seat.server), seat.server)
        });
    }

    /// Removes a server from the chain. Its replica becomes a spare, unless it was leaving.
    fn cut(&mut self, server: ServerId) {
        let Some(place) = self.chain.iter().position(|seat| seat.server == server) else { return };
        let seat = self.chain.remove(place);
        self.clean.remove(&server);
        if seat.leaving || seat.standing == ReplicaState::Leaving {
            self.former.insert(server);
        } else if !self.spare.contains(&server) {
            self.spare.push(server);
        }
    }

    /// Whether an up-to-date member is running.
    fn has_fresh(&self, servers: &Servers) -> bool {
        let fresh =
            |seat: &Seat| seat.standing == ReplicaState::Serving && is_up(servers, seat.server);
        self.chain.iter().any(fresh)
    }

    /// Whether the chain waits for `server`, which is down, although an up-to-date member is
    /// running.
    pub(crate) fn outlives(&self, server: ServerId, servers: &Servers) -> bool {
        self.seat(server).is_some() && !is_up(servers, server) && self.has_fresh(servers)
    }

    /// Removes all members that are down if an up-to-date member is running; otherwise only those
    /// that are new or leaving.
    fn prune(&mut self, servers: &Servers) {
        let enough = self.has_fresh(servers);
        self.cut_down(servers, |seat| enough || seat.standing >= ReplicaState::Syncing);
    }

    /// Removes the members that are down and match `filter`.
    fn cut_down(&mut self, servers: &Servers, these: impl Fn(&Seat) -> bool) {
        let down: Vec<ServerId> = self
            .chain
            .iter()
            .filter(|seat| !is_up(servers, seat.server) && these(seat))
            // A server that never registered is removed only by expiry.
            .filter(|seat| servers.get(&seat.server).is_none_or(|row| row.incarnation.0 > 0))
            .map(|seat| seat.server)
            .collect();
        for server in &down {
            self.cut(*server);
        }
    }

    /// Whether the group has all its replicas, and none is moving.
    pub(crate) fn is_settled(&self, replication: u8) -> bool {
        let members = self.chain.len() == usize::from(replication);
        members && self.spare.is_empty() && self.chain.iter().all(|seat| !seat.leaving)
    }

    fn be_equal(&mut self, changed: u64) {
        self.equal = true;
        self.changed = changed;
        self.clean.clear();
        let gone: Vec<ServerId> = self
            .chain
            .extract_if(.., |seat| seat.standing == ReplicaState::Leaving)
            .map(|seat| seat.server)
            .collect();
        self.former.extend(gone);
        for seat in &mut self.chain {
            seat.standing = ReplicaState::Serving;
        }
    }

    /// Marks the server's replica as unwanted. A spare is dropped immediately; a member leaves once
    /// enough others serve.
    pub(super) fn dismiss(&mut self, server: ServerId) {
        self.dismiss_spare(server);
        if let Some(seat) = self.chain.iter_mut().find(|seat| seat.server == server) {
            seat.leaving = true;
        }
    }

    fn dismiss_spare(&mut self, server: ServerId) {
        if let Some(place) = self.spare.iter().position(|spare| *spare == server) {
            self.spare.remove(place);
            self.former.insert(server);
        }
    }

    /// Starts the departure of one leaving member, if enough others serve.
    fn let_one_go(&mut self, replication: u8) -> bool {
        let stay = self.chain.iter().filter(|seat| !seat.leaving).count();
        if stay < usize::from(replication) {
            return false;
        }
        match self.chain.iter_mut().find(|seat| seat.leaving) {
            Some(seat) => {
                seat.standing = ReplicaState::Leaving;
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
        let able = self.servers.values().filter(|server| server.takes()).count();
        if !(1..=5).contains(&copies) || usize::from(copies) > able {
            return Err(MapError::Refused(format!(
                "a volume needs one to five copies, each on a different block server, and \
                 {able} are up"
            )));
        }
        if copies == self.replication {
            return Ok(self.version);
        }
        self.replication = copies;
        self.version += 1;
        self.thin();
        self.place();
        self.let_go();
        Ok(self.version)
    }

    /// Starts one departure in each in-sync chain that has enough other members.
    fn let_go(&mut self) {
        for (group, row) in self.rows.iter_mut().enumerate().filter(|(_, row)| row.equal) {
            if row.let_one_go(self.replication) {
                row.raise(group, &self.servers, self.version);
            }
        }
    }

    /// Updates the chains of a server that has registered. `is_new`: the server never held data.
    pub(super) fn start(&mut self, server: ServerId, past: RestartState, fresh: bool) {
        let (version, servers) = (self.version, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate().filter(|(_, row)| row.concerns(server))
        {
            row.changed = version;
            let Some(seat) = row.chain.iter_mut().find(|seat| seat.server == server) else {
                continue;
            };
            if seat.standing == ReplicaState::Leaving {
                // The other members were in sync when this departure began.
                row.cut(server);
            } else if matches!(past, RestartState::Lost | RestartState::Nothing)
                && !fresh
                && seat.standing == ReplicaState::Serving
            {
                seat.standing = ReplicaState::Stale;
            }
            // Members that expired together with this server are up to date too, and will probably
            // return soon. Continuing alone would invalidate their copies, even of pages that are
            // damaged on this server. See `skip`.
            row.cut_down(servers, |seat| seat.standing >= ReplicaState::Syncing);
            row.raise(group, servers, version);
            if fresh {
                row.clean.insert(server);
            } else {
                row.clean.remove(&server);
            }
            let all = |row: &Row| {
                let clean = |seat: &Seat| {
                    seat.standing == ReplicaState::Serving && row.clean.contains(&seat.server)
                };
                row.chain.iter().all(clean)
            };
            if all(row) {
                row.be_equal(version);
            }
        }
    }

    /// Handles a head's report that chains are resynced, or a former member's report that it has
    /// dropped their blocks.
    pub(super) fn equal(&mut self, server: ServerId, groups: &[(Group, ChainVersion)]) -> u64 {
        let (next, replication) = (self.version + 1, self.replication);
        for (group, version) in groups {
            let place = group.0 as usize;
            let Some(row) = self.rows.get_mut(place).filter(|row| row.version == *version) else {
                continue;
            };
            let heads = row.chain.first().is_some_and(|seat| seat.server == server);
            row.former.remove(&server);
            if heads && !row.equal {
                row.be_equal(next);
                if row.let_one_go(replication) {
                    row.raise(place, &self.servers, next);
                }
                self.version = next;
            }
        }
        if self.version == next {
            // No replica is dismissed while all members are down, because each may be the last
            // copy. Catch up on that now.
            if groups.iter().any(|(group, _)| self.has_too_many(group.0 as usize)) {
                self.thin();
                self.let_go();
            }
            // A server that has left can be chosen again, which may unblock placement.
            self.refill(groups.iter().map(|(group, _)| group.0 as usize));
        }
        self.version
    }

    /// Appends backfilled joiners to their chains.
    pub(super) fn ready(
        &mut self,
        server: ServerId,
        groups: &[(Group, ChainVersion, ServerId)],
    ) -> u64 {
        let next = self.version + 1;
        for (group, version, joiner) in groups {
            let place = group.0 as usize;
            let Some(row) = self.rows.get_mut(place) else { continue };
            let heads = row.chain.first().is_some_and(|seat| seat.server == server);
            if !heads || row.version != *version || !row.equal || !is_up(&self.servers, *joiner) {
                continue;
            }
            let Some(spare) = row.spare.iter().position(|spare| spare == joiner) else { continue };
            row.spare.remove(spare);
            row.former.remove(joiner);
            let standing = ReplicaState::Syncing;
            row.chain.push(Seat { server: *joiner, standing, leaving: false });
            row.raise(place, &self.servers, next);
            self.version = next;
        }
        self.version
    }

    /// Marks these incarnations as down, and removes them from their chains where possible.
    pub(super) fn expire(&mut self, starts: &[(ServerId, Incarnation)]) -> u64 {
        let over: Vec<ServerId> = starts
            .iter()
            .filter(|(server, incarnation)| {
                self.servers.get(server).is_some_and(|row| {
                    row.incarnation == *incarnation && (row.up || incarnation.0 == 0)
                })
            })
            .map(|(server, _)| *server)
            .collect();
        if over.is_empty() {
            return self.version;
        }
        // Mark all of them first, so that none counts as a surviving copy.
        for server in &over {
            self.servers.entry(*server).and_modify(|row| row.up = false);
        }
        self.version += 1;
        let (version, servers) = (self.version, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate() {
            let mut member = false;
            for server in &over {
                if !row.concerns(*server) {
                    continue;
                }
                row.changed = version;
                member |= row.seat(*server).is_some();
                let never = servers.get(server).is_some_and(|row| row.incarnation.0 == 0);
                if never && row.has_fresh(servers) {
                    row.cut(*server);
                }
                row.clean.remove(server);
            }
            if member {
                row.prune(servers);
                row.raise(group, servers, version);
            }
        }
        self.version
    }

    /// Whether this incarnation has expired and is still the server's latest.
    fn is_down(&self, server: ServerId, incarnation: Incarnation) -> bool {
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
            if row.outlives(server, servers) {
                row.cut(server);
                row.raise(group, servers, next);
                self.version = next;
            }
        }
        self.version
    }

    /// Removes a server that is down from the chains in which another running member has the data.
    pub(super) fn forsake(&mut self, server: ServerId, incarnation: Incarnation) -> u64 {
        if !self.is_down(server, incarnation) || incarnation.0 == 0 {
            return self.version;
        }
        self.version += u64::from(self.rows.iter().any(|row| row.spares(server, &self.servers)));
        self.unseat(server);
        self.version
    }

    /// Removes a server from the chains whose data does not depend on it.
    pub(super) fn unseat(&mut self, server: ServerId) {
        let (version, servers) = (self.version, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate() {
            if row.spares(server, servers) {
                row.cut(server);
                row.prune(servers);
                row.raise(group, servers, version);
            }
        }
    }

    /// Reassigns the replicas of a server that is down.
    pub(super) fn replace(&mut self, server: ServerId, incarnation: Incarnation) -> u64 {
        if self.is_down(server, incarnation) && self.drops(server) {
            self.version += 1;
            self.forget(server);
            self.place();
        }
        self.version
    }

    /// Whether the server has spare replicas that other servers could take over.
    pub(crate) fn drops(&self, server: ServerId) -> bool {
        let takers = |row: &Row| {
            let free = |(id, taker): (&ServerId, &Server)| {
                taker.takes() && row.seat(*id).is_none() && !row.spare.contains(id)
            };
            self.servers.iter().any(free)
        };
        self.rows.iter().any(|row| row.spare.contains(&server) && takers(row))
    }

    /// Dismisses the server's spare replicas. Unless it was removed, the server learns of this now
    /// or when it returns.
    pub(super) fn forget(&mut self, server: ServerId) {
        let stays = self.servers.contains_key(&server);
        for row in &mut self.rows {
            let spare = row.spare.contains(&server);
            row.dismiss_spare(server);
            if !stays && row.former.remove(&server) || spare {
                row.changed = self.version;
            }
        }
    }

    /// Marks all of the server's replicas as leaving.
    pub(super) fn leave(&mut self, server: ServerId) {
        for row in &mut self.rows {
            if let Some(seat) = row.chain.iter_mut().find(|seat| seat.server == server) {
                seat.leaving = true;
                row.changed = self.version;
            }
        }
        self.forget(server);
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
        if self.rows.iter().any(|row| !row.equal) {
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
            row.raise(group, &self.servers, self.version);
        }
        Ok(self.version)
    }

    /// The next number of groups, if servers average fewer than `spread` replicas and a split is
    /// possible now.
    pub(crate) fn outgrown(&self, spread: u64) -> Option<GroupBits> {
        let has = |server: &&Server| server.incarnation.0 > 0 && !server.draining;
        let servers = self.servers.values().filter(has).count() as u64;
        let replicas = self.rows.len() as u64 * u64::from(self.replication);
        let more = GroupBits(self.bits + 1);
        let splits = more <= GroupBits::MAX && self.rows.iter().all(|row| row.equal);
        (replicas < servers * spread && splits).then_some(more)
    }

    /// Converts a row for servers and clients; `None` while a member has never registered.
    pub(super) fn chain(&self, group: u32, row: &Row) -> Option<Chain> {
        let member = |id: ServerId, standing: ReplicaState| {
            let server = self.servers.get(&id)?;
            let (incarnation, address) = (server.incarnation, server.address.clone()?);
            Some(Member { server: id, incarnation, address, standing })
        };
        let members = row.chain.iter().map(|seat| member(seat.server, seat.standing));
        let members = members.collect::<Option<Vec<_>>>()?;
        let waiting = row.spare.iter().find(|spare| is_up(&self.servers, **spare));
        Some(Chain {
            group: Group(group),
            version: row.version,
            members,
            equal: row.equal,
            intact: row.intact,
            joiner: waiting
                .filter(|_| row.equal)
                .and_then(|server| member(*server, ReplicaState::Syncing)),
            spare: row.spare.clone(),
        })
    }
}

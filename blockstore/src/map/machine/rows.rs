//! The chains: who is in them, what each member has, when their versions rise.
//!
//! A member that has everything acknowledged is *fresh* ([`ReplicaState::Serving`]). Chains go on without
//! a dead member as long as a fresh one is up; its replica waits outside (*spare*) and is brought
//! what it lacks before it comes back at the tail. Nothing is ever taken from a member that is new.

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
    /// Another replica is to take its place.
    pub(crate) leaving: bool,
}

/// A group.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Row {
    pub(crate) version: ChainVersion,
    /// The members, head first.
    pub(crate) chain: Vec<Seat>,
    /// Replicas outside the chain: waiting to be brought what they lack if their server is up, else
    /// offline.
    pub(crate) spare: Vec<ServerId>,
    /// Servers that may still have blocks of the group and are to keep none: they hear of the row until they say that
    /// nothing is left.
    pub(crate) former: BTreeSet<ServerId>,
    /// The version of the map in which this row changed last.
    pub(crate) changed: u64,
    /// Its members are equal and may serve.
    pub(crate) equal: bool,
    /// Members that registered for the first time ever, with nothing, and were never equal yet.
    pub(crate) clean: BTreeSet<ServerId>,
    /// What was acknowledged from this version on is still there.
    pub(crate) intact: ChainVersion,
}

type Servers = BTreeMap<ServerId, Server>;

impl Row {
    pub(crate) fn seat(&self, server: ServerId) -> Option<&Seat> {
        self.chain.iter().find(|seat| seat.server == server)
    }

    /// Who orders its writes, if it serves.
    pub(crate) fn head(&self) -> Option<ServerId> {
        let serving = self.chain.iter().find(|seat| seat.standing != ReplicaState::Leaving);
        serving.filter(|_| self.equal).map(|seat| seat.server)
    }

    /// Whether the server hears of the row.
    pub(super) fn concerns(&self, server: ServerId) -> bool {
        self.seat(server).is_some() || self.spare.contains(&server) || self.former.contains(&server)
    }

    /// Whether nobody else who is up has the group's data.
    pub(super) fn needs(&self, server: ServerId, servers: &Servers) -> bool {
        let has = |seat: &Seat| seat.standing <= ReplicaState::Stale;
        self.seat(server).is_some_and(has)
            && !self
                .chain
                .iter()
                .any(|seat| seat.server != server && has(seat) && is_up(servers, seat.server))
    }

    /// Whether it is a member that the group's data does not depend on.
    pub(crate) fn spares(&self, server: ServerId, servers: &Servers) -> bool {
        self.seat(server).is_some() && !self.needs(server, servers)
    }

    /// A new version: nothing is served under the old one any more, once all have heard of it.
    fn raise(&mut self, group: usize, servers: &Servers, changed: u64) {
        self.version.0 += 1;
        self.changed = changed;
        self.equal = false;
        if !self.chain.iter().any(|seat| seat.standing == ReplicaState::Serving) {
            self.intact = self.version;
        }
        // Any order will do, because members are made equal before they serve. Heads rotate.
        let count = servers.len().max(1) as u64;
        let turn =
            |server: ServerId| (server.0 % count + count * 2 - 1 - group as u64 % count) % count;
        self.chain.sort_by_key(|seat| {
            let leaves = seat.standing == ReplicaState::Leaving;
            (leaves, !is_up(servers, seat.server), seat.standing, turn(seat.server), seat.server)
        });
    }

    /// Takes a server out of the chain; its replica stays, unless it was to leave.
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

    /// Whether a member that has everything is up.
    fn has_fresh(&self, servers: &Servers) -> bool {
        let fresh =
            |seat: &Seat| seat.standing == ReplicaState::Serving && is_up(servers, seat.server);
        self.chain.iter().any(fresh)
    }

    /// Whether it waits for this server, which is down, though a member that has everything is up.
    pub(crate) fn outlives(&self, server: ServerId, servers: &Servers) -> bool {
        self.seat(server).is_some() && !is_up(servers, server) && self.has_fresh(servers)
    }

    /// Cuts members that are down, if that leaves one that has everything; otherwise those that never had anything.
    fn prune(&mut self, servers: &Servers) {
        let enough = self.has_fresh(servers);
        self.cut_down(servers, |seat| enough || seat.standing >= ReplicaState::Syncing);
    }

    /// Cuts those of these members that are down.
    fn cut_down(&mut self, servers: &Servers, these: impl Fn(&Seat) -> bool) {
        let down: Vec<ServerId> = self
            .chain
            .iter()
            .filter(|seat| !is_up(servers, seat.server) && these(seat))
            // Who is still expected for the first time is cut off like one that died, not here.
            .filter(|seat| servers.get(&seat.server).is_none_or(|row| row.incarnation.0 > 0))
            .map(|seat| seat.server)
            .collect();
        for server in &down {
            self.cut(*server);
        }
    }

    /// Whether it has all its replicas and none is on its way out.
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

    /// The replica of this server is not wanted any more. A member leaves once enough others serve; one outside of the
    /// chain goes at once.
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

    /// Once enough others serve, one that is to leave does.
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
    /// From now on each group has so many replicas. Those that it lacks are brought to other servers; those that are too
    /// many leave one after the other.
    pub(super) fn replicate(&mut self, copies: u8) -> Result<u64, MapError> {
        let able = self.servers.values().filter(|server| server.takes()).count();
        if !(1..=5).contains(&copies) || usize::from(copies) > able {
            return Err(MapError::Refused(format!(
                "a volume has one to five copies, each on a block server of its own, and {able} are up"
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

    /// Of each chain that can do without them, one of those that are to leave does.
    fn let_go(&mut self) {
        for (group, row) in self.rows.iter_mut().enumerate().filter(|(_, row)| row.equal) {
            if row.let_one_go(self.replication) {
                row.raise(group, &self.servers, self.version);
            }
        }
    }

    /// A server has registered; `fresh`: it never held anything.
    pub(super) fn start(&mut self, server: ServerId, past: RestartState, fresh: bool) {
        let (version, servers) = (self.version, &self.servers);
        for (group, row) in self.rows.iter_mut().enumerate().filter(|(_, row)| row.concerns(server))
        {
            row.changed = version;
            let Some(seat) = row.chain.iter_mut().find(|seat| seat.server == server) else {
                continue;
            };
            if seat.standing == ReplicaState::Leaving {
                // The others were equal when it was told to leave.
                row.cut(server);
            } else if matches!(past, RestartState::Lost | RestartState::Nothing)
                && !fresh
                && seat.standing == ReplicaState::Serving
            {
                seat.standing = ReplicaState::Stale;
            }
            // Members that were cut off with it had everything too, and are likely to be back in a moment: alone it would
            // make their copies old ones, also of pages that are damaged on its own disk. See `skip`.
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

    /// The head of chains made their members equal; or a server that is to keep nothing of their groups has nothing
    /// left on its disk.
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
            // While all members of a group are down, each may be the last that has its data, and none is dismissed.
            if groups.iter().any(|(group, _)| self.has_too_many(group.0 as usize)) {
                self.thin();
                self.let_go();
            }
            // Whoever has left may be taken again, and a row that could not be filled or moved
            // because of that now can.
            self.refill(groups.iter().map(|(group, _)| group.0 as usize));
        }
        self.version
    }

    /// The joiners of chains have all but the last changes: they come in at the tail.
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

    /// The leases of these starts were waited out.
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
        // All of them first: none passes for one that goes on with a group's data.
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

    /// Whether this start of a server was cut off and none came after it.
    fn is_down(&self, server: ServerId, incarnation: Incarnation) -> bool {
        self.servers.get(&server).is_some_and(|row| row.incarnation == incarnation && !row.up)
    }

    /// Chains do not wait any longer for a server that is down and was cut off together with one that has everything and
    /// is back.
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

    /// Chains do not wait for a server any more that is down, if any other has their data.
    pub(super) fn forsake(&mut self, server: ServerId, incarnation: Incarnation) -> u64 {
        if !self.is_down(server, incarnation) || incarnation.0 == 0 {
            return self.version;
        }
        self.version += u64::from(self.rows.iter().any(|row| row.spares(server, &self.servers)));
        self.unseat(server);
        self.version
    }

    /// Takes a server out of the chains that have their data without it.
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

    /// Others take the replicas of a server that is down.
    pub(super) fn replace(&mut self, server: ServerId, incarnation: Incarnation) -> u64 {
        if self.is_down(server, incarnation) && self.drops(server) {
            self.version += 1;
            self.forget(server);
            self.place();
        }
        self.version
    }

    /// Whether it has replicas that others could take.
    pub(crate) fn drops(&self, server: ServerId) -> bool {
        let takers = |row: &Row| {
            let free = |(id, taker): (&ServerId, &Server)| {
                taker.takes() && row.seat(*id).is_none() && !row.spare.contains(id)
            };
            self.servers.iter().any(free)
        };
        self.rows.iter().any(|row| row.spare.contains(&server) && takers(row))
    }

    /// Its replicas outside of chains are none any more. It hears of that, now or when it comes back, unless it was
    /// removed.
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

    /// Its members are to leave once others took their places.
    pub(super) fn leave(&mut self, server: ServerId) {
        for row in &mut self.rows {
            if let Some(seat) = row.chain.iter_mut().find(|seat| seat.server == server) {
                seat.leaving = true;
                row.changed = self.version;
            }
        }
        self.forget(server);
    }

    /// Every group becomes two with its members, which serve when they are equal. Versions go on beyond those of all
    /// groups: whatever was meant for a group that had the same number before is refused.
    pub(super) fn split(&mut self, bits: GroupBits) -> Result<u64, MapError> {
        if bits.0 <= self.bits {
            return Ok(self.version);
        }
        if bits.0 != self.bits + 1 || bits > GroupBits::MAX {
            return Err(MapError::Refused("groups are split in two, up to 2^24".to_owned()));
        }
        if self.rows.iter().any(|row| !row.equal) {
            let reason = "groups are split when the members of all chains are equal";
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

    /// How many groups there should be so that each server has at least `spread` replicas, if that is more than
    /// there are and they can be split now.
    pub(crate) fn outgrown(&self, spread: u64) -> Option<GroupBits> {
        let has = |server: &&Server| server.incarnation.0 > 0 && !server.draining;
        let servers = self.servers.values().filter(has).count() as u64;
        let replicas = self.rows.len() as u64 * u64::from(self.replication);
        let more = GroupBits(self.bits + 1);
        let splits = more <= GroupBits::MAX && self.rows.iter().all(|row| row.equal);
        (replicas < servers * spread && splits).then_some(more)
    }

    /// A row as servers and clients see it; `None` while a member never registered.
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

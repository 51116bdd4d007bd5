//! Replica placement: across failure domains, in proportion to weights, and with few moves.
//!
//! The algorithm is deterministic and greedy. It prefers the least loaded server, and then the one
//! that shares the fewest groups with the other replicas. This inverts the goal of copysets
//! (ATC'13): a failed disk should have many partners, so that its repair runs in parallel.

use std::collections::{BTreeMap, BTreeSet};

use super::{Map, Row, Seat, Server};
use crate::{
    ids::{ChainVersion, ServerId},
    protocol::link::ReplicaState,
};

/// Limit on the groups that move at a time to separate failure domains, per server.
const PARTING: usize = 2;

/// The number of replicas on each server, and of groups that each pair of servers shares.
struct Tally {
    count: BTreeMap<ServerId, u64>,
    pairs: BTreeMap<(ServerId, ServerId), u64>,
}

/// The servers that have or will have a replica of the group, except those that are leaving.
fn keepers(row: &Row) -> impl Iterator<Item = ServerId> {
    let seats = row.chain.iter().filter(|seat| !seat.leaving);
    seats.map(|seat| seat.server).chain(row.spare.iter().copied())
}

/// Whether the server has a replica of the group, inside or outside the chain.
fn involved(row: &Row, server: ServerId) -> bool {
    row.seat(server).is_some() || row.spare.contains(&server)
}

fn pair(a: ServerId, b: ServerId) -> (ServerId, ServerId) {
    (a.min(b), a.max(b))
}

impl Tally {
    fn of(rows: &[Row]) -> Self {
        let mut tally = Self { count: BTreeMap::new(), pairs: BTreeMap::new() };
        for row in rows {
            let all: Vec<ServerId> = keepers(row).collect();
            for (place, server) in all.iter().enumerate() {
                tally.add(*server, &all[..place]);
            }
        }
        tally
    }

    fn add(&mut self, server: ServerId, partners: &[ServerId]) {
        *self.count.entry(server).or_default() += 1;
        for partner in partners {
            *self.pairs.entry(pair(server, *partner)).or_default() += 1;
        }
    }

    fn take(&mut self, server: ServerId, partners: &[ServerId]) {
        *self.count.entry(server).or_default() -= 1;
        for partner in partners.iter().filter(|partner| **partner != server) {
            *self.pairs.entry(pair(server, *partner)).or_default() -= 1;
        }
    }

    fn count(&self, server: ServerId) -> u64 {
        self.count.get(&server).copied().unwrap_or_default()
    }

    /// The number of groups that `server` shares with `partners`: the maximum and the sum.
    fn shared(&self, server: ServerId, partners: &[ServerId]) -> (u64, u64) {
        let of = |partner: &ServerId| {
            self.pairs.get(&pair(server, *partner)).copied().unwrap_or_default()
        };
        let partners = partners.iter().filter(|partner| **partner != server);
        partners.map(of).fold((0, 0), |(most, sum), n| (most.max(n), sum + n))
    }
}

/// A deterministic, pseudo-random tie-breaker.
fn lot(group: usize, server: ServerId) -> u64 {
    crate::ids::chunk_hash(crate::ids::Volume(server.0), group as u64)
}

impl Map {
    /// Places the initial chains, before any server has registered.
    pub(super) fn place_first(&mut self) {
        let mut tally = Tally::of(&[]);
        for group in 0..self.rows.len() {
            let mut all: Vec<ServerId> = Vec::new();
            while all.len() < usize::from(self.replication)
                && let Some(server) = self.candidate(&tally, group, &all, |_| true)
            {
                tally.add(server, &all);
                all.push(server);
            }
            let count = self.servers.len() as u64;
            let turn =
                |id: &ServerId| (id.0 % count + count * 2 - 1 - group as u64 % count) % count;
            all.sort_by_key(turn);
            let seat = |server| Seat { server, standing: ReplicaState::Serving, leaving: false };
            let row = &mut self.rows[group];
            row.version = ChainVersion(1);
            row.changed = 1;
            row.chain = all.into_iter().map(seat).collect();
        }
    }

    /// Adds missing replicas, separates replicas that share a failure domain, and then rebalances.
    pub(super) fn place(&mut self) {
        let mut tally = Tally::of(&self.rows);
        for group in 0..self.rows.len() {
            self.fill(&mut tally, group);
        }
        if self.part(&mut tally) {
            return;
        }
        let mut moves = 0;
        // Each move takes a replica from a server above its share, so the loop terminates.
        while moves < self.rows.len() * usize::from(self.replication) && self.level(&mut tally) {
            moves += 1;
        }
    }

    /// Adds the missing replicas of `groups`. Once no group is moving, runs the full placement,
    /// because moves that were blocked may now be possible.
    pub(super) fn refill(&mut self, groups: impl Iterator<Item = usize>) {
        let wanted = usize::from(self.replication);
        let lacks =
            |group: &usize| self.rows.get(*group).is_some_and(|row| keepers(row).count() < wanted);
        let lacking: Vec<usize> = groups.filter(lacks).collect();
        if self.rows.iter().all(|row| row.is_settled(self.replication)) {
            self.place();
        } else if !lacking.is_empty() {
            let mut tally = Tally::of(&self.rows);
            for group in lacking {
                self.fill(&mut tally, group);
            }
        }
    }

    /// Whether the group has more replicas than the replication factor.
    pub(super) fn has_too_many(&self, group: usize) -> bool {
        self.rows.get(group).is_some_and(|row| keepers(row).count() > usize::from(self.replication))
    }

    /// Dismisses the surplus replicas of all groups.
    pub(super) fn thin(&mut self) {
        let mut tally = Tally::of(&self.rows);
        for group in 0..self.rows.len() {
            let mut all: Vec<ServerId> = keepers(&self.rows[group]).collect();
            while all.len() > usize::from(self.replication)
                && let Some(server) = self.surplus(&tally, group, &all)
            {
                tally.take(server, &all);
                all.retain(|other| *other != server);
                self.rows[group].dismiss(server);
                self.rows[group].changed = self.version;
            }
        }
    }

    /// Chooses the replica to drop from `all`. Prefers an out-of-date replica, then one that shares
    /// its failure domain, then one on a loaded server. Never chooses the last copy of the data.
    fn surplus(&self, tally: &Tally, group: usize, all: &[ServerId]) -> Option<ServerId> {
        let row = &self.rows[group];
        let worth = |id: &ServerId| {
            let rest: Vec<ServerId> = all.iter().copied().filter(|other| other != id).collect();
            let server = self.servers.get(id);
            let domain = server.map_or("", |server| server.domain.as_str());
            let weight = u64::from(server.map_or(1, |server| server.weight.max(1)));
            let fill = tally.count(*id) * (1 << 20) / weight;
            let standing = row.seat(*id).map(|seat| seat.standing);
            (
                standing.is_none(),
                standing,
                self.domains(&rest).contains(domain),
                fill,
                lot(group, *id),
            )
        };
        let free = all.iter().copied().filter(|id| !row.needs(*id, &self.servers));
        free.max_by_key(worth)
    }

    fn fill(&mut self, tally: &mut Tally, group: usize) {
        loop {
            let all: Vec<ServerId> = keepers(&self.rows[group]).collect();
            if all.len() >= usize::from(self.replication) {
                return;
            }
            let (row, servers) = (&mut self.rows[group], &self.servers);
            let may_stay = |seat: &&mut Seat| {
                seat.leaving
                    && seat.standing != ReplicaState::Leaving
                    && servers.get(&seat.server).is_some_and(Server::takes)
            };
            // Cancel a departure that only served rebalancing.
            if let Some(seat) = row.chain.iter_mut().find(may_stay) {
                seat.leaving = false;
                tally.add(seat.server, &all);
                continue;
            }
            let row = &self.rows[group];
            let free = |(id, server): (&ServerId, &Server)| server.takes() && !involved(row, *id);
            let Some(server) = self.candidate(tally, group, &all, free) else { return };
            tally.add(server, &all);
            self.rows[group].spare.push(server);
            self.rows[group].changed = self.version;
        }
    }

    /// The best server for another replica next to `partners`.
    fn candidate(
        &self,
        tally: &Tally,
        group: usize,
        partners: &[ServerId],
        may: impl Fn((&ServerId, &Server)) -> bool,
    ) -> Option<ServerId> {
        let used = self.domains(partners);
        let able: Vec<(&ServerId, &Server)> = self
            .servers
            .iter()
            .filter(|(id, server)| server.weight > 0 && !partners.contains(id))
            .filter(|(id, server)| may((id, server)))
            .collect();
        let apart = |(_, server): &&(&ServerId, &Server)| !used.contains(server.domain.as_str());
        let other: Vec<_> = able.iter().filter(apart).copied().collect();
        // A copy in a shared failure domain is better than no copy.
        let able = if other.is_empty() { able } else { other };
        // Among the least loaded servers, choose the one that spreads partners best.
        let fill = |id: ServerId, server: &Server, more: u64| {
            (tally.count(id) + more) * (1 << 20) / u64::from(server.weight)
        };
        let least = able.iter().map(|(id, server)| fill(**id, server, 1)).min()?;
        let near = able.into_iter().filter(|(id, server)| fill(**id, server, 0) < least);
        near.min_by_key(|(id, server)| {
            let shared = tally.shared(**id, partners);
            (shared, fill(**id, server, 1), lot(group, **id))
        })
        .map(|(id, _)| *id)
    }

    /// The named failure domains of these servers.
    fn domains(&self, servers: &[ServerId]) -> BTreeSet<&str> {
        let domain = |id| self.servers.get(id).map(|server| server.domain.as_str());
        servers.iter().filter_map(domain).filter(|domain| !domain.is_empty()).collect()
    }

    /// Moves one replica from a server above its share to one below. Returns whether a move was
    /// possible.
    fn level(&mut self, tally: &mut Tally) -> bool {
        let fill = |id: ServerId, server: &Server, more: u64| {
            (tally.count(id) + more) * (1 << 20) / u64::from(server.weight.max(1))
        };
        let takers = || self.servers.iter().filter(|(_, server)| server.takes());
        let mut under: Vec<(u64, ServerId)> =
            takers().map(|(id, server)| (fill(*id, server, 1), *id)).collect();
        let mut over: Vec<(u64, ServerId)> =
            takers().map(|(id, server)| (fill(*id, server, 0), *id)).collect();
        under.sort_unstable();
        over.sort_unstable_by(|a, b| b.cmp(a));
        for (had, from) in over {
            for (has, to) in under.iter().take_while(|(has, _)| *has < had) {
                assert!(*has < had);
                if from != *to
                    && let Some(group) = self.movable(tally, from, *to)
                {
                    self.shift(tally, group, from, *to);
                    return true;
                }
            }
        }
        false
    }

    /// The best group to move from one server to the other, if any.
    fn movable(&self, tally: &Tally, from: ServerId, to: ServerId) -> Option<usize> {
        let mut best = None;
        for (group, row) in self.rows.iter().enumerate() {
            let settled = row.spare.iter().all(|spare| *spare == from)
                && row.chain.iter().all(|seat| !seat.leaving);
            if !settled || !involved(row, from) || involved(row, to) {
                continue;
            }
            let rest: Vec<ServerId> = keepers(row).filter(|id| *id != from).collect();
            let domain = self.servers.get(&to).map_or("", |server| server.domain.as_str());
            let rest_domains = self.domains(&rest);
            // Never move a replica into the failure domain of another one.
            if rest_domains.contains(domain) {
                continue;
            }
            let key = (tally.shared(to, &rest), lot(group, to));
            if best.is_none_or(|(least, _)| key < least) {
                best = Some((key, group));
            }
        }
        best.map(|(_, group)| group)
    }

    /// Moves replicas that share a failure domain to an unused domain. Returns whether more moves
    /// remain.
    ///
    /// Only a few groups move at a time; the next batch starts when all have settled
    /// ([`Map::refill`]). Operators set domains one server at a time, so early moves may turn out
    /// to be unnecessary.
    fn part(&mut self, tally: &mut Tally) -> bool {
        if !self.share_domains() {
            return false;
        }
        let unsettled = self.rows.iter().filter(|row| !row.is_settled(self.replication)).count();
        let takers = self.servers.values().filter(|server| server.takes()).count();
        let mut left = (takers * PARTING).saturating_sub(unsettled);
        for group in 0..self.rows.len() {
            let Some((from, to)) = self.parting(tally, group) else { continue };
            if left == 0 {
                return true;
            }
            left -= 1;
            self.shift(tally, group, from, to);
        }
        false
    }

    /// Whether any two servers share a failure domain.
    fn share_domains(&self) -> bool {
        let mut seen = BTreeSet::new();
        let mut named = self.servers.values().filter(|server| !server.domain.is_empty());
        named.any(|server| !seen.insert(server.domain.as_str()))
    }

    /// A move that separates the group's replicas: from the most loaded server in a shared failure
    /// domain to a server in an unused one.
    fn parting(&self, tally: &Tally, group: usize) -> Option<(ServerId, ServerId)> {
        let row = &self.rows[group];
        if !row.is_settled(self.replication) {
            return None;
        }
        let all: Vec<ServerId> = keepers(row).collect();
        let rest = |id: ServerId| -> Vec<ServerId> {
            all.iter().copied().filter(|other| *other != id).collect()
        };
        let shares = |id: &ServerId| {
            let server = self.servers.get(id)?;
            let shares = self.domains(&rest(*id)).contains(server.domain.as_str());
            shares.then(|| (tally.count(*id) * (1 << 20) / u64::from(server.weight.max(1)), *id))
        };
        let (_, from) = all.iter().filter_map(shares).max()?;
        let rest = rest(from);
        let used = self.domains(&rest);
        let alone = |(id, server): (&ServerId, &Server)| {
            server.takes() && !involved(row, *id) && !used.contains(server.domain.as_str())
        };
        Some((from, self.candidate(tally, group, &rest, alone)?))
    }

    fn shift(&mut self, tally: &mut Tally, group: usize, from: ServerId, to: ServerId) {
        let row = &mut self.rows[group];
        let rest: Vec<ServerId> = keepers(row).filter(|id| *id != from).collect();
        tally.take(from, &rest);
        tally.add(to, &rest);
        row.dismiss(from);
        row.spare.push(to);
        row.changed = self.version;
    }
}

//! An index of the map's rows by server and by the version of their last change, so that a request
//! reads only the rows that concern it.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    ids::{GroupBits, ServerId},
    map::{Map, MapView, machine::Row},
    protocol::link::{KnownVersions, MapUpdate},
};

/// The counts of [`crate::map::ServerInfo`] with the same names.
#[derive(Clone, Copy, Default)]
pub(super) struct ServerLoad {
    pub(super) groups: u32,
    pub(super) heads: u32,
    pub(super) unequal: u32,
    pub(super) missing: u32,
}

#[derive(Default)]
struct ServerRows {
    /// Includes every group whose row involves the server.
    groups: BTreeSet<u32>,
    /// The last version that changed one of those rows.
    changed: u64,
    /// Computed on demand.
    load: Cell<Option<ServerLoad>>,
}

/// The index for one version of the map.
#[derive(Default)]
pub(super) struct RowIndex {
    version: u64,
    /// For each group: the version of its last change, and the servers that it then involved.
    rows: Vec<(u64, Vec<ServerId>)>,
    by_change: BTreeSet<(u64, u32)>,
    by_server: BTreeMap<ServerId, ServerRows>,
    absent: Vec<ServerId>,
}

impl RowIndex {
    /// Catches up with `map`. Returns the servers whose rows changed, or `None` if the version is
    /// the same.
    pub(super) fn refresh(&mut self, map: &Map) -> Option<BTreeSet<ServerId>> {
        if map.version == self.version {
            return None;
        }
        if map.version < self.version || map.rows.len() != self.rows.len() {
            *self = Self { rows: vec![(0, Vec::new()); map.rows.len()], ..Self::default() };
        }
        let (since, mut touched) = (self.version, BTreeSet::new());
        for (group, row) in
            (0..).zip(&map.rows).filter(|(_, row)| since == 0 || row.changed > since)
        {
            let new = (row.changed, row.involved().collect());
            let (changed, servers) = std::mem::replace(&mut self.rows[group as usize], new);
            self.by_change.remove(&(changed, group));
            self.by_change.insert((row.changed, group));
            for server in servers {
                let rows = self.by_server.entry(server).or_default();
                rows.groups.remove(&group);
                rows.load.set(None);
            }
            for server in row.involved() {
                let rows = self.by_server.entry(server).or_default();
                rows.groups.insert(group);
                rows.changed = rows.changed.max(row.changed);
                rows.load.set(None);
                touched.insert(server);
            }
        }
        (self.version, self.absent) = (map.version, map.absent().collect());
        Some(touched)
    }

    /// The last version that changed a row of the server.
    pub(super) fn last_change(&self, server: ServerId) -> u64 {
        self.by_server.get(&server).map_or(0, |rows| rows.changed)
    }

    pub(super) fn groups(&self, server: ServerId) -> impl Iterator<Item = u32> {
        self.by_server.get(&server).into_iter().flat_map(|rows| &rows.groups).copied()
    }

    /// The rows that involve the server, and perhaps some that it has just left.
    pub(super) fn rows<'a>(&self, map: &'a Map, server: ServerId) -> impl Iterator<Item = &'a Row> {
        self.groups(server).filter_map(|group| map.rows.get(group as usize))
    }

    /// See [`Map::update_for`].
    pub(super) fn update_for(
        &self,
        map: &Map,
        server: ServerId,
        known: KnownVersions,
    ) -> MapUpdate {
        let has_changes = known.map == 0 || self.last_change(server) > known.map;
        map.update_among(self.groups(server).take_while(|_| has_changes), server, known)
    }

    /// The view with the chains that changed after version `known`.
    pub(super) fn changes_since(&self, map: &Map, known: u64) -> MapView {
        let changed = self.by_change.range((known.saturating_add(1), 0)..);
        let chain = |(_, group): &(u64, u32)| map.chain(*group, map.rows.get(*group as usize)?);
        let mut chains: Vec<_> = changed.filter_map(chain).collect();
        chains.sort_unstable_by_key(|chain| chain.group);
        let (version, bits, replication) = (map.version, GroupBits(map.bits), map.replication);
        MapView { version, bits, replication, chains, absent: self.absent.clone() }
    }

    pub(super) fn load(&self, map: &Map, server: ServerId) -> ServerLoad {
        let Some(rows) = self.by_server.get(&server) else { return ServerLoad::default() };
        if let Some(load) = rows.load.get() {
            return load;
        }
        let mut load = ServerLoad::default();
        for row in self.rows(map, server) {
            let is_member = row.replica(server).is_some();
            load.groups += u32::from(is_member);
            load.heads += u32::from(row.head() == Some(server));
            load.unequal += u32::from(is_member && !row.in_sync);
            load.missing += u32::from(row.spare.contains(&server));
        }
        rows.load.set(Some(load));
        load
    }
}

//! Builds a new volume map from the reports of the block servers, as a pure function.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use world::Address;

use super::{
    replicas::{Cluster, Doubt, Replicas},
    report::Report,
};
use crate::{
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    map::{
        JournalLoss, MAIN, Map, MapConfig,
        machine::{DEFAULT_WEIGHT, Epoch, Fences, History, Replica, Row, Server},
    },
    protocol::{
        identity::Claim,
        link::{FenceWatermark, ReplicaState},
    },
    snapshot::Catalog,
    store::HashRange,
};

/// What is known about the lost map apart from the reports.
pub struct Settings<'a> {
    /// The coordinator's configuration, which describes the cluster as it was created.
    pub config: &'a MapConfig,
    /// A surviving coordinator's copy of the map. It may lack committed changes and contain
    /// uncommitted ones, so its chains are never used.
    pub survivor: Option<&'a Map>,
}

/// The reports contradict each other. The text gives the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlanError(String);

/// A block server of the new map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedServer {
    /// The server's number.
    pub server: ServerId,
    /// The server's address.
    pub address: Address,
    /// The number of blocks that the server stores.
    pub blocks: u64,
    /// The number of groups of which the server has a current replica.
    pub current_groups: usize,
    /// The number of groups of which the server has a stale replica.
    pub stale_groups: usize,
}

/// The layout of the new map, and what is doubtful about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The servers that have reported.
    pub servers: Vec<PlannedServer>,
    /// Servers that have or may have replicas, and have not reported.
    pub missing: BTreeSet<ServerId>,
    /// The servers have recorded their chains. Otherwise nothing names the servers that were added
    /// to the cluster, and `missing` may be incomplete.
    pub has_records: bool,
    /// The number of groups.
    pub bits: GroupBits,
    /// Copies of each group.
    pub replication: u8,
    /// The groups whose data may not be current.
    pub doubts: BTreeMap<Group, Doubt>,
    /// The journals whose last syncs may be only on servers that have not reported. A journal without
    /// any replica on the reporting servers is not listed.
    pub journal_losses: Vec<JournalLoss>,
    /// The highest version of the map or of a chain that any source has seen.
    pub highest_version: u64,
    /// Exceeds every session id that the block servers know to be issued.
    pub session_bound: u64,
    /// The id of the old map, if it had one.
    id: Option<u128>,
    /// The new map, without versions, fences and history.
    map: Map,
}

impl Plan {
    /// Decides which replicas are current.
    ///
    /// # Errors
    /// If there is no report, two servers have one number, or the servers belong to different maps.
    pub fn new(reports: &[Report], settings: &Settings<'_>) -> Result<Self, PlanError> {
        let by_server = index(reports)?;
        let id = common_id(reports, settings.survivor)?;
        check_one_history(reports)?;
        let survivor = settings.survivor.filter(|map| map.cluster.is_some());
        let listed: BTreeSet<ServerId> = match survivor {
            Some(map) => map.servers.keys().copied().collect(),
            None => settings.config.servers.clone(),
        };
        let assumed_copies = survivor.map_or(settings.config.replication, |map| map.replication);
        let has_records = !reports.iter().any(Report::lacks_record)
            && reports.iter().any(|report| !report.inventory.record.chains.is_empty());
        let recorded_bits = reports.iter().map(|report| report.inventory.record.bits).max();
        let assumed_bits = match survivor {
            _ if has_records => 0,
            Some(map) => map.bits,
            None => {
                GroupBits::for_spread(settings.config.spread, reports.len() as u64, assumed_copies)
                    .0
            }
        };
        let bits = GroupBits(assumed_bits.max(recorded_bits.unwrap_or(0)));
        let cluster = Cluster {
            reports: &by_server,
            unreported: listed.into_iter().filter(|id| !by_server.contains_key(id)).collect(),
            has_records,
            copies: usize::from(assumed_copies).min(reports.len()),
            rolled_back: rolled_back(reports, survivor),
        };
        let choose = |group| {
            let (first, last) = bits.hashes(Group(group));
            cluster.choose(HashRange { first, last })
        };
        let groups: Vec<Replicas> = (0..bits.groups()).map(choose).collect();
        let replication = replication(&groups, reports.len(), survivor, assumed_copies);
        let ids: Vec<ServerId> = by_server.keys().copied().collect();
        let mut map = Map {
            cluster: Some(settings.config.cluster),
            bits: bits.0,
            replication,
            servers: reports
                .iter()
                .map(|report| (report.server, server(report, survivor)))
                .collect(),
            rows: groups
                .iter()
                .enumerate()
                .map(|(group, chosen)| row(group, chosen, &ids))
                .collect(),
            volumes: BTreeMap::from([(MAIN, "main".to_owned())]),
            catalog: newest_catalog(reports),
            ..survivor.cloned().unwrap_or_default()
        };
        // Equal weights would move data onto small disks.
        map.settings.weighs_by_size |= survivor.is_none();
        let versions = reports.iter().map(Report::highest_version);
        Ok(Self {
            servers: by_server.values().map(|report| summarize(report, &groups)).collect(),
            missing: groups.iter().flat_map(|chosen| chosen.missing.iter().copied()).collect(),
            has_records,
            bits,
            replication,
            doubts: (0..)
                .map(Group)
                .zip(&groups)
                .filter_map(|(group, chosen)| Some((group, chosen.doubt?)))
                .collect(),
            journal_losses: super::journals::losses(reports, &map.catalog),
            highest_version: versions.fold(map.version, u64::max),
            session_bound: reports.iter().map(Report::session_bound).fold(0, u64::max),
            id,
            map,
        })
    }

    /// The new map. Its versions start at `first_version`, which must exceed every version of the
    /// old map, and sessions below `first_session` are fenced. `random` becomes the epoch, and the
    /// id of a map that had none.
    #[must_use]
    pub fn to_map(&self, first_version: u64, first_session: u64, random: u128) -> Map {
        let mut map = self.map.clone();
        (map.version, map.last_loss) = (first_version, first_version);
        for row in &mut map.rows {
            let version = ChainVersion(first_version);
            (row.version, row.intact, row.changed) = (version, version, first_version);
        }
        map.grants = crate::map::machine::Grants::default();
        if map.catalog.revision() > 0 {
            Arc::make_mut(&mut map.catalog).changed = first_version;
        }
        // The survivor may have a removal that was never committed.
        map.removed.retain(|server| !self.map.servers.contains_key(server));
        map.fences = Fences {
            version: first_version,
            listed: Vec::new(),
            watermark: FenceWatermark { below: first_session, but: BTreeSet::new() },
            watermark_version: first_version,
        };
        // A stamp from before the first epoch is checked by the map's id alone.
        map.history = Some(History {
            id: self.id.unwrap_or(random),
            epochs: vec![Epoch { id: random as u64, first: first_version }],
            formatted: self.map.is_formatted()
                || self.servers.iter().any(|server| server.blocks > 0),
        });
        map
    }
}

/// The servers that run on old images, as far as the survivor knows.
fn rolled_back(reports: &[Report], survivor: Option<&Map>) -> BTreeSet<ServerId> {
    let is_old = |report: &&Report| {
        let claim =
            Claim { directory: report.directory, recorded: report.stamp, ..Claim::default() };
        survivor.is_some_and(|map| map.is_rolled_back(report.server, &claim))
    };
    reports.iter().filter(is_old).map(|report| report.server).collect()
}

/// The newest catalog that a server has recorded. No server has blocks of a later epoch. A survivor's
/// catalog may have uncommitted changes, so it is never used.
fn newest_catalog(reports: &[Report]) -> Arc<Catalog> {
    let catalogs = reports.iter().map(|report| &report.inventory.record.catalog);
    catalogs.max_by_key(|catalog| catalog.changed).cloned().unwrap_or_default()
}

fn index(reports: &[Report]) -> Result<BTreeMap<ServerId, &Report>, PlanError> {
    let mut by_server = BTreeMap::new();
    for report in reports {
        if let Some(other) = by_server.insert(report.server, report) {
            return Err(PlanError(format!(
                "two processes run as block server {}, at {} and {}: stop the one with the wrong \
                 data directory",
                report.server, other.inventory.address, report.inventory.address
            )));
        }
    }
    if by_server.is_empty() {
        return Err(PlanError("no block server has reported".to_owned()));
    }
    Ok(by_server)
}

/// The id of the map that the servers and the survivor belong to.
fn common_id(reports: &[Report], survivor: Option<&Map>) -> Result<Option<u128>, PlanError> {
    let mut owners: BTreeMap<u128, Vec<String>> = BTreeMap::new();
    for report in reports {
        if let Some(stamp) = report.stamp {
            owners.entry(stamp.map).or_default().push(format!("block server {}", report.server));
        }
    }
    if let Some(stamp) = survivor.and_then(Map::stamp) {
        owners.entry(stamp.map).or_default().push("the surviving coordinator".to_owned());
    }
    if owners.len() <= 1 {
        return Ok(owners.into_keys().next());
    }
    let describe =
        |(id, names): (&u128, &Vec<String>)| format!("map {id:032x} on {}", names.join(", "));
    Err(PlanError(format!(
        "the data directories belong to different volume maps ({}): leave out those that do not \
         hold the cluster's data",
        owners.iter().map(describe).collect::<Vec<_>>().join("; ")
    )))
}

/// Fails if some servers have followed an old copy of the map, and others the current one.
fn check_one_history(reports: &[Report]) -> Result<(), PlanError> {
    for report in reports {
        let contradicts =
            |other: &&Report| other.inventory.record.contradicts(&report.inventory.record);
        let others: Vec<String> =
            reports.iter().filter(contradicts).map(|other| other.server.to_string()).collect();
        if !others.is_empty() {
            return Err(PlanError(format!(
                "block server {} has followed another history of the volume map than block server \
                 {}: leave out the servers that ran while a coordinator was started from an old copy",
                report.server,
                others.join(",")
            )));
        }
    }
    Ok(())
}

/// The number of copies. In doubt the higher one, because too few would drop replicas.
fn replication(groups: &[Replicas], servers: usize, survivor: Option<&Map>, assumed: u8) -> u8 {
    match usual_copies(groups) {
        // A chain may also be short because servers are lacking.
        Some(copies) if survivor.is_some() || usize::from(copies) >= servers => copies.max(assumed),
        Some(copies) => copies,
        None => assumed,
    }
}

/// The most frequent number of replicas in the recorded chains.
fn usual_copies(groups: &[Replicas]) -> Option<u8> {
    let count = |copies: usize| {
        groups.iter().filter(|chosen| chosen.recorded_copies == Some(copies)).count()
    };
    (1..=5_u8)
        .filter(|copies| count(usize::from(*copies)) > 0)
        .max_by_key(|copies| count(usize::from(*copies)))
}

/// A server whose lease has expired. A running process then registers again.
fn server(report: &Report, survivor: Option<&Map>) -> Server {
    let known = survivor.and_then(|map| map.servers.get(&report.server)).cloned();
    Server {
        address: Some(report.inventory.address.clone()),
        // Zero would mark the server as new, and its replicas as in sync.
        incarnation: report.incarnation.max(Incarnation(1)),
        up: false,
        directory: report.directory,
        start: 0,
        // The new chains already account for a rollback.
        disk_version: 0,
        ..known.unwrap_or_else(|| Server { weight: DEFAULT_WEIGHT, ..Server::default() })
    }
}

fn row(group: usize, chosen: &Replicas, servers: &[ServerId]) -> Row {
    let replica = |server, state| Replica { server, state, leaving: false };
    let mut chain: Vec<Replica> =
        chosen.members.iter().map(|(server, state)| replica(*server, *state)).collect();
    if chain.is_empty() {
        // The group is empty everywhere. Placement adds the other copies.
        chain.push(replica(servers[group % servers.len()], ReplicaState::Stale));
    }
    Row { chain, spare: chosen.spares.clone(), ..Row::default() }
}

fn summarize(report: &Report, groups: &[Replicas]) -> PlannedServer {
    let server = report.server;
    let is_stale = |chosen: &&Replicas| {
        chosen.spares.contains(&server)
            || chosen.members.contains_key(&server) && chosen.doubt == Some(Doubt::Stale)
    };
    let is_current = |chosen: &&Replicas| chosen.members.contains_key(&server) && !is_stale(chosen);
    PlannedServer {
        server,
        address: report.inventory.address.clone(),
        blocks: report.blocks(),
        current_groups: groups.iter().filter(is_current).count(),
        stale_groups: groups.iter().filter(is_stale).count(),
    }
}

//! The state machine of the volume map: servers, groups, chains and fences. It is deterministic and
//! has no clock; only the leader's service tracks leases.
//!
//! `rows` has the rules for chains (after chain replication, OSDI'04, and GFS's chunk versions,
//! SOSP'03 section 4.5), and `placement` chooses the servers for replicas.

mod fences;
mod grants;
mod history;
mod outdated;
mod placement;
mod replacement;
mod rollbacks;
mod rows;
mod servers;
mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use world::Address;

use super::{
    JournalLoss,
    api::{Change, MapError, MapView},
};
use crate::{
    disk::{Fence, Space, SpaceRequest},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId, Volume},
    protocol::{
        link::{FenceWatermark, KnownVersions, MapUpdate, Registration, RestartState},
        settings::Setting,
    },
    snapshot::{self, Catalog},
};

pub(crate) use fences::Fences;
pub(crate) use grants::Grants;
pub(crate) use history::{Epoch, History, Mismatch};
pub(crate) use rollbacks::DiskVersion;
pub(crate) use rows::{Replica, Row};
pub(crate) use settings::{NewWeight, Settings};

/// The volume that every cluster has.
pub const MAIN: Volume = Volume(1);
/// The weight of a new server, and of a disk of the median size.
pub(crate) const DEFAULT_WEIGHT: u32 = 100;
/// The [`Server::adjustment`] that leaves a weight as it is.
pub(crate) const NO_ADJUSTMENT: u32 = 1000;

/// A change of the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Creates the map. Proposed by the first leader; repeating it changes nothing.
    Format {
        /// The cluster.
        cluster: u128,
        /// The initial servers.
        servers: BTreeSet<ServerId>,
        /// Copies of each group.
        replication: u8,
        /// The number of groups.
        bits: GroupBits,
    },
    /// Like `Format`, but keeps `replication` even if there are fewer servers, and puts all servers
    /// in one failure domain unless `domain` is empty.
    Create {
        cluster: u128,
        servers: BTreeSet<ServerId>,
        replication: u8,
        bits: GroupBits,
        domain: String,
    },
    /// Registers a new incarnation of a server.
    Register(Registration),
    /// The head of these chains has resynced them.
    Resynced { server: ServerId, incarnation: Incarnation, groups: Vec<(Group, ChainVersion)> },
    /// The head of these chains has backfilled their joiners, except for the latest changes.
    Ready {
        server: ServerId,
        incarnation: Incarnation,
        groups: Vec<(Group, ChainVersion, ServerId)>,
    },
    /// The leases of these incarnations have expired.
    Expire(Vec<(ServerId, Incarnation)>),
    /// The server did not return with the others that expired with it. Chains that have an
    /// up-to-date member continue without the server.
    Skip { server: ServerId, incarnation: Incarnation },
    /// The server stayed down. Chains continue without it, even if all remaining members have
    /// restarted.
    Abandon { server: ServerId, incarnation: Incarnation },
    /// The server has been down for too long. Other servers take over its replicas.
    Replace { server: ServerId, incarnation: Incarnation },
    /// An operator's change.
    Change(Change),
    /// Fences a session.
    Fence(Fence),
    /// Prunes the fences that the watermark covers.
    PruneFences(FenceWatermark),
    /// Advances the watermark, and drops the fences and the grants that it covers.
    EndSessions(FenceWatermark),
    /// Requests space for a session. `available` is the space available to all sessions together.
    Grant { session: Fence, request: SpaceRequest, available: u64 },
    /// Splits every group in two, to reach this number of groups.
    Split(GroupBits),
    /// The volume has a file system and must never be formatted again.
    MarkFormatted,
    /// Changes the snapshots of a volume.
    Snapshot(Volume, snapshot::Command),
    /// Reserves spare epochs for a volume, if it needs them.
    ReserveEpochs(Volume),
    /// Lets a recovery continue without a read quorum, and records that.
    AcceptLoss(JournalLoss),
    /// Deletes the record of a session's loss.
    AcknowledgeLoss(Fence),
    /// Changes the settings. `now` is the leader's time in seconds since 1970.
    Configure { setting: Setting, now: i64 },
    /// Sets the weights that the leader has derived from the disks.
    Reweight(Vec<NewWeight>),
    /// Records how far the disks of these incarnations have advanced.
    RecordDiskVersions(Vec<DiskVersion>),
    /// A draining server is about to return, and keeps the copies that have not moved. Needs version 8,
    /// and is not needed after `KeepCopies`.
    ResumeDrain(ServerId),
    /// Sets [`Map::keeps_copies`].
    KeepCopies,
    /// The server lacks the space for its backfill, and those in `with_room` do not.
    Bypass { server: ServerId, with_room: BTreeSet<ServerId> },
}

/// The map's record of a block server.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Server {
    /// `None` until the first registration.
    pub(crate) address: Option<Address>,
    pub(crate) incarnation: Incarnation,
    /// The incarnation may serve, because the map has not expired it.
    pub(crate) up: bool,
    /// The id of the registered data directory.
    pub(crate) directory: u128,
    /// The id of the last registration, to detect retries.
    pub(crate) start: u128,
    /// The version of the map that the last registration produced. Zero if the map is from a
    /// checkpoint of an earlier release, so no command may depend on it.
    pub(crate) registered_at: u64,
    /// The highest version of the map that the server has reported as recorded in its directory.
    /// Zero if unknown.
    pub(crate) disk_version: u64,
    /// The space at the last registration.
    pub(crate) space: Space,
    pub(crate) weight: u32,
    /// An operator has set the weight. Recorded only while the cluster weighs by size.
    pub(crate) has_fixed_weight: bool,
    /// The factor by which placement multiplies the weight, in thousandths. It is lower for a disk
    /// that is fuller than the others.
    pub(crate) adjustment: Option<u32>,
    /// The failure domain; empty if the server fails independently.
    pub(crate) domain: String,
    pub(crate) draining: bool,
}

/// The volume map.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Map {
    /// `None` until the map is formatted.
    pub(crate) cluster: Option<u128>,
    /// Log2 of the number of groups.
    pub(crate) bits: u8,
    pub(crate) replication: u8,
    /// Increases with every change of a server or row, and so also while data is written.
    pub(crate) version: u64,
    pub(crate) servers: BTreeMap<ServerId, Server>,
    /// One row per group, indexed by group number.
    pub(crate) rows: Vec<Row>,
    pub(crate) fences: Fences,
    pub(crate) volumes: BTreeMap<Volume, String>,
    /// The space granted to each session, in bytes of user data.
    pub(crate) grants: Grants,
    /// `None` in a map of version 4.
    pub(crate) history: Option<History>,
    /// The servers that had registered and were removed since the map has had a history.
    pub(crate) removed: BTreeSet<ServerId>,
    pub(crate) catalog: Arc<Catalog>,
    /// The losses that an operator has accepted and not acknowledged.
    pub(crate) losses: BTreeMap<Fence, JournalLoss>,
    /// The version at the last accepted loss or disaster recovery, or zero. Coordinators of version 6
    /// do not record it, so no command may depend on it.
    pub(crate) last_loss: u64,
    pub(crate) settings: Settings,
    /// Outdated copies are kept while their groups need them. This changes the effect of older commands,
    /// so it is set only once all coordinators run version 9.
    pub(crate) keeps_copies: bool,
}

impl Map {
    /// An empty map, to be formatted by the first leader or restored from a checkpoint.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The block servers that have registered, with their latest addresses.
    pub fn addresses(&self) -> impl Iterator<Item = (ServerId, &Address)> {
        self.servers.iter().filter_map(|(id, server)| Some((*id, server.address.as_ref()?)))
    }

    /// Applies a command. The result is an incarnation, a fence version, a grant or the map's
    /// version, depending on the command.
    pub(crate) fn handle(&mut self, command: Command) -> Result<u64, MapError> {
        let before = self.version;
        let outcome = self.execute(command);
        if self.version > before {
            self.recall_copies();
        }
        outcome
    }

    fn execute(&mut self, command: Command) -> Result<u64, MapError> {
        match command {
            Command::Format { cluster, servers, replication, bits } => {
                self.format(cluster, &servers, replication, bits, None)
            }
            Command::Create { cluster, servers, replication, bits, domain } => {
                self.format(cluster, &servers, replication, bits, Some(&domain))
            }
            _ if self.cluster.is_none() => Err(MapError::NotFormatted),
            Command::Register(registration) => self.register(registration),
            Command::Resynced { server, incarnation, groups } => {
                self.check_incarnation(server, incarnation)?;
                Ok(self.mark_resynced(server, &groups))
            }
            Command::Ready { server, incarnation, groups } => {
                self.check_incarnation(server, incarnation)?;
                Ok(self.add_joiners(server, &groups))
            }
            Command::Expire(incarnations) => Ok(self.expire(&incarnations)),
            Command::Skip { server, incarnation } => Ok(self.skip(server, incarnation)),
            Command::Abandon { server, incarnation } => Ok(self.abandon(server, incarnation)),
            Command::Replace { server, incarnation } => Ok(self.replace(server, incarnation)),
            Command::Change(Change::Add { server, weight, domain }) => {
                self.add(server, Some(weight), domain)
            }
            Command::Change(Change::Set { server, weight, domain }) => {
                self.set(server, weight, domain)
            }
            Command::Change(Change::Drain(server)) => self.drain(server),
            Command::Change(Change::Undrain(server)) => self.undrain(server),
            Command::Change(Change::Remove(server)) => self.remove(server),
            Command::Change(Change::Replicate(copies)) => self.replicate(copies),
            Command::Fence(session) => {
                self.grants.set(session, 0);
                for volume in self.catalog.unfinished_by(session) {
                    // A failure leaves an incomplete snapshot, which the next one replaces.
                    let _ = self.change_catalog(volume, &snapshot::Command::Abort { session });
                }
                Ok(self.fences.fence(session))
            }
            Command::PruneFences(watermark) => Ok(self.fences.prune(watermark)),
            Command::EndSessions(watermark) => {
                self.fences.end_sessions(watermark);
                self.grants.release(|session| self.fences.watermark.covers(session));
                Ok(self.fences.version)
            }
            Command::Grant { session, request, available } => {
                Ok(self.grant(session, request, available))
            }
            Command::Split(bits) => self.split(bits),
            Command::MarkFormatted => Ok(self.mark_formatted()),
            Command::Snapshot(volume, command) => self.change_catalog(volume, &command),
            Command::ReserveEpochs(volume) => {
                self.edit_catalog(|catalog| Ok(catalog.reserve_spare_epochs(volume)))
            }
            Command::AcceptLoss(loss) => {
                self.losses.entry(loss.session).or_insert(loss);
                self.last_loss = self.version;
                Ok(self.version)
            }
            Command::AcknowledgeLoss(session) => {
                self.losses.remove(&session);
                Ok(self.version)
            }
            Command::Configure { setting, now } => self.configure(setting, now),
            Command::Reweight(weights) => Ok(self.reweight(&weights)),
            Command::ResumeDrain(server) => Ok(self.resume_drain(server)),
            Command::KeepCopies => Ok(self.begin_to_keep_copies()),
            Command::Bypass { server, with_room } => Ok(self.bypass(server, &with_room)),
            Command::RecordDiskVersions(reports) => Ok(self.record_disk_versions(&reports)),
        }
    }

    fn change_catalog(
        &mut self,
        volume: Volume,
        command: &snapshot::Command,
    ) -> Result<u64, MapError> {
        if command.session().is_some_and(|session| self.fences.contains(session)) {
            return Err(MapError::Refused("the session has lost its lease; try again".to_owned()));
        }
        self.edit_catalog(|catalog| catalog.apply(volume, command))
    }

    /// `edit` returns whether it has changed the catalog.
    fn edit_catalog(
        &mut self,
        edit: impl FnOnce(&mut Catalog) -> Result<bool, String>,
    ) -> Result<u64, MapError> {
        let catalog = Arc::make_mut(&mut self.catalog);
        if edit(catalog).map_err(MapError::Refused)? {
            self.version += 1;
            catalog.changed = self.version;
        }
        Ok(self.version)
    }

    /// Creates the map. `domain` is `None` for [`Command::Format`].
    fn format(
        &mut self,
        cluster: u128,
        servers: &BTreeSet<ServerId>,
        replication: u8,
        bits: GroupBits,
        domain: Option<&str>,
    ) -> Result<u64, MapError> {
        match self.cluster {
            Some(own) if own == cluster => return Ok(self.version),
            Some(_) => {
                return Err(MapError::Refused(
                    "the volume map belongs to another cluster".to_owned(),
                ));
            }
            None => {}
        }
        if servers.is_empty() || !(1..=5).contains(&replication) || bits > GroupBits::MAX {
            return Err(MapError::Refused(
                "a cluster needs servers, one to five copies and at most 2^24 groups".to_owned(),
            ));
        }
        servers::check_attributes(DEFAULT_WEIGHT, domain.unwrap_or_default())?;
        self.cluster = Some(cluster);
        self.bits = bits.0;
        self.replication = match domain {
            Some(_) => replication,
            None => replication.min(u8::try_from(servers.len()).unwrap_or(u8::MAX)),
        };
        self.version = 1;
        let domain = domain.unwrap_or_default().to_owned();
        let server = Server { weight: DEFAULT_WEIGHT, domain, ..Server::default() };
        self.servers = servers.iter().map(|id| (*id, server.clone())).collect();
        self.rows = (0..bits.groups()).map(|_| Row::default()).collect();
        self.place_initial();
        self.volumes = BTreeMap::from([(MAIN, "main".to_owned())]);
        Ok(self.version)
    }

    fn register(&mut self, new: Registration) -> Result<u64, MapError> {
        let registered = self.registered_directory(new.server)?;
        let new_directory = registered.is_some_and(|old| old != new.directory);
        if new_directory {
            self.check_empty_directory(&new)?;
        }
        let server = self.servers.entry(new.server).or_default();
        if server.start == new.start && server.incarnation.0 > 0 {
            return match server.up {
                true => Ok(server.incarnation.0),
                false => Err(MapError::Expired(new.server)),
            };
        }
        server.incarnation.0 += 1;
        server.address = Some(new.address);
        server.up = true;
        if new_directory {
            server.disk_version = 0;
        }
        server.directory = new.directory;
        server.start = new.start;
        server.space = new.space;
        let incarnation = server.incarnation.0;
        self.version += 1;
        server.registered_at = self.version;
        // Even between clean stops, the chain may have served without some members. Only members
        // that never held data are known to be in sync.
        let is_new =
            matches!(new.past, RestartState::Clean | RestartState::Nothing) && incarnation == 1;
        if new_directory {
            self.remove_from_chains(new.server);
        }
        self.on_register(new.server, new.past, is_new);
        self.readmit_copies(new.server, is_new || new_directory);
        self.place();
        Ok(incarnation)
    }

    /// Checks that a server may register with a new, empty directory in place of a lost disk. The
    /// server is then backfilled.
    fn check_empty_directory(&self, new: &Registration) -> Result<(), MapError> {
        let id = new.server;
        let refused =
            |reason: String| Err(MapError::Refused(format!("block server {id} {reason}")));
        if new.past != RestartState::Nothing {
            return refused(
                "was registered with another data directory; start it on that one, or on an empty one if that is lost"
                    .to_owned(),
            );
        }
        self.check_expired(id)?;
        let sole_copies = self.sole_copies(id);
        if sole_copies > 0 {
            return refused(format!(
                "has the only copy of {sole_copies} groups on its other data directory; start it on that one, or start the servers that have copies"
            ));
        }
        Ok(())
    }

    /// The directory that a server of this map last registered with, if it has ever registered.
    pub(crate) fn registered_directory(&self, id: ServerId) -> Result<Option<u128>, MapError> {
        self.check_not_removed(id)?;
        let Some(server) = self.servers.get(&id) else {
            return Err(MapError::Refused(format!(
                "block server {id} does not belong to this cluster; add it with `plumeria \
                 server add CLUSTER {id}`"
            )));
        };
        Ok((server.incarnation.0 > 0).then_some(server.directory))
    }

    /// Whether `new` comes from the server's registered directory, and is not a retry.
    pub(crate) fn is_next_start(&self, new: &Registration) -> bool {
        let old = self.servers.get(&new.server);
        old.is_some_and(|old| old.directory == new.directory && old.start != new.start)
    }

    /// Fails while the incarnation on the server's registered directory may still be serving.
    pub(crate) fn check_expired(&self, id: ServerId) -> Result<(), MapError> {
        if self.servers.get(&id).is_some_and(|server| server.up) {
            return Err(MapError::NotYet(format!(
                "block server {id} can start on an empty directory once its previous lease \
                 has expired"
            )));
        }
        Ok(())
    }

    /// The number of groups that the server has, and no other running server.
    pub(crate) fn sole_copies(&self, id: ServerId) -> usize {
        self.rows_that_depend_on(id).count()
    }

    /// Grants space. The total of all grants never grows beyond `available`.
    fn grant(&mut self, session: Fence, request: SpaceRequest, available: u64) -> u64 {
        if self.fences.contains(session) {
            return 0;
        }
        let had = self.grants.get(&session).copied().unwrap_or(0);
        let share = request.share(had, available.saturating_sub(self.grants.total_without(had)));
        self.grants.set(session, share);
        share
    }

    /// Checks that this incarnation is the server's latest and has not expired.
    pub(crate) fn check_incarnation(
        &self,
        server: ServerId,
        incarnation: Incarnation,
    ) -> Result<(), MapError> {
        match self.servers.get(&server) {
            Some(row) if row.incarnation == incarnation && row.up => Ok(()),
            Some(row) if row.incarnation == incarnation => Err(MapError::Expired(server)),
            Some(_) => Err(MapError::Superseded(server)),
            None => Err(MapError::Refused(format!("block server {server} was removed"))),
        }
    }

    /// The current versions of the map and the fence list.
    pub(crate) fn known(&self) -> KnownVersions {
        KnownVersions { map: self.version, fences: self.fences.version }
    }

    /// The changes that a server with versions `known` is missing. Omits chains with a member that
    /// never registered.
    pub(crate) fn update_for(&self, server: ServerId, known: KnownVersions) -> MapUpdate {
        self.update_among(0..self.rows.len() as u32, server, known)
    }

    /// Like [`Self::update_for`], if `groups` includes all groups that the update may contain.
    pub(crate) fn update_among(
        &self,
        groups: impl Iterator<Item = u32>,
        server: ServerId,
        known: KnownVersions,
    ) -> MapUpdate {
        let chains = groups
            .filter_map(|group| Some((group, self.rows.get(group as usize)?)))
            .filter(|(_, row)| row.involves(server) && (known.map == 0 || row.changed > known.map));
        let (fenced, watermark) = self.fences.changes_since(known.fences);
        MapUpdate {
            known: self.known(),
            bits: GroupBits(self.bits),
            chains: chains.filter_map(|(group, row)| self.chain(group, row)).collect(),
            fenced,
            bygone: watermark,
        }
    }

    /// The incarnations that have not expired. Only these may serve.
    #[must_use]
    pub fn active_servers(&self) -> Vec<(ServerId, Incarnation)> {
        let acting = self.servers.iter().filter(|(_, row)| row.up);
        acting.map(|(id, row)| (*id, row.incarnation)).collect()
    }

    /// The view for clients. An unformatted map has version 0.
    #[must_use]
    pub fn view(&self) -> MapView {
        MapView {
            version: self.version,
            bits: GroupBits(self.bits),
            replication: self.replication,
            chains: (0_u32..).zip(&self.rows).filter_map(|(g, row)| self.chain(g, row)).collect(),
            absent: self.absent().collect(),
        }
    }

    /// The id of the directory that `server` last registered with.
    #[must_use]
    pub fn directory_of(&self, server: ServerId) -> Option<u128> {
        self.registered_directory(server).ok()?
    }
}

impl Server {
    /// Whether new replicas may be placed on the server.
    pub(crate) fn accepts_replicas(&self) -> bool {
        self.up && !self.draining
    }

    /// The weight that placement uses, in thousandths. Never zero.
    pub(crate) fn placement_weight(&self) -> u64 {
        (u64::from(self.weight) * u64::from(self.adjustment.unwrap_or(NO_ADJUSTMENT))).max(1)
    }

    /// The load of `replicas` on this server, in a unit that is the same for all servers.
    fn usage(&self, replicas: u64) -> u64 {
        replicas * (1 << 20) * u64::from(NO_ADJUSTMENT) / self.placement_weight()
    }
}

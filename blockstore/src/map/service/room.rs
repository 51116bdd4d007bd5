//! Keeps repairs, drains and rebalancing out of the room that writers need (B15).
//!
//! Each lease carries the margins that its server enforces. An operator's change is refused if its data
//! would not fit above the margins. None of this is in the log.

use std::collections::{BTreeMap, BTreeSet};

use world::Time;

use super::{MapServer, leases::Leases, local_map::View};
use crate::{
    bug::Bug,
    disk::Space,
    ids::{ChainVersion, Group, ServerId},
    map::{
        Change, Map, MapError, Setting,
        machine::{Command, Replica, Row, Server},
    },
    protocol::{
        margins::Margins,
        room::{PausedBackfill, Room, RoomOfServer, capacity, margin},
    },
};

/// A returning server that lacks at most this many bytes catches up even on a full volume, where the
/// other members have put the journals into their reserves.
const SMALL_BACKLOG: u64 = 16 << 20;
/// A server stops its backfills within this many bytes of its margin.
const PAUSE_TOLERANCE: u64 = 4 << 20;

/// One server as the target of backfills.
pub(super) struct Target<'a> {
    id: ServerId,
    server: &'a Server,
    leases: &'a Leases,
    view: View<'a>,
    space: Space,
    /// Its free bytes, once its changes are committed.
    free: u64,
    usual_margin: u64,
    backlog: u64,
}

impl<'a> Target<'a> {
    /// Returns `None` for a server that is down.
    pub(super) fn new(leases: &'a Leases, view: View<'a>, id: ServerId) -> Option<Self> {
        let server = view.map.servers.get(&id).filter(|server| server.up)?;
        let lease = leases.current_lease(id, server).copied().unwrap_or_default();
        let space = leases.space(id, server);
        let is_awaited = view.index.load(view.map, id).missing > 0;
        Some(Self {
            id,
            server,
            leases,
            view,
            space,
            free: space.free.saturating_sub(lease.dirty),
            usual_margin: margin(space, lease.stored.unwrap_or(0)),
            backlog: if is_awaited { leases.backlog.bytes(id) } else { 0 },
        })
    }

    pub(super) fn margins(&self) -> Margins {
        let mut smaller: BTreeMap<(Group, ChainVersion), Option<u64>> = BTreeMap::new();
        for (group, row) in self.awaited_rows() {
            let margin = self.margin_for(row);
            if margin != Some(self.usual_margin) {
                smaller.insert((group, row.version), margin);
            }
        }
        Margins { usual: self.usual_margin, smaller }
    }

    /// Whether any backfill to the server could make progress.
    pub(super) const fn is_above_margin(&self) -> bool {
        self.free > self.usual_margin.saturating_add(PAUSE_TOLERANCE)
    }

    /// Describes the backfills that wait for room on the server, if any do.
    pub(super) fn pause(&self) -> Option<PausedBackfill> {
        if self.backlog == 0 || self.is_above_margin() {
            return None;
        }
        let map = self.view.map;
        let waits = |row: &&Row| {
            map.joiner(row) == Some(self.id)
                && self.free <= self.margin_for(row).unwrap_or(0).saturating_add(PAUSE_TOLERANCE)
        };
        let waiting: Vec<&Row> = self.awaited_rows().map(|(_, row)| row).filter(waits).collect();
        let members = waiting.iter().flat_map(|row| &row.chain).map(|replica| replica.server);
        let draining: BTreeSet<ServerId> = members.filter(|id| is_draining(map, *id)).collect();
        Some(PausedBackfill {
            server: self.id,
            free: self.free,
            margin: waiting.iter().map(|row| self.margin_for(row).unwrap_or(0)).min()?,
            backlog: self.backlog,
            lacks_copies: waiting.iter().any(|row| map.is_short(row)),
            draining: draining.into_iter().collect(),
        })
    }

    /// The groups that the server has yet to be backfilled with.
    fn awaited_rows(&self) -> impl Iterator<Item = (Group, &'a Row)> {
        let View { map, index, .. } = self.view;
        let has_any = index.load(map, self.id).missing > 0;
        let groups = index.groups(self.id).take_while(move |_| has_any);
        let rows = groups.filter_map(|group| Some((Group(group), map.rows.get(group as usize)?)));
        rows.filter(|(_, row)| row.spare.contains(&self.id))
    }

    /// See [`Margins::smaller`].
    fn margin_for(&self, row: &Row) -> Option<u64> {
        let map = self.view.map;
        let returns = map.keeps_copies && row.outdated.contains(&self.id) && map.is_short(row);
        if returns && (1..=SMALL_BACKLOG).contains(&self.backlog)
            || Bug::BackfillTakesMargin.is_enabled()
        {
            return None;
        }
        let free_of = |member: &Replica| self.as_full_as(member.server);
        let margin = if row.chain.len() < 2 && map.is_short(row) {
            0
        } else if returns {
            // On full disks, a reboot must not cost a copy.
            row.chain.iter().map(free_of).fold(self.server.space.free, u64::min) / 2
        } else if map.is_short(row) {
            self.usual_margin
        } else {
            // A move off a fuller disk gives the writers room.
            let sources = row.chain.iter().filter(|it| it.leaving && !is_draining(map, it.server));
            sources.map(free_of).min().unwrap_or(self.usual_margin)
        };
        Some(margin.min(self.usual_margin))
    }

    /// The free bytes with which the server would be as full as `other`.
    fn as_full_as(&self, other: ServerId) -> u64 {
        let server = self.view.map.servers.get(&other);
        let Space { total, free } =
            server.map(|server| self.leases.space(other, server)).unwrap_or_default();
        let scaled = u128::from(free) * u128::from(self.space.total) / u128::from(total.max(1));
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }
}

fn is_draining(map: &Map, id: ServerId) -> bool {
    map.servers.get(&id).is_some_and(|server| server.draining)
}

pub(super) fn paused_backfills(leases: &Leases, view: View<'_>) -> Vec<PausedBackfill> {
    view.map.servers.keys().filter_map(|id| Target::new(leases, view, *id)?.pause()).collect()
}

/// The data and the room, by the servers' last reports.
pub(super) fn measure(leases: &Leases, View { map, index, .. }: View<'_>) -> Room {
    let stored = |id: ServerId, server: &Server| leases.current_lease(id, server)?.stored;
    let data_on = |is_counted: &dyn Fn(u32) -> bool| {
        let mut bytes = 0_u128;
        let mut groups = 0_u128;
        for (id, server) in map.servers.iter().filter(|(_, server)| server.up) {
            let load = index.load(map, *id);
            if let Some(stored) = stored(*id, server).filter(|_| is_counted(load.missing)) {
                bytes += u128::from(stored);
                groups += u128::from(load.groups);
            }
        }
        (bytes * map.rows.len() as u128).checked_div(groups)
    };
    // A server that is being backfilled also stores parts of groups that it has not joined.
    let data = data_on(&|missing| missing == 0).or_else(|| data_on(&|_| true)).unwrap_or(0);
    let share = |groups: u32| {
        u64::try_from(data * u128::from(groups) / map.rows.len().max(1) as u128).unwrap_or(u64::MAX)
    };
    let room_of = |(id, server): (&ServerId, &Server)| {
        let load = index.load(map, *id);
        let bytes = if server.up {
            capacity(leases.space(*id, server), stored(*id, server).unwrap_or(share(load.groups)))
        } else {
            share(load.groups + load.missing)
        };
        (*id, RoomOfServer { domain: server.domain.clone(), capacity: bytes })
    };
    Room {
        data: u64::try_from(data).unwrap_or(u64::MAX),
        copies: map.replication,
        servers: map.servers.iter().filter(|(_, it)| !it.draining).map(room_of).collect(),
    }
}

/// An operator's change that needs room.
enum Demand {
    Drain(ServerId),
    Copies(u8),
    Domain(ServerId, String),
    /// The replicas of these servers, which are down, go to the others.
    Repair(Vec<ServerId>),
}

impl Demand {
    /// Removing a dead server needs none: its copies are gone already, and its repair can pause.
    fn of(map: &Map, command: &Command) -> Option<Self> {
        match command {
            Command::Change(Change::Drain(id)) => Some(Self::Drain(*id)),
            Command::Change(Change::Replicate(copies)) => {
                (*copies > map.replication).then_some(Self::Copies(*copies))
            }
            Command::Change(
                Change::Set { server, domain: Some(domain), .. }
                | Change::Add { server, domain, .. },
            )
            | Command::Configure { setting: Setting::AddServer { server, domain }, .. } => {
                let is_changed = map.servers.get(server)?.domain != *domain;
                is_changed.then(|| Self::Domain(*server, domain.clone()))
            }
            // Any part of a second copy is better than none.
            Command::Configure { setting: Setting::ReplaceAbsent, .. }
                if !map.can_copy_last_replica() =>
            {
                let absent: BTreeSet<ServerId> = map.absent_replicas().map(|(_, id)| id).collect();
                Some(Self::Repair(absent.into_iter().collect()))
            }
            _ => None,
        }
    }

    fn check(self, now: &Room) -> Result<(), MapError> {
        let mut after = now.clone();
        let what = match self {
            Self::Drain(id) => {
                after.servers.remove(&id);
                format!("without block server {id}")
            }
            Self::Copies(copies) => {
                after.copies = copies;
                format!("with {copies} copies")
            }
            Self::Domain(id, domain) => {
                after.servers.entry(id).and_modify(|server| server.domain = domain);
                // Domains are set one server at a time, so a new one is too small at first.
                if after.count_domains() > now.count_domains() {
                    return Ok(());
                }
                format!("with block server {id} in that failure domain")
            }
            Self::Repair(absent) => {
                after = now.without(&absent);
                "without the block servers that are down".to_owned()
            }
        };
        let shortage = now.shortage_after(&after);
        shortage.map_or(Ok(()), |it| Err(MapError::Refused(it.refusal(&what))))
    }
}

impl MapServer {
    /// Refuses an operator's `command` if the data would not fit afterwards.
    pub(super) async fn check_room(
        &self,
        command: &Command,
        deadline: Time,
    ) -> Result<(), MapError> {
        let Some(demand) = self.map.read(|map| Demand::of(map, command)) else { return Ok(()) };
        // A server that hangs must leave time for the change itself.
        let now = self.world.clock.now();
        let limit = now + deadline.since(now) / 2;
        self.wait_for_space_reports(limit).await?;
        self.refresh_reports(limit).await?;
        demand.check(&self.decide(|leader, view| measure(&leader.leases, view)))
    }
}

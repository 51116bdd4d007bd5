//! Whether the block servers can hold all copies of the data, and still have their margins free.
//!
//! The estimate needs no placement, because the weights follow the free space. A failure domain can
//! take what its disks hold, but at most one copy of all data.

use std::{collections::BTreeMap, fmt};

use crate::{
    disk::{CHUNK, Space},
    ids::ServerId,
};

/// The margin is this fraction of the space that a server can use.
const MARGIN_DIVISOR: u64 = 20;
/// The smallest margin, because one chunk goes to one server.
const MIN_MARGIN: u64 = 2 * CHUNK;
/// On a very small disk, the margin is this fraction instead.
const SMALL_DISK_DIVISOR: u64 = 4;
/// A shortage names at most this many places.
const MAX_NAMED_PLACES: usize = 4;

/// The free bytes that backfills leave to the writers, on a server that offers `space` and has `stored`
/// bytes. The space that other programs use on its disk does not count.
pub(crate) fn margin(space: Space, stored: u64) -> u64 {
    let least = MIN_MARGIN.min(space.total / SMALL_DISK_DIVISOR);
    (space.free.saturating_add(stored) / MARGIN_DIVISOR).max(least)
}

/// The bytes that a server can hold without a backfill taking its margin.
#[must_use]
pub fn capacity(space: Space, stored: u64) -> u64 {
    stored.saturating_add(space.free.saturating_sub(margin(space, stored)))
}

/// A block server that is not being drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomOfServer {
    /// Its failure domain; empty if it fails independently.
    pub domain: String,
    /// See [`capacity`]. A server that is down keeps its share of the data, and takes no more.
    pub capacity: u64,
}

/// The data of a cluster, and the room for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// The bytes of one copy of all data.
    pub data: u64,
    /// The number of copies.
    pub copies: u8,
    /// The servers that hold them.
    pub servers: BTreeMap<ServerId, RoomOfServer>,
}

/// What has at most one copy of each group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place<'a> {
    Domain(&'a str),
    Server(ServerId),
}

impl<'a> Place<'a> {
    fn of(id: ServerId, server: &'a RoomOfServer) -> Self {
        if server.domain.is_empty() { Self::Server(id) } else { Self::Domain(&server.domain) }
    }

    fn name(self) -> String {
        match self {
            Self::Domain(name) => format!("in failure domain {name}"),
            Self::Server(id) => format!("on block server {id}"),
        }
    }
}

/// The space that is lacking for all copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shortage {
    /// The sum for all places.
    pub bytes: u64,
    /// Where more space would help.
    places: Vec<String>,
    /// Each of these places needs a whole copy, so space in one does not help another.
    needs_each: bool,
}

impl Shortage {
    /// Why a command is refused. `change` says what it would do, as in "with 3 copies".
    #[must_use]
    pub fn refusal(&self, change: &str) -> String {
        format!(
            "the data does not fit: {change}, {self}; add a disk there first, or delete files or \
             snapshots"
        )
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes.div_ceil(1 << 20) {
            mib @ ..10_240 => write!(f, "about {mib} MiB")?,
            mib => write!(f, "about {} GiB", mib.div_ceil(1024))?,
        }
        let separator = if self.needs_each { " and " } else { " or " };
        match self.places.len() {
            count @ ..=MAX_NAMED_PLACES if count > 0 => {
                write!(f, " of space would be lacking {}", self.places.join(separator))
            }
            count => {
                write!(f, " of space would be lacking across {count} failure domains or disks")
            }
        }
    }
}

/// A server that is at its margin, so that backfills to it wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PausedBackfill {
    /// The target.
    pub server: ServerId,
    /// Its free bytes.
    pub free: u64,
    /// The free bytes that its backfills leave to the writers.
    pub margin: u64,
    /// The bytes that remain to be copied to it.
    pub backlog: u64,
    /// Whether a group lacks a copy meanwhile.
    pub lacks_copies: bool,
    /// The servers whose drains wait for it.
    pub draining: Vec<ServerId>,
}

impl Room {
    /// The cluster without the servers `ids`.
    #[must_use]
    pub fn without(&self, ids: &[ServerId]) -> Self {
        let mut rest = self.clone();
        rest.servers.retain(|id, _| !ids.contains(id));
        rest
    }

    /// What would be lacking `after` a change, if that is more than is lacking now.
    #[must_use]
    pub fn shortage_after(&self, after: &Self) -> Option<Shortage> {
        Some(after.shortage()).filter(|shortage| shortage.bytes > self.shortage().bytes)
    }

    /// The server whose loss would cause the largest shortage, if any would. A server does not count if
    /// its copies would wait for a successor anyway, because no failure domain could take them.
    #[must_use]
    pub fn unrepairable_loss(&self) -> Option<(ServerId, Shortage)> {
        let copies = usize::from(self.copies);
        if copies < 2 || self.servers.len() <= copies {
            return None;
        }
        let mut largest = BTreeMap::new();
        for (id, server) in &self.servers {
            let entry = largest.entry(Place::of(*id, server)).or_insert((server.capacity, *id));
            *entry = (server.capacity, *id).max(*entry);
        }
        let needed_domains = copies.min(largest.len());
        let lacking_now = self.shortage().bytes;
        let losses = largest.into_values().map(|(_, id)| (id, self.without(&[id])));
        let repaired = losses.filter(|(_, rest)| rest.count_domains() >= needed_domains);
        let shortages = repaired.map(|(id, rest)| (id, rest.shortage()));
        shortages.filter(|(_, it)| it.bytes > lacking_now).max_by_key(|(_, it)| it.bytes)
    }

    pub(crate) fn count_domains(&self) -> usize {
        self.capacities(Place::of).len()
    }

    /// With fewer failure domains than copies, each domain has a copy, and the rest go to any servers.
    fn shortage(&self) -> Shortage {
        let of_domains = self.shortage_in(&self.capacities(Place::of));
        let of_servers = self.shortage_in(&self.capacities(|id, _| Place::Server(id)));
        if of_servers.bytes > of_domains.bytes { of_servers } else { of_domains }
    }

    fn capacities<'a>(
        &'a self,
        place_of: impl Fn(ServerId, &'a RoomOfServer) -> Place<'a>,
    ) -> BTreeMap<Place<'a>, u64> {
        let mut sums = BTreeMap::<Place<'a>, u64>::new();
        for (id, server) in &self.servers {
            let sum = sums.entry(place_of(*id, server)).or_default();
            *sum = sum.saturating_add(server.capacity);
        }
        sums
    }

    fn shortage_in(&self, places: &BTreeMap<Place<'_>, u64>) -> Shortage {
        let copies = places.len().min(self.copies.into());
        let held = places.values().map(|it| self.data.min(*it)).fold(0, u64::saturating_add);
        let bytes = self.data.saturating_mul(copies as u64).saturating_sub(held);
        let too_small = places.iter().filter(|(_, capacity)| bytes > 0 && **capacity < self.data);
        let names = too_small.map(|(place, _)| place.name()).collect();
        Shortage { bytes, places: names, needs_each: copies == places.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    /// Each word of `domains` has the capacities of one domain's disks, in GiB.
    fn room(data: u64, copies: u8, domains: &str) -> Room {
        let disks = domains.split(' ').zip('a'..).flat_map(|(disks, name)| {
            disks.split('+').map(move |gib| RoomOfServer {
                domain: name.to_string(),
                capacity: gib.parse::<u64>().unwrap() * GIB,
            })
        });
        Room { data: data * GIB, copies, servers: (1..).map(ServerId).zip(disks).collect() }
    }

    #[test]
    fn margin_follows_the_space_that_the_server_can_use() {
        for (total, free, stored, expected) in [
            (20_000 * GIB, 5000 * GIB, 15_000 * GIB, 1000 * GIB),
            // Other programs use most of the disk.
            (20_000 * GIB, 90 * GIB, 10 * GIB, 5 * GIB),
            (GIB, GIB, 0, 128 * MIB),
            (200 * MIB, 0, 200 * MIB, 50 * MIB),
        ] {
            assert_eq!(margin(Space { total, free }, stored), expected);
        }
    }

    #[test]
    fn shortage_says_how_much_is_lacking_where() {
        for (data, copies, domains, lacking, place) in [
            (100, 3, "100 60+40 900", 0, ""),
            (100, 3, "900 900 30+40", 30, "in failure domain c"),
            (100, 3, "900 90 80", 30, "in failure domain b and in failure domain c"),
            (100, 2, "900 40 40", 20, "in failure domain b or in failure domain c"),
            (100, 3, "900 40+40+40", 80, "on block server 2 or on block server 3 or"),
            (100, 3, "50 50 50 50 50", 50, "across 5 failure domains"),
        ] {
            let shortage = room(data, copies, domains).shortage();
            assert_eq!(shortage.bytes, lacking * GIB, "{domains}");
            let text = format!("about {lacking} GiB of space would be lacking {place}");
            assert!(lacking == 0 || shortage.to_string().starts_with(&text), "{shortage}");
        }
    }

    #[test]
    fn loss_of_a_disk_is_judged_by_the_disks_that_would_take_its_data() {
        for (data, copies, domains, expected) in [
            (50, 3, "50+50 50+50 50+50", None),
            (60, 3, "99+99 99+99 70+50", Some((5, 10))),
            (60, 3, "60 60 60 50", Some((3, 10))),
            // These wait for a new disk.
            (60, 3, "60 60 60", None),
            (60, 3, "60+60 60+60 60", None),
            (60, 1, "30 30", None),
        ] {
            let loss = room(data, copies, domains).unrepairable_loss();
            assert_eq!(loss.map(|(id, it)| (id.0, it.bytes / GIB)), expected, "{domains}");
        }
    }
}

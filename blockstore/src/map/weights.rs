//! Derives the weights of the servers from their disks, as a pure function for the map's leader.
//!
//! A server's *weight* follows the size of its disk. Placement multiplies it by an *adjustment*, which
//! makes all disks run full at the same time although groups differ in size and other programs use
//! the disks. The product follows the server's *capacity*: its free space, plus what its groups would
//! take if they were of average size. Moving an average group leaves that sum unchanged, so the
//! weights do not oscillate, and they can be computed while groups move.

use std::collections::BTreeMap;

use super::{
    capacity::headroom,
    machine::{DEFAULT_WEIGHT, Map, NO_ADJUSTMENT, NewWeight, Server},
};
use crate::{
    bug::Bug,
    disk::{CHUNK, Space},
    ids::ServerId,
    protocol::settings::{ReweightedServer, Reweighting},
};

/// A weight changes only if the size differs by more than this fraction.
const WEIGHT_TOLERANCE: f64 = 0.05;
/// An adjustment changes only by more than this fraction.
const ADJUSTMENT_TOLERANCE: f64 = 0.02;
/// Groups move once a server should have less than this part of its share.
const SHRINK_THRESHOLD: f64 = 0.96;
/// Below this part, they move without waiting for further reports.
const URGENT_THRESHOLD: f64 = 0.5;
/// Groups also move once a server should have more than this multiple of its share.
const GROW_THRESHOLD: f64 = 1.25;
/// The free space from which [`GROW_THRESHOLD`] applies. On a smaller disk single chunks decide, and
/// groups could move back and forth.
const MIN_FREE_TO_GROW: f64 = (64 * CHUNK) as f64;
/// The part of its capacity up to which a server keeps the share that an operator has given it.
const FIXED_WEIGHT_FILL: f64 = 0.9;
const MAX_WEIGHT: f64 = 1e6;
const MAX_ADJUSTMENT: f64 = 1e6;

/// What a server has reported about its disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskUsage {
    pub(super) space: Space,
    /// The bytes of its blocks.
    pub(super) stored: u64,
}

/// The weights that should change.
#[derive(Debug)]
pub(super) struct WeightPlan {
    pub(super) weights: Vec<NewWeight>,
    /// A server has at least twice the share that suits it.
    pub(super) is_urgent: bool,
}

/// The groups of one server.
#[derive(Clone, Copy, Default)]
struct Groups {
    /// The chains that the server is a member of.
    member: u32,
    /// The groups that it waits to join.
    joining: u32,
    /// The groups that it has left, and may still store.
    left: u32,
}

/// A server that accepts replicas.
struct Disk<'a> {
    id: ServerId,
    server: &'a Server,
    usage: DiskUsage,
    groups: Groups,
    is_fixed: bool,
}

impl Disk<'_> {
    fn free(&self) -> f64 {
        self.usage.space.grantable() as f64
    }

    /// The placement weight now, in the unit of weights.
    fn current(&self) -> f64 {
        self.server.placement_weight() as f64 / f64::from(NO_ADJUSTMENT)
    }
}

/// The servers that accept replicas, with their reports.
pub(super) struct Disks<'a> {
    map: &'a Map,
    all: Vec<Disk<'a>>,
    /// The size that has the default weight.
    median_size: f64,
    /// The average bytes of a group.
    group_bytes: f64,
}

impl<'a> Disks<'a> {
    /// Returns `None` if `usage` lacks a report, or the disks have no size.
    pub(super) fn of(
        map: &'a Map,
        usage: impl Fn(ServerId, &Server) -> Option<DiskUsage>,
    ) -> Option<Self> {
        let groups = count_groups(map);
        let disk = |(id, server): (&ServerId, &'a Server)| {
            let is_fixed = match map.settings.weighs_by_size {
                true => server.has_fixed_weight,
                false => server.weight != DEFAULT_WEIGHT,
            };
            let groups = groups.get(id).copied().unwrap_or_default();
            Some(Disk { id: *id, server, usage: usage(*id, server)?, groups, is_fixed })
        };
        let active = map.servers.iter().filter(|(_, server)| server.accepts_replicas());
        let all: Vec<Disk<'a>> = active.map(disk).collect::<Option<_>>()?;
        let sizes = all.iter().map(|disk| (disk.usage.space.total, 1));
        let median_size = median(sizes.collect()).filter(|size| *size > 0)? as f64;
        // A returning server stores more than the groups that it has rejoined so far, so the mean
        // would be too high.
        let group_bytes = all.iter().filter_map(|disk| {
            let members = u64::from(disk.groups.member);
            Some((disk.usage.stored.checked_div(members)?, members))
        });
        let group_bytes = median(group_bytes.collect()).unwrap_or(0) as f64;
        Some(Self { map, all, median_size, group_bytes })
    }

    /// The weights to set, if they differ enough from the current ones.
    pub(super) fn plan(&self) -> Option<WeightPlan> {
        let targets = self.targets();
        let current_sum: f64 = self.all.iter().map(Disk::current).sum();
        let target_sum: f64 = targets.iter().map(|(_, target)| target).sum();
        let (mut weights, mut is_due, mut is_urgent) = (Vec::new(), false, false);
        for (disk, (weight, target)) in self.all.iter().zip(targets) {
            let is_resized = weight != disk.server.weight;
            let adjustment = adjustment(weight, target);
            let is_same = adjustment == disk.server.adjustment
                || is_near(target, disk.current(), ADJUSTMENT_TOLERANCE);
            if is_resized || !is_same {
                weights.push(NewWeight { server: disk.id, weight, adjustment });
            }
            let change = (target / target_sum) / (disk.current() / current_sum);
            let grows = change > GROW_THRESHOLD && disk.free() >= MIN_FREE_TO_GROW;
            is_due |= is_resized || change < SHRINK_THRESHOLD || grows;
            is_urgent |= change < URGENT_THRESHOLD;
        }
        (is_due && !weights.is_empty()).then_some(WeightPlan { weights, is_urgent })
    }

    /// Estimates the effect of weighing by size.
    pub(super) fn estimate(&self) -> Reweighting {
        let targets = self.targets();
        let new_groups = self.distribute(&Vec::from_iter(targets.iter().map(|it| it.1)));
        let all_groups = self.map.rows.len() as u32;
        let (mut servers, mut now, mut after) = (Vec::new(), Vec::new(), Vec::new());
        for ((disk, (new_weight, _)), new_groups) in self.all.iter().zip(targets).zip(new_groups) {
            let (groups, new_groups) =
                (disk.groups.member + disk.groups.joining, new_groups.round() as u32);
            let free_after = self.capacity(disk) - f64::from(new_groups) * self.group_bytes;
            now.extend(headroom(disk.free() as u64, groups, all_groups));
            after.extend(headroom(free_after as u64, new_groups, all_groups));
            let (server, weight) = (disk.id, disk.server.weight);
            servers.push(ReweightedServer { server, weight, new_weight, groups, new_groups });
        }
        let gained = servers.iter().map(|it| u64::from(it.new_groups.saturating_sub(it.groups)));
        let moved_groups: u64 = gained.sum();
        Reweighting {
            servers,
            moved_groups,
            moved_bytes: (moved_groups as f64 * self.group_bytes) as u64,
            writable: now.into_iter().min().unwrap_or(0),
            writable_after: after.into_iter().min().unwrap_or(0),
        }
    }

    fn capacity(&self, disk: &Disk<'_>) -> f64 {
        if Bug::KeepFillingDisk.is_enabled() {
            return disk.usage.space.total as f64;
        }
        let Groups { member, joining, left } = disk.groups;
        // Only the stored bytes tell how much the server has of the groups that it joins or has left.
        let least = f64::from(member) * self.group_bytes;
        let most = f64::from(member + joining + left) * self.group_bytes;
        disk.free() + (disk.usage.stored as f64).clamp(least, most)
    }

    /// For each disk, its weight and the placement weight that suits it.
    fn targets(&self) -> Vec<(u32, f64)> {
        let sum = |of: &dyn Fn(&Disk<'a>) -> f64| self.all.iter().map(of).sum::<f64>();
        let weight_per_byte = f64::from(DEFAULT_WEIGHT) / self.median_size;
        let scale =
            sum(&|disk| disk.usage.space.total as f64) / sum(&|disk| self.capacity(disk)).max(1.0);
        let groups_per_weight =
            sum(&|disk| f64::from(disk.groups.member)).max(1.0) / sum(&Disk::current);
        let target = |disk: &Disk<'_>| {
            let (old, capacity) = (disk.server.weight, self.capacity(disk));
            let by_capacity = capacity * scale * weight_per_byte;
            if disk.is_fixed {
                let fitting_groups = capacity * FIXED_WEIGHT_FILL / self.group_bytes.max(1.0);
                let limit = by_capacity.max(fitting_groups / groups_per_weight);
                return (old, limit.min(f64::from(old)));
            }
            let by_size = disk.usage.space.total as f64 * weight_per_byte;
            match is_near(by_size, f64::from(old), WEIGHT_TOLERANCE) {
                true => (old, by_capacity),
                false => (by_size.round().clamp(1.0, MAX_WEIGHT) as u32, by_capacity),
            }
        };
        self.all.iter().map(target).collect()
    }

    /// The number of groups that placement gives each disk, for these placement `weights`.
    fn distribute(&self, weights: &[f64]) -> Vec<f64> {
        let copies = usize::from(self.map.replication);
        let mut by_name: BTreeMap<(&str, Option<ServerId>), Vec<usize>> = BTreeMap::new();
        for (index, disk) in self.all.iter().enumerate() {
            let name = disk.server.domain.as_str();
            by_name.entry((name, name.is_empty().then_some(disk.id))).or_default().push(index);
        }
        let mut domains: Vec<Vec<usize>> = by_name.into_values().collect();
        if domains.len() < copies {
            domains = (0..self.all.len()).map(|index| vec![index]).collect();
        }
        let weight_of = |domain: &[usize]| domain.iter().map(|index| weights[*index]).sum::<f64>();
        // A domain has at most one replica of each group, and the rest goes to the smaller ones.
        domains.sort_by(|one, other| weight_of(other).total_cmp(&weight_of(one)));
        let all_groups = self.map.rows.len() as f64;
        let (mut replicas_left, mut weight_left) =
            (all_groups * copies as f64, weights.iter().sum::<f64>());
        let mut groups = vec![0.0; weights.len()];
        for domain in &domains {
            let weight = weight_of(domain);
            let replicas = (replicas_left * weight / weight_left).min(all_groups);
            (replicas_left, weight_left) = (replicas_left - replicas, weight_left - weight);
            for index in domain.iter().filter(|_| weight > 0.0) {
                groups[*index] = replicas * weights[*index] / weight;
            }
        }
        groups
    }
}

fn count_groups(map: &Map) -> BTreeMap<ServerId, Groups> {
    let mut counts: BTreeMap<ServerId, Groups> = BTreeMap::new();
    for row in &map.rows {
        for replica in &row.chain {
            counts.entry(replica.server).or_default().member += 1;
        }
        for server in &row.spare {
            counts.entry(*server).or_default().joining += 1;
        }
        for server in row.former.iter().filter(|server| !row.spare.contains(server)) {
            counts.entry(*server).or_default().left += 1;
        }
    }
    counts
}

/// The upper median of `values`, each of which comes with its number of occurrences.
fn median(mut values: Vec<(u64, u64)>) -> Option<u64> {
    values.sort_unstable();
    let (half, mut seen) = (values.iter().map(|(_, count)| count).sum::<u64>() / 2, 0);
    values.into_iter().find_map(|(value, count)| {
        seen += count;
        (seen > half).then_some(value)
    })
}

fn is_near(value: f64, reference: f64, tolerance: f64) -> bool {
    (value - reference).abs() <= reference * tolerance
}

/// The adjustment that turns `weight` into the placement weight `target`.
fn adjustment(weight: u32, target: f64) -> Option<u32> {
    let factor = f64::from(NO_ADJUSTMENT) * target / f64::from(weight);
    let is_needed = !is_near(target, f64::from(weight), ADJUSTMENT_TOLERANCE);
    is_needed.then(|| factor.round().clamp(1.0, MAX_ADJUSTMENT) as u32)
}

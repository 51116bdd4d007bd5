//! Tests of weighing by size, on a model of the data in each group.

use super::registration;
use crate::{
    disk::{CHUNK, Space},
    ids::{Group, GroupBits, ServerId, Volume},
    map::{
        Change, Setting,
        capacity::headroom,
        machine::{Command, Map},
        weights::{DiskUsage, Disks},
    },
};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Servers 1 and up with three copies, and the bytes that are written.
struct Model {
    map: Map,
    sizes: Vec<u64>,
    /// The bytes that other programs use on each disk.
    foreign: Vec<u64>,
    group_bytes: Vec<u64>,
    /// The replicas that have joined a chain.
    moves: usize,
}

impl Model {
    /// A cluster with equal weights that has not opted in.
    fn existing(sizes: &[u64]) -> Self {
        let (mut map, servers) = (Map::new(), 1..=sizes.len() as u64);
        let (ids, bits) = (servers.clone().map(ServerId).collect(), GroupBits(8));
        map.handle(Command::Format { cluster: 7, servers: ids, replication: 3, bits }).unwrap();
        for server in servers {
            map.handle(Command::Register(registration(server, 1, true))).unwrap();
        }
        let (foreign, group_bytes) = (vec![0; sizes.len()], vec![0; 256]);
        Self { map, sizes: sizes.to_vec(), foreign, group_bytes, moves: 0 }
    }

    fn new(sizes: &[u64]) -> Self {
        let mut model = Self::existing(sizes);
        model.opt_in();
        model
    }

    fn opt_in(&mut self) {
        self.map.handle(Command::Configure { setting: Setting::WeighBySize, now: 0 }).unwrap();
        self.balance();
    }

    fn set(&mut self, server: u64, weight: Option<u32>, domain: Option<&str>) {
        let (server, domain) = (ServerId(server), domain.map(str::to_owned));
        self.map.handle(Command::Change(Change::Set { server, weight, domain })).unwrap();
        self.finish_moves();
    }

    /// The bytes of each group of a server.
    fn groups(&self, id: ServerId) -> impl Iterator<Item = u64> {
        let rows = self.map.rows.iter().zip(&self.group_bytes);
        rows.filter(move |(row, _)| row.replica(id).is_some()).map(|(_, bytes)| *bytes)
    }

    fn counts(&self) -> Vec<usize> {
        self.map.servers.keys().map(|id| self.groups(*id).count()).collect()
    }

    fn usage(&self, id: ServerId) -> DiskUsage {
        let (index, stored) = (id.0 as usize - 1, self.groups(id).sum::<u64>());
        let free = self.sizes[index].saturating_sub(stored + self.foreign[index]);
        DiskUsage { space: Space { total: self.sizes[index], free }, stored }
    }

    fn disks(&self) -> Disks<'_> {
        Disks::of(&self.map, |id, _| Some(self.usage(id))).unwrap()
    }

    fn writable(&self) -> u64 {
        let limit = |id: &ServerId| {
            headroom(self.usage(*id).space.grantable(), self.groups(*id).count() as u32, 256)
        };
        self.map.servers.keys().filter_map(limit).min().unwrap()
    }

    /// Runs one round of the leader. Returns whether the weights changed.
    fn step(&mut self) -> bool {
        let Some(plan) = self.disks().plan() else { return false };
        self.map.handle(Command::Reweight(plan.weights)).unwrap();
        self.finish_moves();
        true
    }

    fn balance(&mut self) {
        assert!((0..100).any(|_| !self.step()), "the weights do not settle");
    }

    fn finish_moves(&mut self) {
        let next = |map: &Map| map.rows.iter().position(|it| !it.in_sync || !it.spare.is_empty());
        while let Some(index) = next(&self.map) {
            let group = Group(index as u32);
            let chain = self.map.chain(group.0, &self.map.rows[index]).unwrap();
            let (server, incarnation) = (chain.members[0].server, chain.members[0].incarnation);
            self.moves += usize::from(chain.joiner.is_some());
            let command = match chain.joiner {
                Some(joiner) => {
                    let groups = vec![(group, chain.version, joiner.server)];
                    Command::Ready { server, incarnation, groups }
                }
                None => {
                    Command::Resynced { server, incarnation, groups: vec![(group, chain.version)] }
                }
            };
            self.map.handle(command).unwrap();
        }
        self.map.rows.iter_mut().for_each(|row| row.former.clear());
    }

    /// Adds `bytes` in equal parts to all groups.
    fn write_evenly(&mut self, bytes: u64) {
        self.group_bytes.iter_mut().for_each(|group| *group += bytes / 256);
    }
}

#[test]
fn small_disk_does_not_stop_the_writes() {
    const WRITE: u64 = 16 * MIB;
    let four_to_one = [4 * GIB, 4 * GIB, 4 * GIB, GIB];
    let few_chunks = [1792 * MIB, 1792 * MIB, 1792 * MIB, 264 * MIB];
    for (volume, sizes) in (1..=16).zip([four_to_one, few_chunks].iter().cycle()) {
        let mut model = Model::new(sizes);
        let (offered, mut written) = (model.writable(), 0);
        assert!(offered > sizes.iter().sum::<u64>() / 3 * 9 / 10, "{offered} of {sizes:?}");
        // A writer that lacks space waits for a few rounds.
        while (0..10).any(|_| model.writable() >= WRITE || !model.step())
            && model.writable() >= WRITE
        {
            let group = GroupBits(8).of(Volume(volume), written / CHUNK * CHUNK);
            model.group_bytes[group.0 as usize] += WRITE;
            written += WRITE;
        }
        assert!(written >= offered / 100 * 85, "volume {volume}: {written} of {offered}");
        model.balance();
    }
}

#[test]
fn large_disks_fill_evenly_without_moves() {
    let mut model = Model::new(&[4000, 4000, 4000, 2000, 1000].map(|gib| gib * GIB));
    let weights: Vec<u32> = model.map.servers.values().map(|server| server.weight).collect();
    assert_eq!(weights, [100, 100, 100, 50, 25]);
    let (offered, moves) = (model.writable(), model.moves);
    assert!(offered > 4850 * GIB, "{offered}");
    for _ in 0..10 {
        model.write_evenly(offered / 10);
        model.balance();
    }
    assert_eq!(model.moves, moves);
}

#[test]
fn groups_leave_a_disk_that_another_program_fills_and_return() {
    let mut model = Model::new(&[1000 * GIB; 5]);
    model.write_evenly(500 * GIB);
    model.foreign[0] = model.usage(ServerId(1)).space.free;
    assert_eq!(model.writable(), 0);
    model.balance();
    assert!(model.writable() > 880 * GIB, "{:?}", model.counts());
    model.foreign[0] = 0;
    model.balance();
    assert!(model.counts().iter().all(|count| count.abs_diff(154) < 4), "{:?}", model.counts());
}

#[test]
fn weight_of_an_operator_stays_until_its_disk_fills_up() {
    let mut model = Model::new(&[1000 * GIB; 6]);
    model.set(1, Some(200), None);
    model.write_evenly(500 * GIB);
    model.balance();
    assert!(model.counts()[0].abs_diff(219) <= 2, "{:?}", model.counts());
    for _ in 0..12 {
        model.write_evenly(100 * GIB);
        model.balance();
        assert!(model.writable() > 0);
    }
    assert_eq!(model.map.servers[&ServerId(1)].weight, 200);
    let setting = Setting::AutomaticWeight(ServerId(1));
    model.map.handle(Command::Configure { setting, now: 0 }).unwrap();
    model.balance();
    assert_eq!(model.map.servers[&ServerId(1)].weight, 100);
}

#[test]
fn estimate_matches_what_opting_in_does() {
    let mut model = Model::existing(&[4000, 4000, 4000, 4000, 1000].map(|gib| gib * GIB));
    // The first two servers together have one copy of each group, although they are larger.
    for server in [1, 2] {
        model.set(server, None, Some("rack"));
    }
    model.write_evenly(1000 * GIB);
    let (estimate, before, moves) = (model.disks().estimate(), model.writable(), model.moves);
    assert!(estimate.is_worthwhile());
    assert_eq!(estimate.writable, before);
    model.opt_in();
    let moved = (model.moves - moves) as u64;
    assert!(moved.abs_diff(estimate.moved_groups) <= moved / 10, "{moved}: {estimate:?}");
    assert!(model.writable().abs_diff(estimate.writable_after) < 200 * GIB, "{estimate:?}");
    assert!(!Model::existing(&[GIB; 4]).disks().estimate().is_worthwhile());
}

#[test]
fn lower_weight_withdraws_the_moves_to_a_server() {
    let mut model = Model::new(&[1000 * GIB; 3]);
    let setting = Setting::AddServer { server: ServerId(4), domain: String::new() };
    model.map.handle(Command::Configure { setting, now: 0 }).unwrap();
    model.map.handle(Command::Register(registration(4, 1, true))).unwrap();
    (model.sizes, model.foreign) =
        ([1000, 1000, 1000, 100].map(|gib| gib * GIB).into(), vec![0; 4]);
    assert!(model.disks().plan().unwrap().is_urgent);
    let moves = model.moves;
    model.balance();
    assert!((24..=25).contains(&(model.moves - moves)), "{:?}", model.counts());
}

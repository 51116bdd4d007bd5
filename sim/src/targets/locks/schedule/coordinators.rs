//! What each coordinator runs: a server of the home shard on its member of the group, and those of the other shards.

use std::sync::Arc;

use lockservice::{Server, Service, Shard, server};
use world::World;

use super::{LEASE, Schedule};
use crate::{
    runtime::executor::Pace,
    runtime::rng::Dice,
    targets::locks::{
        engine::MemberEngine,
        quorum::Turn,
        shards::{Side, SideEngine},
    },
};

/// Coordinators as clients of each other have links from here on.
const PEERS: usize = 1_000;

/// A clock that keeps to the stated drift, measured against any other.
pub(super) fn pace(dice: &mut Dice) -> Pace {
    let fast = i64::try_from(dice.between(0, 18_000)).unwrap_or_default() - 9_000;
    Pace { offset: dice.millis(1, 1_000_000), fast }
}

impl Schedule {
    /// Servers follow their members.
    pub(super) fn follow(&mut self) {
        for (place, turn) in self.quorum.follow(&self.executor) {
            match turn {
                Turn::Restarts(process) => self.restart(place, process),
                Turn::Freezes(frozen) => {
                    self.sides.iter().for_each(|side| side.lock().freeze(place, frozen));
                }
            }
        }
        let now = self.ether.clock.now();
        for side in &self.sides {
            side.lock().follow(now);
        }
    }

    fn restart(&mut self, place: usize, process: Option<(World, MemberEngine)>) {
        let before = self.links.lock().up[place].take();
        self.sides.iter().for_each(|side| side.lock().restart(place, process.is_some()));
        drop(before);
        let Some((world, engine)) = process else { return };
        let config = server::Config { lease: LEASE };
        let mut servers = vec![Server::start(world.clone(), Arc::new(engine), config)];
        for side in &self.sides {
            let engine = SideEngine(Side::member(side, &world, place));
            servers.push(Server::start(world.clone(), Arc::new(engine), config));
        }
        if servers.len() > 1 {
            let home = self.router(PEERS + place, &world);
            let others = (1..servers.len()).filter_map(|k| home.shard(Shard(k as u32)));
            let home: Arc<dyn Service> = home.clone();
            let peers: Vec<_> = std::iter::once(home).chain(others).collect();
            Server::join(&servers, &peers);
        }
        self.links.lock().up[place] = Some((world, servers));
    }
}

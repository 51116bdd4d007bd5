//! Starts and stops each coordinator's lock servers: one for the home shard, on its Raft member,
//! and one for each other shard.

use std::sync::Arc;

use lockservice::{Server, Service, Shard, server};
use world::World;

use super::{LEASE, Schedule};
use crate::{
    runtime::{executor::ClockSkew, rng::Rng},
    targets::locks::{
        engine::MemberEngine,
        quorum::ProcessChange,
        shards::{ExtraShard, ExtraShardEngine},
    },
};

/// The first client index used for calls between coordinators.
const FIRST_PEER: usize = 1_000;

/// Returns a random clock skew. Any two such clocks stay within the drift that leases allow.
pub(super) fn skew(rng: &mut Rng) -> ClockSkew {
    let fast = i64::try_from(rng.between(0, 18_000)).unwrap_or_default() - 9_000;
    ClockSkew { offset: rng.millis(1, 1_000_000), fast }
}

impl Schedule {
    /// Applies the members' restarts, pauses and role changes to their servers.
    pub(super) fn sync_coordinators(&mut self) {
        for (member_index, change) in self.quorum.sync_machines(&self.executor) {
            match change {
                ProcessChange::Restarted(process) => self.restart(member_index, process),
                ProcessChange::Frozen(frozen) => {
                    self.extra_shards
                        .iter()
                        .for_each(|extra_shard| extra_shard.lock().freeze(member_index, frozen));
                }
            }
        }
        let now = self.network.clock.now();
        for extra_shard in &self.extra_shards {
            extra_shard.lock().update_roles(now);
        }
    }

    fn restart(&mut self, member_index: usize, process: Option<(World, MemberEngine)>) {
        let before = self.links.lock().running[member_index].take();
        self.extra_shards
            .iter()
            .for_each(|extra_shard| extra_shard.lock().restart(member_index, process.is_some()));
        drop(before);
        let Some((world, engine)) = process else { return };
        let config = server::Config { lease: LEASE };
        let mut servers = vec![Server::start(world.clone(), Arc::new(engine), config)];
        for extra_shard in &self.extra_shards {
            let engine = ExtraShardEngine(ExtraShard::member(extra_shard, &world, member_index));
            servers.push(Server::start(world.clone(), Arc::new(engine), config));
        }
        if servers.len() > 1 {
            let home = self.router(FIRST_PEER + member_index, &world);
            let others = (1..servers.len()).filter_map(|k| home.shard(Shard(k as u32)));
            let home: Arc<dyn Service> = home.clone();
            let peers: Vec<_> = std::iter::once(home).chain(others).collect();
            Server::join(&servers, &peers);
        }
        self.links.lock().running[member_index] = Some((world, servers));
    }
}

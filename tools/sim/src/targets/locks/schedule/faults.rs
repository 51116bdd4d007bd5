//! Chooses and injects the faults of a lock service schedule: those of Raft, and those between
//! clients and coordinators.

use std::{sync::Arc, time::Duration};

use lockservice::{
    LockGroup, Namespace, Service as _, Shard,
    message::{GroupCommand, GroupReply},
};

use super::{Actor, LEASE, LEASE_MILLIS, Schedule};
use crate::{
    runtime::rng::Rng,
    targets::{
        locks::{
            history::CHECKED_NAMES,
            names::{NAMES, name},
        },
        raft::{
            Options,
            faults::{Fault, choose},
        },
    },
};

/// The client index of the operator that moves lock groups.
const OPERATOR: usize = 2_000;

/// The fault settings of one schedule.
pub(super) struct FaultPlan {
    raft_faults: Vec<Fault>,
    /// The percentage of client messages with faults between bursts.
    pub(super) base_percent: u64,
    /// The maximum time between two faults, in milliseconds.
    max_gap_millis: u64,
    /// How many more faults may be injected.
    faults_left: u64,
    /// Inject only stream faults, so that one leader lasts long enough to fence an unresponsive
    /// holder.
    streams_only: bool,
}

impl FaultPlan {
    pub(super) fn new(rng: &mut Rng, coordinators: usize, options: &Options) -> Self {
        let mut raft_faults = choose(rng, coordinators, false);
        // Wiped disks and flapping links are covered by the Raft target.
        raft_faults.retain(|fault| ![Fault::EmptyDisk, Fault::Flap].contains(fault));
        raft_faults.retain(|fault| !options.without.contains(fault));
        Self {
            raft_faults,
            base_percent: rng.between(0, 6),
            max_gap_millis: [400, 900, 2_000][rng.pick(3)],
            faults_left: options.strikes.unwrap_or(u64::MAX),
            streams_only: rng.chance(15),
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.faults_left == 0
    }
}

impl Schedule {
    /// Injects one fault and schedules the next.
    pub(super) fn inject_next_fault(&mut self) {
        if self.healed.is_some() || self.plan.is_exhausted() {
            return;
        }
        self.plan.faults_left -= 1;
        let now = self.quorum.group.now;
        let next = now + self.rng.millis(20, self.plan.max_gap_millis);
        self.quorum.group.at(next, Actor::Fault);
        let slot = self.rng.pick(self.slots.len());
        if self.plan.streams_only {
            return if self.rng.chance(70) {
                self.blackhole(slot);
            } else {
                self.inject_stream_fault(slot);
            };
        }
        if !self.extra_shards.is_empty() && self.rng.chance(30) {
            self.inject_shard_fault();
            return;
        }
        match self.rng.between(0, 100) {
            0..34 => self.inject_raft_fault(),
            34..36 => self.begin_outage(),
            36..41 => self.stall(),
            41..47 => self.inject_stream_fault(slot),
            47..60 => {
                let max_millis =
                    if self.rng.chance(40) { LEASE_MILLIS * 5 / 2 } else { LEASE_MILLIS / 2 };
                let duration = self.rng.millis(20, max_millis);
                self.freeze(slot, duration);
            }
            60..78 => {
                let max_millis =
                    if self.rng.chance(40) { LEASE_MILLIS * 2 } else { LEASE_MILLIS / 2 };
                let until = self.network.clock.now() + self.rng.millis(20, max_millis);
                let all = self.rng.chance(60);
                let only = self.rng.pick(self.quorum.replicas.len());
                for member_index in (0..self.quorum.replicas.len())
                    .filter(|member_index| all || *member_index == only)
                {
                    self.links.lock().cut(slot, member_index, until);
                }
            }
            78..88 => {
                self.links.lock().fault_percent = self.rng.between(10, 50);
                let until = now + self.rng.millis(200, 3_000);
                self.quorum.group.at(until, Actor::EndFaultBurst);
            }
            _ => {
                if self.slots[slot].alive {
                    self.links.lock().count_fault("client killed");
                    self.kill_client(slot);
                }
            }
        }
    }

    /// Turns all coordinators off for longer than a lease.
    fn begin_outage(&mut self) {
        if self.plan.raft_faults.contains(&Fault::PowerLoss) {
            let until = self.quorum.group.now + LEASE + self.rng.millis(0, LEASE_MILLIS);
            self.quorum.group.power_off_all(until);
            self.links.lock().count_fault("outage");
        }
    }

    /// Asks for the expiry of the silent sessions whose locks nobody needs.
    pub(super) fn expire_silent_sessions(&self) {
        let (network, home) = (self.network.clone(), self.router(OPERATOR, &self.network));
        network.clone().spawn("expire", async move {
            // The schedule asks again.
            let _ = home.expire_silent(Namespace(0), None, network.clock.now() + LEASE).await;
        });
    }

    /// Moves a lock group or changes a shard's leader.
    fn inject_shard_fault(&mut self) {
        if self.rng.chance(40) {
            let extra_shard = self.rng.pick(self.extra_shards.len());
            let member_index = self.rng.pick(self.quorum.replicas.len());
            self.extra_shards[extra_shard].lock().elect(member_index, self.network.clock.now());
            self.links.lock().count_fault("shard under another leader");
            return;
        }
        self.move_random_group();
    }

    /// Asks the home shard to move a random lock group.
    pub(super) fn move_random_group(&mut self) {
        let shards = self.extra_shards.len() as u64 + 1;
        let number = self.rng.between(0, NAMES + CHECKED_NAMES.end - CHECKED_NAMES.start);
        let number = if number < NAMES { number } else { CHECKED_NAMES.start };
        let group = LockGroup::of(name(true, number));
        let to = Shard(u32::try_from(self.rng.between(0, shards)).unwrap_or_default());
        let (network, home) = (self.network.clone(), self.router(OPERATOR, &self.network));
        let checker = Arc::clone(&self.checker);
        self.links.lock().count_fault("lock group moved");
        if self.healed.is_none() && self.rng.chance(50) {
            // Make the old shard's events arrive after those of the new shard.
            let member_index = self.rng.pick(self.quorum.replicas.len());
            let until = self.network.clock.now() + self.rng.millis(300, 2_500);
            (0..self.slots.len())
                .for_each(|slot| self.links.lock().slow(slot, member_index, until));
        }
        network.clone().spawn("move", async move {
            let deadline = network.clock.now() + LEASE;
            let asked = home.direct(GroupCommand::Move { group, to }, deadline).await;
            if asked == Ok(GroupReply::Done) {
                checker.lock().count("moves of lock groups recorded");
            }
        });
    }

    /// Pauses a coordinator's Raft member while its servers keep running.
    fn stall(&mut self) {
        let member_index = self.quorum.group.victim(&mut self.rng);
        if self.quorum.group.members[member_index].node.is_some() {
            let until = self.quorum.group.now + self.rng.millis(200, 12_000);
            self.quorum.stall(member_index, until);
            self.links.lock().count_fault("consensus stalled");
        }
    }

    /// Holds back or drops a client's streams, or delays its next renewal and then partitions it.
    fn inject_stream_fault(&mut self, slot: usize) {
        match self.rng.between(0, 3) {
            0 => {
                let member_index = self.rng.pick(self.quorum.replicas.len());
                let until = self.network.clock.now() + self.rng.millis(100, 2_500);
                self.links.lock().slow(slot, member_index, until);
            }
            1 => self.blackhole(slot),
            _ => self.links.lock().delay_renewal(slot, LEASE * 2),
        }
    }

    /// Makes a client's streams drop everything. A holder that misses revocations for two leases is
    /// fenced, so some faults last longer than that. In half of the cases the client is also cut
    /// off at about the time of the fencing.
    fn blackhole(&mut self, slot: usize) {
        let minimum = if self.rng.chance(50) { LEASE * 3 } else { Duration::ZERO };
        let duration = minimum + self.rng.millis(100, LEASE_MILLIS * 3);
        self.links.lock().blackhole(slot, self.network.clock.now() + duration);
        if self.rng.chance(50) {
            let cut_off_at = self.quorum.group.now + LEASE * 2 + self.rng.millis(0, LEASE_MILLIS);
            self.quorum.group.at(cut_off_at, Actor::CutOff(slot));
        }
    }

    fn inject_raft_fault(&mut self) {
        if self.plan.raft_faults.is_empty() {
            return;
        }
        let fault = self.plan.raft_faults[self.rng.pick(self.plan.raft_faults.len())];
        let victim = self.quorum.group.victim(&mut self.rng);
        // Some faults last long enough for clients to send requests to a deposed leader.
        let max_millis = if self.rng.chance(40) { 6_000 } else { 900 };
        let until: Duration = self.quorum.group.now + self.rng.millis(20, max_millis);
        self.quorum.group.inject(&mut self.rng, fault, victim, until);
    }
}

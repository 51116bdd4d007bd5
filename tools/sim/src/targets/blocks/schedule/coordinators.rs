//! Starts, crashes and pauses the coordinators, which run only the volume map.

use std::time::Duration;

use world::World;

use super::{Deferred, Schedule};
use crate::{
    runtime::executor::MachineId,
    targets::blocks::{faults::Fault, net::COORDINATORS},
};

/// A coordinator's machine.
pub(super) type CoordinatorMachine = (MachineId, World);

impl Schedule {
    /// Creates and starts all coordinators.
    pub(super) fn start_coordinators(&mut self) {
        for member_index in 0..COORDINATORS.len() {
            let machine = self.cluster.coordinator();
            self.coordinators.push(machine);
            self.start_coordinator(member_index);
        }
    }

    pub(super) fn start_coordinator(&self, member_index: usize) {
        self.cluster.map_group.restart(member_index, Some(&self.coordinators[member_index].1));
    }

    pub(super) fn thaw_coordinator(&self, member_index: usize) {
        self.cluster.executor.thaw(self.coordinators[member_index].0);
        self.cluster.map_group.freeze(member_index, false);
    }

    /// Injects a fault into a coordinator, preferring the leader.
    pub(super) fn inject_coordinator_fault(&mut self, fault: Fault) {
        let other = self.rng.pick(COORDINATORS.len());
        if fault == Fault::NewLeader {
            if self.cluster.map_group.elect(other, self.clock.now()) {
                self.cluster.fault_counts().add(fault);
            }
            return;
        }
        let victim = if self.rng.chance(70) { self.cluster.map_group.leader() } else { other };
        if !self.cluster.map_group.is_running(victim) {
            return;
        }
        self.cluster.fault_counts().add(fault);
        self.last_disturbance = self.now();
        let max_millis = if self.rng.chance(70) { 900 } else { 6000 };
        let duration: Duration = self.rng.millis(5, max_millis);
        let machine = self.coordinators[victim].0;
        if fault == Fault::CoordinatorCrash {
            self.cluster.executor.kill(machine);
            self.cluster.map_group.restart(victim, None);
            self.defer(duration, Deferred::StartCoordinator(victim));
        } else {
            self.cluster.executor.freeze(machine);
            self.cluster.map_group.freeze(victim, true);
            self.defer(duration, Deferred::ThawCoordinator(victim));
        }
    }
}

//! The coordinators of a schedule: processes that have nothing but the volume map, and end, freeze and come back.

use std::time::Duration;

use world::World;

use super::{Later, Schedule};
use crate::{
    runtime::executor::MachineId,
    targets::blocks::{faults::Fault, net::COORDINATORS},
};

/// Where a coordinator runs.
pub(super) type Seat = (MachineId, World);

impl Schedule {
    /// All of them begin.
    pub(super) fn staff(&mut self) {
        for place in 0..COORDINATORS.len() {
            let seat = self.cluster.coordinator();
            self.coordinators.push(seat);
            self.begin_coordinator(place);
        }
    }

    pub(super) fn begin_coordinator(&self, place: usize) {
        self.cluster.maps.restart(place, Some(&self.coordinators[place].1));
    }

    pub(super) fn thaw_coordinator(&self, place: usize) {
        self.cluster.executor.thaw(self.coordinators[place].0);
        self.cluster.maps.freeze(place, false);
    }

    /// Something happens to a coordinator, rather to the one that leads.
    pub(super) fn strike_coordinator(&mut self, fault: Fault) {
        let other = self.dice.pick(COORDINATORS.len());
        if fault == Fault::NewLeader {
            if self.cluster.maps.elect(other, self.clock.now()) {
                self.cluster.struck().add(fault);
            }
            return;
        }
        let victim = if self.dice.chance(70) { self.cluster.maps.leader() } else { other };
        if !self.cluster.maps.is_running(victim) {
            return;
        }
        self.cluster.struck().add(fault);
        self.disturbed = self.now();
        let most = if self.dice.chance(70) { 900 } else { 6000 };
        let long: Duration = self.dice.millis(5, most);
        let machine = self.coordinators[victim].0;
        if fault == Fault::CoordinatorCrash {
            self.cluster.executor.kill(machine);
            self.cluster.maps.restart(victim, None);
            self.in_a_while(long, Later::BeginCoordinator(victim));
        } else {
            self.cluster.executor.freeze(machine);
            self.cluster.maps.freeze(victim, true);
            self.in_a_while(long, Later::ThawCoordinator(victim));
        }
    }
}

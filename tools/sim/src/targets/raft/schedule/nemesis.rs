//! Decides which fault a Raft schedule injects and when, and heals all faults at the end.

use super::{Actor, Healed, Schedule};
use crate::targets::raft::faults::Fault;

impl Schedule {
    /// Injects one fault and schedules the next.
    pub(super) fn inject_next_fault(&mut self) {
        if self.healed.is_some() || self.faults_left == 0 || self.fault_kinds.is_empty() {
            return;
        }
        self.faults_left -= 1;
        let now = self.group.now;
        let next = now + self.rng.millis(5, self.max_fault_gap_millis);
        self.group.at(next, Actor::Fault);
        if self.fault_kinds.contains(&Fault::EmptyDisk) {
            self.group.restore_image();
            self.group.keep_image();
        }
        let fault = self.fault_kinds[self.rng.pick(self.fault_kinds.len())];
        let until = now + self.rng.millis(20, 700);
        let victim = self.group.victim(&mut self.rng);
        match fault {
            Fault::Flap => {
                let other = self.rng.pick(self.group.members.len());
                let times = self.rng.between(4, 30);
                self.flap(victim, other, times);
            }
            Fault::EmptyDisk => self.wipe_disk(victim),
            other => self.group.inject(&mut self.rng, other, victim, until),
        }
    }

    /// Toggles a link and schedules the next toggle.
    pub(super) fn flap(&mut self, one: usize, other: usize, times: u64) {
        if times == 0 || one == other || self.healed.is_some() {
            return;
        }
        let until = self.group.now + self.rng.millis(5, 60);
        if times.is_multiple_of(2) {
            self.group.net.block((one, other), Fault::Flap, until);
            self.group.net.block((other, one), Fault::Flap, until);
        }
        self.group.at(until, Actor::Flap(one, other, times - 1));
    }

    /// Crashes a member and wipes its disk, unless a member has lost state already.
    fn wipe_disk(&mut self, victim: usize) {
        if self.group.members[victim].node.is_none() || self.group.has_lost_state() {
            return;
        }
        self.group.crash(victim, Fault::EmptyDisk);
        self.group.members[victim].disk.replace();
    }

    /// Ends all faults. From now on the group must make progress.
    pub(super) fn heal(&mut self) {
        self.group.heal();
        let first = self.ticket.next();
        self.healed = Some(Healed { at: self.group.now, first, wrote: false, read: false });
    }
}

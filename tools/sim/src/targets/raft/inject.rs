//! Injects network, process and disk faults into a group, and heals them.
//!
//! The schedule decides which fault to inject and when. Leaders are the preferred victims, because
//! a fault at a follower seldom matters.

use std::time::Duration;

use super::{faults::Fault, group::Group};
use crate::runtime::rng::Rng;

impl<A> Group<A> {
    /// Picks a member, preferring the leader.
    pub(crate) fn victim(&self, rng: &mut Rng) -> usize {
        let any = rng.pick(self.members.len());
        self.leader().filter(|_| rng.chance(60)).unwrap_or(any)
    }

    /// Injects a fault that lasts until `until`. Some kinds ignore `victim`.
    pub(crate) fn inject(&mut self, rng: &mut Rng, fault: Fault, victim: usize, until: Duration) {
        match fault {
            Fault::Loss | Fault::Duplicate | Fault::Delay => {
                let percent = rng.between(5, 50);
                self.net.set_rate(fault, percent, until);
            }
            Fault::Lag => self.lag(rng, victim, until),
            Fault::Partition => self.partition(rng, until),
            Fault::OneWay => self.block_one_way(rng, victim, until),
            Fault::Crash => {
                // Half of the crashes happen between two effects of one step.
                if rng.chance(50) {
                    self.members[victim].crash_after = Some(rng.between(1, 6));
                } else {
                    self.crash(victim, fault);
                }
            }
            Fault::PowerLoss => {
                for member_index in 0..self.members.len() {
                    self.crash(member_index, fault);
                }
            }
            Fault::Pause => {
                if self.members[victim].node.is_some() {
                    self.members[victim].paused = until;
                    self.fault_counts.add(fault);
                }
            }
            Fault::SlowDisk => {
                self.slow.insert(victim, until);
            }
            Fault::SpoiledChunk => {
                // Affects whichever member receives a checkpoint next.
                for member in &mut self.members {
                    member.disk.corrupt_next_chunk = true;
                }
            }
            // These are side effects, or the schedule injects them itself.
            Fault::Flap | Fault::EmptyDisk | Fault::Reorder | Fault::LostWrites | Fault::Drift => {}
        }
    }

    /// Partitions the group into two random parts.
    fn partition(&mut self, rng: &mut Rng, until: Duration) {
        let count = self.members.len();
        let sides: Vec<bool> = (0..count).map(|_| rng.chance(50)).collect();
        for from in 0..count {
            for to in 0..count {
                if sides[from] != sides[to] {
                    self.net.block((from, to), Fault::Partition, until);
                }
            }
        }
    }

    /// Blocks all incoming or all outgoing messages of `victim`, or one of its links.
    fn block_one_way(&mut self, rng: &mut Rng, victim: usize, until: Duration) {
        let outgoing = rng.chance(50);
        let all_links = rng.chance(70);
        let count = self.members.len();
        let only = rng.pick(count);
        for other in (0..count).filter(|o| *o != victim && (all_links || *o == only)) {
            let link = if outgoing { (victim, other) } else { (other, victim) };
            self.net.block(link, Fault::OneWay, until);
        }
    }

    /// Delays all messages to `victim`, and those on some of its outgoing links.
    fn lag(&mut self, rng: &mut Rng, victim: usize, until: Duration) {
        let delay = rng.millis(20, 190);
        for other in (0..self.members.len()).filter(|o| *o != victim) {
            self.net.lag((other, victim), delay, until);
            if rng.chance(30) {
                self.net.lag((victim, other), delay, until);
            }
        }
    }

    /// Ends all faults and restarts every member that is down.
    pub(crate) fn heal(&mut self) {
        self.net.heal();
        self.slow.clear();
        self.max_downtime_millis = 1;
        for member_index in 0..self.members.len() {
            let member = &mut self.members[member_index];
            member.paused = Duration::ZERO;
            member.crash_after = None;
            member.disk.corrupt_next_chunk = false;
            self.restart(member_index);
        }
    }
}

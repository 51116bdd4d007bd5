//! Chooses and injects the faults of a block store schedule.
//!
//! Unless the schedule is lossy, faults are limited so that some server always keeps each
//! acknowledged write.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use blockstore::{
    Fence, VirtualDisk,
    ids::{GroupBits, ServerId},
    map::Change,
};

use super::{Deferred, Schedule, now};
use crate::{
    runtime::disk::DiskFault,
    targets::blocks::{
        cluster::LEASE,
        faults::Fault,
        net::{COORDINATORS, NodeAddr, between},
    },
};

/// The operator's network address.
pub(super) const OPERATOR: NodeAddr = 900;
/// The timeout of an operator's request to the map.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of group bits that splitting can reach.
const MAX_GROUP_BITS: u8 = 4;

impl Schedule {
    /// Injects a fault, fences a session, or heals the network.
    pub(super) fn inject_next_fault(&mut self) {
        match self.rng.between(0, 10) {
            0 | 1 => {
                if !self.cluster.net.is_healthy() {
                    self.last_disturbance = self.now();
                }
                self.cluster.net.heal();
                self.log(|| "network healed".to_owned());
            }
            2 => self.fence(),
            _ if self.faults.is_empty() => {}
            _ => {
                let fault = self.faults[self.rng.pick(self.faults.len())];
                let victim = self.pick_server();
                if self.faults_left == 0 || (fault.is_risky() && !self.lossy && !self.is_stable()) {
                    return;
                }
                self.faults_left -= 1;
                self.log(|| format!("injecting {}, victim server {victim}", fault.name()));
                self.inject(fault, victim);
            }
        }
    }

    /// Injects a message fault even if the cluster is degraded. Each call uses the next kind.
    pub(super) fn inject_fallback_fault(&mut self, fault: Fault) {
        self.fallback_faults.rotate_right(1);
        if !self.lossy {
            // Servers may lose their leases, and the last replica must not be on a disk that is
            // about to fail.
            self.cluster
                .disks()
                .filter(|(_, disk)| disk.is_armed())
                .for_each(|(_, disk)| disk.disarm());
        }
        self.last_disturbance = self.now();
        self.log(|| format!("injecting {} because too few faults had an effect", fault.name()));
        self.inject(fault, 1);
    }

    fn pick_server(&mut self) -> NodeAddr {
        let servers: Vec<NodeAddr> =
            self.cluster.servers().into_iter().filter(|id| !self.removed.contains(id)).collect();
        servers[self.rng.pick(servers.len())]
    }

    /// Returns whether all chains are healthy and no fault is pending. Only then may a server fail,
    /// or two of three.
    fn is_stable(&self) -> bool {
        let armed = self.cluster.disks().any(|(_, disk)| disk.is_armed());
        self.deferred.is_empty()
            && self.stopping.is_empty()
            && self.now() >= self.last_disturbance + LEASE * 2
            && !armed
            && self.cluster.net.is_healthy()
            && self.all_running()
            && self.cluster.is_healthy()
    }

    fn inject(&mut self, fault: Fault, victim: NodeAddr) {
        match fault {
            Fault::Loss => self.cluster.net.set_loss(self.rng.between(1, 20)),
            Fault::Delay => self.cluster.net.set_delay(self.rng.between(1, 20)),
            Fault::Duplicate => self.cluster.net.set_duplication(self.rng.between(5, 40)),
            Fault::Partition | Fault::OneWay | Fault::MapPartition => self.partition(fault, victim),
            Fault::NewLeader | Fault::CoordinatorCrash | Fault::CoordinatorPause => {
                self.inject_coordinator_fault(fault);
            }
            Fault::Crash => self.crash_servers(fault, &[victim], None),
            Fault::DoubleCrash => {
                let other = self.pick_server();
                let max_victims = if self.copies > 2 { 2 } else { 1 };
                let both: BTreeSet<NodeAddr> = [victim, other].into();
                let both: Vec<NodeAddr> = both.into_iter().take(max_victims).collect();
                self.crash_servers(fault, &both, None);
            }
            Fault::PowerLoss => {
                let kept_percent = self.rng.between(0, 101);
                self.crash_servers(fault, &[victim], Some(kept_percent));
            }
            Fault::PowerLossOfAll => {
                let kept_percent = self.rng.between(0, 101);
                let all = self.cluster.servers();
                self.crash_servers(fault, &all, Some(kept_percent));
            }
            Fault::CleanStop => {
                if self.cluster.stop(victim) {
                    self.stopping.insert(victim);
                    self.cluster.fault_counts().add(fault);
                }
            }
            Fault::Pause => {
                self.cluster.fault_counts().add(fault);
                self.cluster.freeze(victim);
                let time = self.rng.millis(50, 2800);
                self.defer(time, Deferred::Thaw(victim));
            }
            Fault::SlowDisk => {
                let slow = [0, 10, 200][self.rng.pick(3)];
                self.cluster.slow_down(victim, slow);
            }
            Fault::Operator => self.change_membership(),
            Fault::Split => self.split(),
            _ => self.inject_disk_fault(fault, victim),
        }
    }

    fn partition(&mut self, fault: Fault, victim: NodeAddr) {
        let other = self.pick_server();
        let links = match fault {
            Fault::OneWay => vec![(victim, other)],
            Fault::MapPartition => between(victim, &COORDINATORS),
            _ if self.rng.chance(30) => {
                // Also partition a client from the victim.
                let session = self.sessions.first().map_or(0, |session| 1000 + session.number);
                between(victim, &[other, session])
            }
            _ => between(victim, &[other]),
        };
        self.cluster.net.cut(&links, fault);
    }

    fn inject_disk_fault(&mut self, fault: Fault, victim: NodeAddr) {
        let more = self.rng.between(0, 12);
        let Some(disk) = self.cluster.disk(victim) else { return };
        match fault {
            Fault::PowerCut => disk.cut_after(more),
            Fault::FailedSync => disk.inject(DiskFault::FailedSync),
            // In a lossy schedule a server may die with the only copy. A misdirected last journal
            // record would then be indistinguishable from one that was never written.
            Fault::Misdirected if self.lossy => disk.misdirect_below(Path::new("/data/extents")),
            Fault::Misdirected => disk.inject(DiskFault::Misdirected),
            Fault::BitRot => {
                // Always the same disk: data that is corrupted on every replica cannot be repaired.
                let first = self.cluster.servers()[0];
                let flipped = self
                    .cluster
                    .disk(first)
                    .map(|disk| disk.flip_random_bit(Path::new("/data/extents")));
                if let Some(Some((_, byte))) = flipped {
                    self.cluster.fault_counts().add(fault);
                    self.log(|| format!("a bit of byte {byte} flips on server {first}"));
                }
            }
            _ => {
                disk.resize(0);
                self.cluster.fault_counts().add(fault);
                let time = self.rng.millis(200, 3000);
                self.defer(time, Deferred::RestoreCapacity(victim));
            }
        }
    }

    /// Counts the disk faults that took effect.
    pub(super) fn count_disk_faults(&mut self) {
        for (_, disk) in self.cluster.disks() {
            for fault in disk.take_triggered() {
                self.cluster.fault_counts().add(match fault {
                    DiskFault::FailedSync => Fault::FailedSync,
                    DiskFault::Misdirected => Fault::Misdirected,
                });
            }
        }
    }

    fn crash_servers(&mut self, fault: Fault, victims: &[NodeAddr], power: Option<u64>) {
        let alive: Vec<NodeAddr> =
            victims.iter().copied().filter(|id| self.cluster.is_running(*id)).collect();
        if !alive.is_empty() {
            self.cluster.fault_counts().add(fault);
        }
        for id in alive {
            self.crash_server(id, power);
        }
    }

    /// Kills a server and schedules its restart.
    pub(super) fn crash_server(&mut self, id: NodeAddr, power: Option<u64>) {
        self.log(|| format!("server {id} dies"));
        self.stopping.remove(&id);
        self.last_disturbance = self.now();
        self.cluster.kill(id, power);
        let soon = self.rng.chance(50);
        let downtime = if soon { self.rng.millis(5, 400) } else { self.rng.millis(400, 12_000) };
        self.deferred
            .retain(|action| *action != Deferred::Start(id) && *action != Deferred::Thaw(id));
        self.defer(downtime, Deferred::Start(id));
    }

    /// Lets one session fence another, and starts a replacement for the fenced one.
    fn fence(&mut self) {
        if self.sessions.len() < 2 || self.sessions.len() > 6 {
            return;
        }
        let session = self.sessions.remove(self.rng.pick(self.sessions.len()));
        let number = session.number;
        let Some(other) = self.sessions.iter().find_map(|other| other.disk.lock().clone()) else {
            self.sessions.push(session);
            return;
        };
        let (shared, clock) = (Arc::clone(&self.shared), Arc::clone(&self.clock));
        {
            let mut shared = shared.lock();
            shared.in_flight += 1;
            shared.history.fencing(number);
        }
        self.cluster.helper_machine().spawn("fence", async move {
            while let Err(error) = other.fence(Fence(number)).await {
                let line = || format!("fencing session {number} failed: {error}");
                shared.lock().log(now(&*clock), line);
            }
            let mut shared = shared.lock();
            shared.report.count("sessions fenced", 1);
            shared.history.fenced(number, now(&*clock));
            shared.log(now(&*clock), || format!("session {number} is fenced"));
            shared.in_flight -= 1;
            // The fenced session's client had to stay alive until now.
            drop(session);
        });
        self.add_session();
    }

    /// Adds, drains or removes a server, or changes the replica count.
    fn change_membership(&mut self) {
        let servers = self.cluster.servers();
        let left = servers.len() - self.removed.len();
        let change = if self.rng.chance(20) {
            let copies = self.rng.between(2, 5);
            // Limit simultaneous failures by the lower count, because either may be in effect.
            self.copies = self.copies.min(copies);
            Change::Replicate(copies as u8)
        } else if left as u64 <= self.copies || self.rng.chance(40) {
            let Some(id) = servers.last().map(|last| last + 1).filter(|id| *id < 9) else { return };
            self.cluster.install(id);
            self.defer(Duration::from_millis(1), Deferred::Start(id));
            Change::Add { server: ServerId(id), weight: 100, domain: String::new() }
        } else {
            let id = self.pick_server();
            if self.draining.contains(&id) {
                Change::Remove(ServerId(id))
            } else if left as u64 - self.draining.len() as u64 > self.copies {
                self.draining.insert(id);
                Change::Drain(ServerId(id))
            } else {
                return;
            }
        };
        self.cluster.fault_counts().add(Fault::Operator);
        self.submit_change(change);
    }

    /// Asks the map to split all groups, concurrently with any other activity.
    fn split(&mut self) {
        let Some(map_view) = self.cluster.map_view() else { return };
        let more = GroupBits(map_view.bits.0 + 1);
        if more.0 > MAX_GROUP_BITS {
            return;
        }
        let Some((world, map)) = self.cluster.map_group.leading() else { return };
        let (shared, clock) = (Arc::clone(&self.shared), Arc::clone(&self.clock));
        let fault_counts = self.cluster.fault_counts().clone();
        world.clone().spawn("split", async move {
            let done = map.split(more, world.clock.now() + ADMIN_TIMEOUT).await;
            if done.is_ok() {
                fault_counts.add(Fault::Split);
            }
            shared.lock().log(now(&*clock), || format!("{} groups: {done:?}", more.groups()));
        });
    }

    fn submit_change(&mut self, change: Change) {
        let world = self.cluster.helper_machine();
        let map = self.cluster.map_client(OPERATOR, &world);
        let (shared, clock) = (Arc::clone(&self.shared), Arc::clone(&self.clock));
        let removed = Arc::clone(&self.removed_from_map);
        let deadline = world.clock.now() + ADMIN_TIMEOUT;
        world.spawn("operator", async move {
            let done = map.change(change.clone(), deadline).await;
            if let (Ok(()), Change::Remove(ServerId(id))) = (&done, &change) {
                removed.lock().push(*id);
            }
            shared.lock().log(now(&*clock), || format!("{change:?}: {done:?}"));
        });
    }

    /// Powers off the servers that the map has removed.
    pub(super) fn power_off_removed(&mut self) {
        let out = std::mem::take(&mut *self.removed_from_map.lock());
        for id in out {
            self.cluster.kill(id, None);
            self.deferred.retain(|action| *action != Deferred::Start(id));
            self.removed.push(id);
        }
    }
}

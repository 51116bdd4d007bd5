//! The faults of a schedule, and their end.

use std::path::Path;
use std::time::Duration;

use super::{Later, Life, Schedule};
use crate::Error;
use crate::runtime::disk::Mishap;
use crate::targets::blocks::faults::Fault as Trouble;
use crate::targets::blocks::net::{COORDINATORS, Net, Place};
use crate::targets::cluster::faults::Fault;
use crate::targets::raft;

impl Schedule {
    /// Lets one fault loose, or ends those of the network.
    pub(super) fn strike(&mut self) {
        if self.strikes == 0 || self.faults.is_empty() {
            return;
        }
        self.strikes -= 1;
        if self.dice.chance(20) {
            self.servers.net.mend();
            self.say(|| "the network is mended".to_owned());
            return;
        }
        let mut among = self.candidates();
        while !among.is_empty() {
            let fault = among.swap_remove(self.dice.pick(among.len()));
            // With nothing to strike at, another has its turn.
            if self.let_loose(fault) {
                self.notes.lock().faults_end = u64::MAX;
                let name = fault.name();
                self.say(|| name.to_owned());
                if !matches!(fault, Fault::Loss | Fault::Delay | Fault::Duplicate) {
                    *self.struck.entry(name).or_default() += 1;
                }
                return;
            }
        }
    }

    /// The faults of which one may strike now. Block servers are rarely all there and equal, so when they are it is the turn
    /// of those that need it, half of the time.
    fn candidates(&mut self) -> Vec<Fault> {
        let of_one: Vec<Fault> =
            self.faults.iter().copied().filter(|fault| fault.is_of_one_server()).collect();
        if !of_one.is_empty() && self.spares_one() && self.dice.chance(50) {
            return of_one;
        }
        self.faults.clone()
    }

    /// Whether there was something to strike at.
    fn let_loose(&mut self, fault: Fault) -> bool {
        let servers = self.servers.servers();
        let server = servers[self.dice.pick(servers.len())];
        match fault {
            Fault::ClientCrash | Fault::AllClientsCrash => {
                let victims = self.clients(fault == Fault::AllClientsCrash);
                self.end_clients(&victims)
            }
            Fault::ClientPause => self.pause_client(),
            Fault::ClientFromCoordinators => self.cut_client(&COORDINATORS),
            Fault::ClientFromServer => self.cut_client(&[server]),
            Fault::ServerCrash
            | Fault::ServerPower
            | Fault::ServerPause
            | Fault::ServerPowerCut
            | Fault::ServerFromMap
            | Fault::ServersApart
            | Fault::FailedSync => self.spares_one() && self.strike_server(fault, server),
            // On one disk only: what is damaged on all of them is lost, and nobody can do anything about it.
            Fault::Misdirected => self.arrange(servers[0], Mishap::Misdirected),
            Fault::FullDisk => self.fill_disk(server),
            Fault::BitRot => {
                let disk = self.servers.disk(servers[0]);
                disk.is_some_and(|disk| disk.rot(Path::new("/data/extents")).is_some())
            }
            Fault::AllServersPower | Fault::AllPower => {
                if fault == Fault::AllPower {
                    let all = self.clients(true);
                    self.end_clients(&all);
                    self.harm(raft::Fault::PowerLoss);
                }
                for id in servers {
                    let keeps = self.dice.between(0, 101);
                    self.end_a_server(id, Some(keeps));
                }
                true
            }
            Fault::MapLeader => {
                let place = self.dice.pick(COORDINATORS.len());
                self.servers.maps.elect(place, self.clock.now())
            }
            Fault::CoordinatorCrash => self.harm(raft::Fault::Crash),
            Fault::CoordinatorPause => self.harm(raft::Fault::Pause),
            Fault::CoordinatorsApart => {
                let one_way = self.dice.chance(40);
                self.harm(if one_way { raft::Fault::OneWay } else { raft::Fault::Partition })
            }
            Fault::CoordinatorSlowDisk => self.harm(raft::Fault::SlowDisk),
            Fault::CoordinatorBadDisk => self.harm(raft::Fault::SpoiledChunk),
            Fault::Loss => self.trouble(raft::Fault::Loss, |net, percent| net.lose(percent)),
            Fault::Delay => self.trouble(raft::Fault::Delay, |net, percent| net.delay(percent)),
            Fault::Duplicate => {
                self.trouble(raft::Fault::Duplicate, |net, percent| net.repeat(percent))
            }
            Fault::Drift => false,
        }
    }

    /// Something happens to a block server that all others can do without.
    fn strike_server(&mut self, fault: Fault, server: Place) -> bool {
        match fault {
            Fault::ServerPause => {
                let long = self.dice.millis(50, 2800);
                self.servers.freeze(server);
                self.in_a_while(long, Later::ThawServer(server));
                true
            }
            Fault::ServerPowerCut => {
                let more = self.dice.between(0, 12);
                let disk = self.servers.disk(server);
                disk.inspect(|disk| disk.cut_after(more)).is_some()
            }
            Fault::ServerFromMap => self.cut(server, &COORDINATORS, Trouble::MapPartition),
            Fault::ServersApart => {
                let servers = self.servers.servers();
                let other = servers[self.dice.pick(servers.len())];
                other != server && self.cut(server, &[other], Trouble::Partition)
            }
            Fault::FailedSync => self.arrange(server, Mishap::FailedSync),
            _ => {
                let keeps = self.dice.between(0, 101);
                self.end_a_server(server, (fault == Fault::ServerPower).then_some(keeps))
            }
        }
    }

    /// Messages are in trouble, those among coordinators for a while.
    fn trouble(&mut self, fault: raft::Fault, make: impl Fn(&Net, u64)) -> bool {
        make(&self.servers.net, self.dice.between(1, 16));
        self.harm(fault)
    }

    /// Something is wrong among the coordinators, half of the time for longer than a lease may last.
    fn harm(&mut self, fault: raft::Fault) -> bool {
        let most = if self.dice.chance(50) { 6000 } else { 900 };
        let long: Duration = self.dice.millis(50, most);
        self.coordinators.harm(&mut self.dice, fault, long);
        true
    }

    fn arrange(&mut self, server: Place, mishap: Mishap) -> bool {
        let disk = self.servers.disk(server);
        disk.inspect(|disk| disk.arrange(mishap)).is_some()
    }

    /// A server's disk is full of something else for a while.
    fn fill_disk(&mut self, server: Place) -> bool {
        let Some(disk) = self.servers.disk(server) else { return false };
        disk.resize(0);
        let long = self.dice.millis(200, 3000);
        self.in_a_while(long, Later::Room(server));
        true
    }

    /// One client, or all.
    fn clients(&mut self, all: bool) -> Vec<u64> {
        let mut clients: Vec<u64> = self.lives.iter().map(|(client, _)| *client).collect();
        if !all && !clients.is_empty() {
            clients = vec![clients[self.dice.pick(clients.len())]];
        }
        clients
    }

    fn end_clients(&mut self, clients: &[u64]) -> bool {
        for client in clients {
            let away = self.dice.millis(0, 3000);
            self.end_client(*client, away);
        }
        !clients.is_empty()
    }

    fn a_client(&mut self) -> Option<&Life> {
        let at = self.dice.pick(self.lives.len().max(1));
        self.lives.get(at)
    }

    fn pause_client(&mut self) -> bool {
        let Some(machine) = self.a_client().map(|(_, mount)| mount.machine) else { return false };
        // Half of them longer than a lease may last.
        let most = if self.dice.chance(50) { 6000 } else { 900 };
        let long = self.dice.millis(50, most);
        self.servers.executor.freeze(machine);
        self.in_a_while(long, Later::Thaw(machine));
        true
    }

    fn cut_client(&mut self, from: &[Place]) -> bool {
        let Some(place) = self.a_client().map(|(_, mount)| mount.place) else { return false };
        self.cut(place, from, Trouble::Partition)
    }

    /// Cuts one way or both.
    fn cut(&mut self, one: Place, others: &[Place], fault: Trouble) -> bool {
        let there: Vec<_> = others.iter().map(|other| (one, *other)).collect();
        let back: Vec<_> = others.iter().map(|other| (*other, one)).collect();
        match self.dice.between(0, 4) {
            0 => self.servers.net.cut(&there, Trouble::OneWay),
            1 => self.servers.net.cut(&back, Trouble::OneWay),
            _ => self.servers.net.cut(&[there, back].concat(), fault),
        }
        true
    }

    /// Whether a server may be silent without being the only one that has the newest bytes.
    fn spares_one(&self) -> bool {
        let armed = self.servers.disks().any(|(_, disk)| disk.is_armed());
        self.down.is_empty() && !armed && self.servers.net.is_whole() && self.is_whole()
    }

    fn end_a_server(&mut self, id: Place, power: Option<u64>) -> bool {
        if self.down.contains(&id) {
            return false;
        }
        let soon = self.dice.chance(50);
        let away = if soon { self.dice.millis(5, 400) } else { self.dice.millis(400, 12_000) };
        self.end_server(id, power, away);
        true
    }

    /// Ends all faults, and demands that everything comes to rest.
    pub(super) fn heal(&mut self) -> Result<(), Error> {
        self.say(|| "all is healed".to_owned());
        self.servers.net.mend();
        self.coordinators.heal();
        self.servers.maps.heal();
        self.servers.disks().for_each(|(_, disk)| disk.disarm());
        for what in self.later.take() {
            self.do_now(what);
        }
        self.notes.lock().stop = true;
        self.until("all servers run, and all chains are whole", |schedule| {
            let servers = &schedule.servers;
            servers.servers().into_iter().all(|id| servers.is_running(id)) && schedule.is_whole()
        })?;
        self.notes.lock().faults_end = self.clock.now().0;
        self.until("every operation has ended", |schedule| schedule.notes.lock().is_idle())
    }
}

//! The coordinators of a simulated cluster. Each process runs a Raft member, a lock server and a
//! map server.

pub(super) mod membership;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::map::{Map, MapServer};
use lockservice::{Namespace, Server, Service, SessionId, Table, server};
use parking_lot::Mutex;
use world::{Time, World};

use crate::{
    Report,
    runtime::{
        executor::{ClockSkew, Executor},
        rng::Rng,
    },
    targets::{
        blocks::{
            cluster::Cluster as Servers,
            net::{COORDINATORS, NodeAddr, ServiceSlot},
        },
        locks::{
            check::LockChecker,
            quorum::{ProcessChange, Quorum},
        },
        raft::{
            self,
            rollback::{DETECTED_ROLLBACKS, GUARDED_VOTES, RESTORED_IMAGES},
        },
    },
};

/// The session lease.
pub(super) const LEASE: Duration = Duration::from_secs(2);
/// The executor's machines already have drifting clocks.
const UNUSED_FAULTS: [raft::Fault; 1] = [raft::Fault::Drift];

/// A coordinator as seen by clients: its member id, address and lock service.
pub(super) type Member = (u64, NodeAddr, ServiceSlot<dyn Service>);

/// The servers in one process of a coordinator.
pub(super) struct Process {
    pub(super) index: usize,
    pub(super) world: World,
    pub(super) locks: Arc<Server>,
    pub(super) map: Arc<MapServer>,
}

/// What a coordinator stores.
pub(super) struct State {
    pub(super) map: Map,
    pub(super) locks: Table,
}

pub(super) struct Coordinators {
    /// See [`Self::take_started`].
    started: Vec<Process>,
    quorum: Quorum<()>,
    members: Vec<Member>,
    /// Whether a disaster has stopped all coordinators for good.
    is_lost: bool,
    /// Whether the operator is changing the members.
    is_changing: bool,
    /// The counters of the Raft groups that disasters have ended.
    lost_groups: Report,
    /// Checks the lock table and the recovery of dead sessions.
    pub(super) checker: Arc<Mutex<LockChecker>>,
}

impl Coordinators {
    pub(super) fn new(
        rng: &mut Rng,
        executor: &mut Executor,
        skew: impl FnMut() -> ClockSkew,
    ) -> Self {
        let checker = Arc::default();
        let mut quorum =
            Quorum::new(rng, (COORDINATORS.len() as u64, 1), &checker, (&UNUSED_FAULTS, None));
        quorum.add_machines(executor, skew);
        let members =
            (1..).zip(COORDINATORS).map(|(number, addr)| (number, addr, ServiceSlot::default()));
        Self {
            started: Vec::new(),
            quorum,
            members: members.collect(),
            is_lost: false,
            is_changing: false,
            lost_groups: Report::default(),
            checker,
        }
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the time of the next Raft event.
    pub(super) fn due(&self) -> Option<Duration> {
        self.quorum.group.due().filter(|_| !self.is_lost)
    }

    /// Processes the due Raft events and updates the servers. Returns whether anything happened.
    pub(super) fn advance(&mut self, servers: &Servers) -> bool {
        if self.is_lost {
            return false;
        }
        let now = servers.executor.now();
        let mut progressed = false;
        while self.due().is_some_and(|due| due <= now) {
            progressed |= self.quorum.group.next().is_some();
        }
        self.quorum.group.now = now;
        self.quorum.group.keep_image();
        for (member_index, change) in self.quorum.sync_machines(&servers.executor) {
            progressed = true;
            let process = match change {
                ProcessChange::Restarted(process) => process,
                ProcessChange::Frozen(frozen) => {
                    servers.map_group.freeze(member_index, frozen);
                    continue;
                }
            };
            servers.map_group.restart(member_index, process.as_ref().map(|(world, _)| world));
            let replica = Arc::clone(&self.quorum.replicas[member_index]);
            servers.map_group.watch_ended_sessions(member_index, move || {
                client::fence_watermark(&replica.lock().table)
            });
            let started = process.map(|(world, engine)| {
                let settings = server::Config { lease: LEASE };
                let server = Server::start(world.clone(), Arc::new(engine), settings);
                let map = servers.map_group.server(member_index).expect("the process is running");
                let (index, locks) = (member_index, Arc::clone(&server));
                self.started.push(Process { index, world: world.clone(), locks, map });
                (world, server as _)
            });
            let before = std::mem::replace(&mut *self.members[member_index].2.lock(), started);
            drop(before);
        }
        progressed |= servers.map_group.update_roles(Time::ZERO + now);
        progressed | self.quorum.serve()
    }

    /// Injects a Raft fault that lasts for `duration`, preferably at the leader. Returns false if
    /// the coordinators are lost.
    pub(super) fn inject(&mut self, rng: &mut Rng, fault: raft::Fault, duration: Duration) -> bool {
        let victim = self.quorum.group.victim(rng);
        let group = &mut self.quorum.group;
        // Half of the crashes end with a start from an old image, if the group can tolerate that.
        let may_restore = !self.is_lost && !self.is_changing && group.events.is_multiple_of(2);
        if !(fault == raft::Fault::Crash && may_restore && group.restore_image()) {
            group.inject(rng, fault, victim, group.now + duration);
        }
        !self.is_lost
    }

    /// Turns all coordinators off for `duration`.
    pub(super) fn power_off(&mut self, duration: Duration) {
        if !self.is_lost {
            self.quorum.group.power_off_all(self.quorum.group.now + duration);
        }
    }

    /// Cuts the power of one coordinator, until [`Self::switch_on`].
    pub(super) fn switch_off(&mut self, member_index: usize) {
        self.quorum.group.kill(member_index, raft::Fault::PowerLoss);
    }

    pub(super) fn switch_on(&mut self, member_index: usize) {
        self.quorum.group.restart(member_index);
    }

    /// Returns the live sessions of the mounts of the main volume that some replica lists.
    pub(super) fn mount_sessions(&self) -> BTreeSet<SessionId> {
        let rows = self.quorum.replicas.iter().flat_map(|it| it.lock().table.list_sessions());
        let mounts = rows.filter(|row| {
            row.live
                && row.client.kind == lockservice::message::Kind::Mount
                && row.client.profile().namespace() == Namespace(0)
        });
        mounts.map(|row| row.session).collect()
    }

    /// Returns a copy of one coordinator's state.
    pub(super) fn state(&self, servers: &Servers, member_index: usize) -> State {
        let saved = self.quorum.replicas[member_index].lock().table.save();
        let locks = Table::load(&saved).expect("a saved table loads");
        State { map: servers.map_group.inspect(Map::clone), locks }
    }

    /// Stops all coordinators for good.
    pub(super) fn lose_all(&mut self, servers: &mut Servers) {
        self.is_lost = true;
        self.started.clear();
        self.quorum.kill_machines(&servers.executor);
        servers.map_group.lose();
        self.close_lock_services();
    }

    /// Starts new coordinators, which all have `state`, at the addresses of the lost ones.
    pub(super) fn restore(&mut self, rng: &mut Rng, servers: &mut Servers, state: &State) {
        let now = servers.executor.now();
        let lost = self.quorum.replace_group(rng, now, &state.locks, &UNUSED_FAULTS);
        self.lost_groups.add(&lost.finish().0);
        servers.map_group.restore(&state.map);
        self.is_lost = false;
    }

    fn close_lock_services(&self) {
        self.members.iter().for_each(|(.., service_slot)| drop(service_slot.lock().take()));
    }

    /// Returns the processes that have started since the last call.
    pub(super) fn take_started(&mut self) -> Vec<Process> {
        std::mem::take(&mut self.started)
    }

    /// Returns whether no replica lists a dead session, with `only_main` of the main volume.
    pub(super) fn are_all_recovered(&self, only_main: bool) -> bool {
        self.quorum.replicas.iter().all(|replica| {
            let table = &replica.lock().table;
            let counts = |it: &_| !only_main || table.namespace_of(*it) == Some(Namespace(0));
            table.known_sessions().1.filter(counts).all(|session| table.is_live(session))
        })
    }

    /// Returns the sessions that some replica lists as live or dead.
    pub(super) fn known_sessions(&self) -> BTreeSet<SessionId> {
        let replicas = self.quorum.replicas.iter();
        replicas.flat_map(|it| Vec::from_iter(it.lock().table.known_sessions().1)).collect()
    }

    /// Returns a function that tells whether a session that has not ended uses the main volume.
    pub(super) fn is_on_main(&self) -> Arc<dyn Fn(SessionId) -> bool + Send + Sync> {
        let replicas = self.quorum.replicas.clone();
        Arc::new(move |session| {
            replicas.iter().any(|it| it.lock().table.namespace_of(session) == Some(Namespace(0)))
        })
    }

    /// Returns whether every coordinator has all entries that it has acknowledged.
    pub(super) fn are_intact(&self) -> bool {
        !self.quorum.group.has_lost_state()
    }

    /// Ends all faults and restarts every coordinator.
    pub(super) fn heal(&mut self) {
        self.quorum.group.heal();
    }

    /// Takes the first violation found in Raft, the lock table or a recovery.
    pub(super) fn take_violation(&mut self) -> Option<(&'static str, String)> {
        self.quorum.group.violation.take().or_else(|| self.checker.lock().violation.take())
    }

    /// Returns the coordinators' counters.
    pub(super) fn finish(self) -> Report {
        // Break the reference cycles through the servers.
        self.close_lock_services();
        let (mut consensus, _) = self.quorum.group.finish();
        consensus.add(&self.lost_groups);
        let checker = std::mem::take(&mut *self.checker.lock());
        let mut report = Report { judged: checker.check_counts, ..Report::default() };
        for what in [
            "leaders elected",
            "checkpoints installed",
            RESTORED_IMAGES,
            DETECTED_ROLLBACKS,
            GUARDED_VOTES,
        ] {
            report.count(what, consensus.of(what));
        }
        report.judged.extend(consensus.judged);
        report
    }
}

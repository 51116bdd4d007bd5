//! The coordinators of a whole cluster: a simulated group that replicates the lock table, a lock server beside each of its
//! members and a server of the volume map in the same process, and the desks at which clients ask them. Who asks, and what
//! for, is not known here.

use std::{sync::Arc, time::Duration};

use blockstore::link::Bygone;
use lockservice::{Server, Service, Table, server};
use parking_lot::Mutex;
use world::Time;

use crate::{
    Report,
    runtime::executor::{Executor, Pace},
    runtime::rng::Dice,
    targets::blocks::{
        cluster::Cluster as Servers,
        net::{COORDINATORS, Desk, Place},
    },
    targets::locks::{
        check::Judge,
        quorum::{Quorum, Turn},
    },
    targets::raft,
};

/// The lease of sessions.
const LEASE: Duration = Duration::from_secs(2);

/// The sessions that are over for good: all that there were, but those that the lock table still knows.
fn bygone(table: &Table) -> Bygone {
    let (newest, known) = table.known_sessions();
    Bygone::but_known(newest.0, known.map(|session| session.0))
}

/// A coordinator as clients know it: its number in the group, its place and its desk.
pub(super) type Member = (u64, Place, Desk<dyn Service>);

pub(super) struct Coordinators {
    quorum: Quorum<()>,
    members: Vec<Member>,
    /// Who may recover whom, and whether it was done.
    pub(super) judge: Arc<Mutex<Judge>>,
}

impl Coordinators {
    pub(super) fn new(
        dice: &mut Dice,
        executor: &mut Executor,
        pace: impl FnMut() -> Pace,
    ) -> Self {
        let judge = Arc::default();
        // The clocks of processes drift by themselves.
        let without = [raft::Fault::Drift];
        let mut quorum =
            Quorum::new(dice, (COORDINATORS.len() as u64, 1), &judge, (&without, None));
        quorum.staff(executor, pace);
        let members =
            (1..).zip(COORDINATORS).map(|(number, place)| (number, place, Desk::default()));
        Self { quorum, members: members.collect(), judge }
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// When something happens next among them.
    pub(super) fn due(&self) -> Option<Duration> {
        self.quorum.group.due()
    }

    /// Does what is due among them; whether there was anything.
    pub(super) fn go_on(&mut self, servers: &Servers) -> bool {
        let now = servers.executor.now();
        let mut any = false;
        while self.due().is_some_and(|due| due <= now) {
            any |= self.quorum.group.next().is_some();
        }
        self.quorum.group.now = now;
        for (place, turn) in self.quorum.follow(&servers.executor) {
            any = true;
            let process = match turn {
                Turn::Restarts(process) => process,
                Turn::Freezes(frozen) => {
                    servers.maps.freeze(place, frozen);
                    continue;
                }
            };
            servers.maps.restart(place, process.as_ref().map(|(world, _)| world));
            let replica = Arc::clone(&self.quorum.replicas[place]);
            servers.maps.forget(place, move || bygone(&replica.lock().table));
            let begun = process.map(|(world, engine)| {
                let settings = server::Config { lease: LEASE };
                let server = Server::start(world.clone(), Arc::new(engine), settings);
                (world, server as _)
            });
            let before = std::mem::replace(&mut *self.members[place].2.lock(), begun);
            drop(before);
        }
        any |= servers.maps.follow(Time::ZERO + now);
        any | self.quorum.serve()
    }

    /// Lets a fault loose, rather at the leader, that ends by itself after `long`.
    pub(super) fn harm(&mut self, dice: &mut Dice, fault: raft::Fault, long: Duration) {
        let victim = self.quorum.group.victim(dice);
        let until = self.quorum.group.now + long;
        self.quorum.group.harm(dice, fault, victim, until);
    }

    /// Whether none of them knows a dead session that is still to be recovered.
    pub(super) fn are_all_recovered(&self) -> bool {
        self.quorum.replicas.iter().all(|replica| {
            let table = &replica.lock().table;
            table.known_sessions().1.all(|session| table.lives(session))
        })
    }

    /// No more faults, and all are up.
    pub(super) fn heal(&mut self) {
        self.quorum.group.heal();
    }

    /// The first thing that was seen to be wrong with consensus, the table or a recovery.
    pub(super) fn wrong(&mut self) -> Option<(&'static str, String)> {
        self.quorum.group.wrong.take().or_else(|| self.judge.lock().wrong.take())
    }

    /// How often each of their invariants was judged, and what they did.
    pub(super) fn finish(self) -> Report {
        // Servers hold what holds them.
        self.members.iter().for_each(|(.., desk)| drop(desk.lock().take()));
        let (consensus, _) = self.quorum.group.finish();
        let judge = std::mem::take(&mut *self.judge.lock());
        let mut report = Report { judged: judge.judged, ..Report::default() };
        for what in ["leaders elected", "checkpoints installed"] {
            report.count(what, consensus.of(what));
        }
        report.judged.extend(consensus.judged);
        report
    }
}

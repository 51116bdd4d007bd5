//! Coordinators: the members of a simulated group with the lock table that they replicate, and for each the machine on which
//! its server runs, which lives, freezes and dies with it. What runs beside the servers, who asks them, and what goes wrong
//! is not known here.

use std::{sync::Arc, time::Duration};

use lockservice::{Error, Shard};
use parking_lot::Mutex;
use raft::{Event, MemberId, ReadMode, Role};
use world::World;

use super::{
    check::Judge,
    engine::{MemberEngine, Wish, Wishes},
    state_machine::{Locks, Replica, command},
};
use crate::{
    runtime::executor::{Executor, MachineId, Pace},
    runtime::rng::Dice,
    targets::raft::{
        StateMachine,
        faults::Fault,
        group::{Group, Told},
        members,
        net::Net,
    },
};

/// The machine of a coordinator.
struct Machine {
    id: MachineId,
    world: World,
    /// The member's life for which a server runs.
    life: Option<u64>,
    frozen: bool,
    /// Until when its consensus does nothing, and it alone.
    stalled: Duration,
}

/// What became of a coordinator's process.
pub(crate) enum Turn {
    /// It ended, and perhaps another began: its server is to be started on this engine.
    Restarts(Option<(World, MemberEngine)>),
    /// It does nothing from now on, or goes on.
    Freezes(bool),
}

pub(crate) struct Quorum<A> {
    pub(crate) group: Group<A>,
    pub(crate) replicas: Vec<Arc<Mutex<Replica>>>,
    machines: Vec<Machine>,
    wishes: Arc<Mutex<Wishes>>,
}

impl<A> Quorum<A> {
    /// A group of `size` that replicates the home shard of `shards`; without machines yet.
    pub(crate) fn new(
        dice: &mut Dice,
        (size, shards): (u64, u32),
        judge: &Arc<Mutex<Judge>>,
        (without, lines): (&[Fault], Option<usize>),
    ) -> Self {
        let replicas: Vec<_> =
            (0..size).map(|_| Replica::new(Shard::HOME, shards, Arc::clone(judge))).collect();
        let machine = |id: MemberId| -> Box<dyn StateMachine> {
            Box::new(Locks(Arc::clone(&replicas[id.0 as usize - 1])))
        };
        let (built, drifts) = members(dice, size, size, without, &machine);
        let net = Net::new(dice.fork(), 4);
        let mut group = Group::new(dice.fork(), built, net, lines);
        if drifts {
            group.struck.add(Fault::Drift);
        }
        Self { group, replicas, machines: Vec::new(), wishes: Arc::default() }
    }

    /// One machine for each member.
    pub(crate) fn staff(&mut self, executor: &mut Executor, mut pace: impl FnMut() -> Pace) {
        for _ in 0..self.replicas.len() {
            let (id, world) = executor.machine(pace());
            let stalled = Duration::ZERO;
            self.machines.push(Machine { id, world, life: None, frozen: false, stalled });
        }
    }

    /// The consensus of a coordinator gets nothing done until then, its disk perhaps, while its servers answer.
    pub(crate) fn stall(&mut self, place: usize, until: Duration) {
        self.group.members[place].paused = until;
        self.machines[place].stalled = until;
    }

    /// Machines follow their members: their lives, their pauses, and whether they lead. Tells what became of them.
    pub(crate) fn follow(&mut self, executor: &Executor) -> Vec<(usize, Turn)> {
        let mut turns = Vec::new();
        for place in 0..self.machines.len() {
            let member = &self.group.members[place];
            let life = member.node.is_some().then_some(member.life);
            let paused = member.paused > self.group.now.max(self.machines[place].stalled);
            if self.machines[place].life != life {
                turns.push((place, self.restart(place, life, executor)));
            }
            let machine = &mut self.machines[place];
            if machine.frozen != paused {
                machine.frozen = paused;
                turns.push((place, Turn::Freezes(paused)));
                if paused {
                    executor.freeze(machine.id);
                } else {
                    executor.thaw(machine.id);
                }
            }
            let status = self.group.statuses[place].as_ref().filter(|_| life.is_some());
            let leads = status.filter(|s| matches!(s.role, Role::Leader { ready: true }));
            let leading = leads.map(|status| status.term.0);
            let mut replica = self.replicas[place].lock();
            if replica.leading != leading {
                replica.leading = leading;
                replica.stir();
            }
        }
        turns
    }

    fn restart(&mut self, place: usize, life: Option<u64>, executor: &Executor) -> Turn {
        let machine = &mut self.machines[place];
        machine.life = life;
        machine.frozen = false;
        // What lived in the old process is gone.
        executor.kill(machine.id);
        self.replicas[place].lock().replies.clear();
        Turn::Restarts(life.is_some().then(|| {
            let world = machine.world.clone();
            let engine = MemberEngine {
                world: world.clone(),
                place,
                replica: Arc::clone(&self.replicas[place]),
                wishes: Arc::clone(&self.wishes),
            };
            (world, engine)
        }))
    }

    /// Hands members what their servers ask for, and servers the answers; whether there was anything.
    pub(crate) fn serve(&mut self) -> bool {
        self.grant_wishes() | self.answer()
    }

    fn grant_wishes(&mut self) -> bool {
        let mut any = false;
        loop {
            let now = self.group.now;
            let awake = |place: usize| self.group.members[place].paused <= now;
            let wish = self.wishes.lock().first(awake);
            let Some((place, ticket, wish)) = wish else { return any };
            any = true;
            let status = self.group.statuses[place].as_ref();
            let leads = status.is_some_and(|s| matches!(s.role, Role::Leader { .. }));
            if !leads {
                let leader = status.and_then(|s| match s.role {
                    Role::Follower { leader } => leader.map(|id| id.0),
                    _ => None,
                });
                self.wishes.lock().answer(ticket, Err(Error::NotLeader { leader }));
                continue;
            }
            match wish {
                Wish::Propose(body) => {
                    let command = command(ticket, &body);
                    self.group.step(place, Event::Propose { ticket, command });
                }
                Wish::Barrier => self.group.read(place, ticket, 0, ReadMode::Quorum),
            }
        }
    }

    fn answer(&mut self) -> bool {
        let told = std::mem::take(&mut self.group.told);
        let any = !told.is_empty();
        for told in told {
            let (ticket, answer) = match told {
                Told::Done(ticket, _) => {
                    let mut reply = None;
                    for replica in &self.replicas {
                        // All of them answer the same.
                        reply = replica.lock().replies.remove(&ticket).or(reply);
                    }
                    (ticket, reply.ok_or(Error::Unreachable))
                }
                Told::Value(ticket, _) => (ticket, Ok(bytes::Bytes::new())),
                Told::Refused(ticket, leader) => {
                    (ticket, Err(Error::NotLeader { leader: leader.map(|id| id.0) }))
                }
            };
            self.wishes.lock().answer(ticket, answer);
        }
        any
    }
}

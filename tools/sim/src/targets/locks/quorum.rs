//! The coordinators: a simulated Raft group that replicates the lock table, and one executor
//! machine per member for its servers.
//!
//! A machine starts, freezes and dies together with its member.

use std::{sync::Arc, time::Duration};

use lockservice::{Error, Shard, Table};
use parking_lot::Mutex;
use raft::{Event, MemberId, ReadMode, Role};
use world::World;

use super::{
    check::LockChecker,
    engine::{EngineRequest, EngineRequests, MemberEngine},
    state_machine::{Locks, Replica, command},
};
use crate::{
    runtime::{
        executor::{ClockSkew, Executor, MachineId},
        rng::Rng,
    },
    targets::raft::{
        StateMachine,
        faults::Fault,
        group::{ClientReply, Group},
        members,
        net::Net,
    },
};

/// The executor machine of one coordinator.
struct Machine {
    id: MachineId,
    world: World,
    /// The member incarnation for which the servers were started.
    incarnation: Option<u64>,
    frozen: bool,
    /// Until this time only Raft is paused, while the servers keep running.
    stalled: Duration,
}

/// A change in the state of a coordinator's process.
pub(crate) enum ProcessChange {
    /// The process ended. If a new one started, its server must be created on this engine.
    Restarted(Option<(World, MemberEngine)>),
    /// The process was frozen (`true`) or resumed (`false`).
    Frozen(bool),
}

/// The coordinators of one schedule. `A` is the type of the schedule's own events.
pub(crate) struct Quorum<A> {
    pub(crate) group: Group<A>,
    pub(crate) replicas: Vec<Arc<Mutex<Replica>>>,
    machines: Vec<Machine>,
    requests: Arc<Mutex<EngineRequests>>,
}

impl<A> Quorum<A> {
    /// Creates a group of `size` members that replicates the home shard. [`Self::add_machines`]
    /// adds the machines.
    pub(crate) fn new(
        rng: &mut Rng,
        (size, shards): (u64, u32),
        checker: &Arc<Mutex<LockChecker>>,
        (without, lines): (&[Fault], Option<usize>),
    ) -> Self {
        let replicas: Vec<_> =
            (0..size).map(|_| Replica::new(Shard::HOME, shards, Arc::clone(checker))).collect();
        let group = new_group(rng, Duration::ZERO, &replicas, without, lines);
        Self { group, replicas, machines: Vec::new(), requests: Arc::default() }
    }

    /// Kills the servers of all members. Only [`Self::replace_group`] may follow.
    pub(crate) fn kill_machines(&mut self, executor: &Executor) {
        for member_index in 0..self.machines.len() {
            self.restart(member_index, None, executor);
        }
        self.requests.lock().queued.clear();
    }

    /// Starts new members at `now`, whose log begins with `table`. Returns the old group.
    pub(crate) fn replace_group(
        &mut self,
        rng: &mut Rng,
        now: Duration,
        table: &Table,
        without: &[Fault],
    ) -> Group<A> {
        for replica in &self.replicas {
            replica.lock().recovered = Some(table.save().to_vec());
        }
        std::mem::replace(&mut self.group, new_group(rng, now, &self.replicas, without, None))
    }

    /// Creates one machine per member.
    pub(crate) fn add_machines(
        &mut self,
        executor: &mut Executor,
        mut skew: impl FnMut() -> ClockSkew,
    ) {
        for _ in 0..self.replicas.len() {
            let (id, world) = executor.machine(skew());
            let stalled = Duration::ZERO;
            self.machines.push(Machine { id, world, incarnation: None, frozen: false, stalled });
        }
    }

    /// Pauses a coordinator's Raft member until `until`, as a stuck disk would. Its servers keep
    /// running.
    pub(crate) fn stall(&mut self, member_index: usize, until: Duration) {
        self.group.members[member_index].paused = until;
        self.machines[member_index].stalled = until;
    }

    /// Applies the members' restarts, pauses and role changes to their machines. Returns the
    /// process changes.
    pub(crate) fn sync_machines(&mut self, executor: &Executor) -> Vec<(usize, ProcessChange)> {
        let mut changes = Vec::new();
        for member_index in 0..self.machines.len() {
            let member = &self.group.members[member_index];
            let incarnation = member.node.is_some().then_some(member.life);
            let paused = member.paused > self.group.now.max(self.machines[member_index].stalled);
            if self.machines[member_index].incarnation != incarnation {
                changes.push((member_index, self.restart(member_index, incarnation, executor)));
            }
            let machine = &mut self.machines[member_index];
            if machine.frozen != paused {
                machine.frozen = paused;
                changes.push((member_index, ProcessChange::Frozen(paused)));
                if paused {
                    executor.freeze(machine.id);
                } else {
                    executor.thaw(machine.id);
                }
            }
            let status =
                self.group.statuses[member_index].as_ref().filter(|_| incarnation.is_some());
            let leads = status.filter(|s| matches!(s.role, Role::Leader { ready: true }));
            let leading = leads.map(|status| status.term.0);
            let mut replica = self.replicas[member_index].lock();
            if replica.leading != leading {
                replica.leading = leading;
                replica.notify();
            }
        }
        changes
    }

    fn restart(
        &mut self,
        member_index: usize,
        incarnation: Option<u64>,
        executor: &Executor,
    ) -> ProcessChange {
        let machine = &mut self.machines[member_index];
        machine.incarnation = incarnation;
        machine.frozen = false;
        // Drop the tasks of the old process.
        executor.kill(machine.id);
        self.replicas[member_index].lock().replies.clear();
        ProcessChange::Restarted(incarnation.is_some().then(|| {
            let world = machine.world.clone();
            let engine = MemberEngine {
                world: world.clone(),
                member_index,
                replica: Arc::clone(&self.replicas[member_index]),
                requests: Arc::clone(&self.requests),
            };
            (world, engine)
        }))
    }

    /// Passes the servers' requests to the members and the replies back. Returns whether there were
    /// any.
    pub(crate) fn serve(&mut self) -> bool {
        self.submit_requests() | self.deliver_replies()
    }

    fn submit_requests(&mut self) -> bool {
        let mut any = false;
        loop {
            let now = self.group.now;
            let is_running = |member_index: usize| self.group.members[member_index].paused <= now;
            let request = self.requests.lock().pop_first(is_running);
            let Some((member_index, ticket, request)) = request else { return any };
            any = true;
            let status = self.group.statuses[member_index].as_ref();
            let leads = status.is_some_and(|s| matches!(s.role, Role::Leader { .. }));
            if !leads {
                let leader = status.and_then(|s| match s.role {
                    Role::Follower { leader } => leader.map(|id| id.0),
                    _ => None,
                });
                self.requests.lock().complete(ticket, Err(Error::NotLeader { leader }));
                continue;
            }
            match request {
                EngineRequest::Propose(body) => {
                    let command = command(ticket, &body);
                    self.group.step(member_index, Event::Propose { ticket, command });
                }
                EngineRequest::Barrier => {
                    self.group.read(member_index, ticket, 0, ReadMode::Quorum);
                }
            }
        }
    }

    fn deliver_replies(&mut self) -> bool {
        let replies = std::mem::take(&mut self.group.replies);
        let any = !replies.is_empty();
        for message in replies {
            let (ticket, result) = match message {
                ClientReply::Done(ticket, _) => {
                    let mut reply = None;
                    for replica in &self.replicas {
                        // All replicas produce the same reply.
                        reply = replica.lock().replies.remove(&ticket).or(reply);
                    }
                    (ticket, reply.ok_or(Error::Unreachable))
                }
                ClientReply::Value(ticket, _) => (ticket, Ok(bytes::Bytes::new())),
                ClientReply::Refused(ticket, leader) => {
                    (ticket, Err(Error::NotLeader { leader: leader.map(|id| id.0) }))
                }
            };
            self.requests.lock().complete(ticket, result);
        }
        any
    }
}

/// Creates a group with one member for each of `replicas`.
fn new_group<A>(
    rng: &mut Rng,
    now: Duration,
    replicas: &[Arc<Mutex<Replica>>],
    without: &[Fault],
    lines: Option<usize>,
) -> Group<A> {
    let machine = |id: MemberId| -> Box<dyn StateMachine> {
        Box::new(Locks(Arc::clone(&replicas[id.0 as usize - 1])))
    };
    let size = replicas.len() as u64;
    let (built, drifts) = members(rng, size, size, without, &machine);
    let net = Net::new(rng.fork(), 4);
    let mut group = Group::starting_at(now, rng.fork(), built, net, lines);
    if drifts {
        group.fault_counts.add(Fault::Drift);
    }
    group
}

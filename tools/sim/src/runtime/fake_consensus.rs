//! A lightweight substitute for Raft below servers that need consensus.
//!
//! Every command is applied to all replicas at once, in one order. Servers still see the effects of
//! a real group: leaders change, a deposed leader keeps acting for a while, a proposal can be lost
//! or have an unknown outcome, and a paused or dead coordinator does not reply.
//! [`crate::targets::raft`] tests the real algorithm.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::Index;
use world::{Time, World};

use crate::runtime::rng::Rng;

/// Longest time for which a deposed leader still considers itself leader, in milliseconds.
const MAX_STALE_LEADER_MILLIS: u64 = 1_500;
/// Longest round trip to a majority, in milliseconds.
const MAX_ROUND_MILLIS: u64 = 12;
/// Time without a leader after the leader dies or pauses.
const ELECTION_DELAY: Duration = Duration::from_millis(250);

/// One coordinator's copy of the state machine.
pub(crate) trait Replica: Send + 'static {
    /// Applies a command.
    fn apply(&mut self, index: Index, body: &[u8]) -> Bytes;
    /// Rebuilds the state from its serialized form, as a restart does.
    fn reload(&mut self);
    /// The current term if this replica is a ready leader.
    fn leading(&mut self) -> &mut Option<u64>;
    /// Wakes the tasks that wait for an applied command or a role change.
    fn notify(&self);
}

/// The state of one coordinator process.
#[derive(Clone, Copy, Default)]
struct Process {
    up: bool,
    frozen: bool,
    /// Set on a deposed leader: the time at which it learns of its successor.
    stale_until: Option<Time>,
}

/// A group of coordinators with identical replicas.
pub(crate) struct Consensus<R> {
    replicas: Vec<Arc<Mutex<R>>>,
    processes: Vec<Process>,
    leader: usize,
    term: u64,
    index: Index,
    rng: Rng,
    /// Whether a committed proposal may still report an unknown outcome.
    faults_enabled: bool,
    /// Since when the leader has been dead or paused.
    leader_silent_since: Option<Time>,
}

impl<R: Replica> Consensus<R> {
    pub(crate) fn new(replicas: Vec<Arc<Mutex<R>>>, rng: Rng) -> Arc<Mutex<Self>> {
        let mut group = Self {
            processes: vec![Process::default(); replicas.len()],
            replicas,
            leader: 0,
            term: 1,
            index: Index::ZERO,
            rng,
            faults_enabled: true,
            leader_silent_since: None,
        };
        group.leader = group.rng.pick(group.processes.len());
        Arc::new(Mutex::new(group))
    }

    /// Returns the handle through which the server at `member_index` uses the group.
    pub(crate) fn member(
        group: &Arc<Mutex<Self>>,
        world: &World,
        member_index: usize,
    ) -> Member<R> {
        let replica = Arc::clone(&group.lock().replicas[member_index]);
        Member { group: Arc::clone(group), world: world.clone(), member_index, replica }
    }

    /// Returns the committed state, which is the same on every replica.
    pub(crate) fn replica(&self) -> &Mutex<R> {
        &self.replicas[0]
    }

    /// Changes the state of every replica without a command.
    pub(crate) fn overwrite(&self, change: impl Fn(&mut R)) {
        self.replicas.iter().for_each(|replica| change(&mut replica.lock()));
    }

    /// Returns the index of the actual leader, which may not know its role yet.
    pub(crate) fn leader(&self) -> usize {
        self.leader
    }

    /// Records that a coordinator stopped or, if `up`, started with the committed state.
    pub(crate) fn restart(&mut self, member_index: usize, up: bool) {
        self.processes[member_index] = Process { up, ..Process::default() };
        let mut replica = self.replicas[member_index].lock();
        *replica.leading() = None;
        if up {
            replica.reload();
        }
    }

    pub(crate) fn freeze(&mut self, member_index: usize, frozen: bool) {
        self.processes[member_index].frozen = frozen;
    }

    /// Makes `member_index` the leader if it is running. The old leader finds out after a delay.
    pub(crate) fn elect(&mut self, member_index: usize, now: Time) -> bool {
        if member_index == self.leader
            || !self.processes[member_index].up
            || self.processes[member_index].frozen
        {
            return false;
        }
        let delay = self.rng.millis(0, MAX_STALE_LEADER_MILLIS);
        self.processes[self.leader].stale_until = Some(now + delay);
        self.leader = member_index;
        self.term += 1;
        self.processes[member_index].stale_until = None;
        true
    }

    pub(crate) fn heal(&mut self) {
        self.faults_enabled = false;
    }

    /// Replaces a dead or paused leader and updates every replica's role. Returns whether any role
    /// changed.
    pub(crate) fn update_roles(&mut self, now: Time) -> bool {
        let process = self.processes[self.leader];
        if process.up && !process.frozen {
            self.leader_silent_since = None;
        } else {
            let since = *self.leader_silent_since.get_or_insert(now);
            let candidate = self.processes.iter().position(|process| process.up && !process.frozen);
            if now.since(since) >= ELECTION_DELAY
                && let Some(candidate) = candidate
            {
                self.leader_silent_since = None;
                self.elect(candidate, now);
            }
        }
        let mut changed = false;
        for (member_index, process) in self.processes.iter_mut().enumerate() {
            if process.stale_until.is_some_and(|stale_until| stale_until <= now) {
                process.stale_until = None;
            }
            let mut replica = self.replicas[member_index].lock();
            let leading = match process {
                Process { up: false, .. } => None,
                Process { stale_until: Some(_), .. } => *replica.leading(),
                Process { .. } => (member_index == self.leader).then_some(self.term),
            };
            if *replica.leading() != leading {
                *replica.leading() = leading;
                replica.notify();
                changed = true;
            }
        }
        changed
    }

    fn leads(&self, member_index: usize, term: u64) -> bool {
        self.leader == member_index && self.term == term
    }

    /// Applies a command to every replica.
    fn apply(&mut self, body: &[u8]) -> Bytes {
        self.index.0 += 1;
        let mut reply = Bytes::new();
        for replica in &self.replicas {
            let mut replica = replica.lock();
            reply = replica.apply(self.index, body);
            replica.notify();
        }
        reply
    }
}

/// Why a request has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// The coordinator with this index is the leader.
    NotLeader(usize),
    /// The request may or may not have taken effect.
    Unknown,
}

/// One server's handle to the group.
pub(crate) struct Member<R> {
    group: Arc<Mutex<Consensus<R>>>,
    world: World,
    member_index: usize,
    /// This coordinator's replica.
    pub(crate) replica: Arc<Mutex<R>>,
}

impl<R: Replica> Member<R> {
    /// Simulates a round trip to a majority. Returns the term in which this member considered
    /// itself leader at the start, and whether that was true.
    async fn round(&self) -> Result<(u64, bool), RequestError> {
        let (term, latency) = {
            let mut group = self.group.lock();
            let latency = group.rng.millis(1, MAX_ROUND_MILLIS);
            (*self.replica.lock().leading(), latency)
        };
        let term = term.ok_or_else(|| self.not_leader())?;
        let was_leader = self.group.lock().leads(self.member_index, term);
        self.world.clock.sleep(latency).await;
        Ok((term, was_leader))
    }

    fn not_leader(&self) -> RequestError {
        RequestError::NotLeader(self.group.lock().leader)
    }

    pub(crate) async fn propose(&self, body: &[u8]) -> Result<Bytes, RequestError> {
        let (term, was_leader) = self.round().await?;
        let mut group = self.group.lock();
        let leads = group.leads(self.member_index, term);
        // A proposal of a real leader may have reached a majority before the next election. A
        // proposal made after the election cannot: the new leader's voters reject it.
        let (lost, reply_lost) =
            (!leads && group.rng.chance(70), group.faults_enabled && group.rng.chance(3));
        if lost || !was_leader {
            return Err(RequestError::Unknown);
        }
        let reply = group.apply(body);
        if leads && !reply_lost { Ok(reply) } else { Err(RequestError::Unknown) }
    }

    /// Confirms that this member is the leader and has applied everything committed so far.
    pub(crate) async fn barrier(&self) -> Result<(), RequestError> {
        let (term, _) = self.round().await?;
        let leads = self.group.lock().leads(self.member_index, term);
        if leads { Ok(()) } else { Err(self.not_leader()) }
    }
}

//! The task table of one phase: state, input locality and failure counts. Entries are small,
//! because a job can have hundreds of thousands of tasks.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Sizes, WorkerNo};
use crate::data::input::plan::NodeNo;

/// A record or key group is skipped after this many failures on it.
const SKIP_AFTER_FAILURES: u32 = 2;
/// Number of recent task durations kept for detecting stragglers.
const MAX_DURATIONS: usize = 128;
/// The most tasks that are compared for one slot, so that a choice costs the same in any job.
const MAX_CANDIDATES: usize = 16;

/// What an unsuccessful attempt counts against.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    Task,
    /// The attempt's worker was lost.
    Worker,
    Excused,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Idle,
    Running,
    /// An attempt has written its output part, which has not been renamed yet.
    Committing {
        attempt: u32,
    },
    Done {
        /// The worker that stores a map's output. `None` if the output is in the file system.
        worker: Option<WorkerNo>,
        attempt: u32,
        sizes: Sizes,
    },
}

/// The state of one task.
#[derive(Debug)]
pub(crate) struct TaskEntry {
    state: State,
    /// Number of attempts started.
    started: u32,
    /// Number of failed attempts.
    failed: u32,
    /// Number of attempts lost with their worker.
    lost: u32,
    /// An attempt has been accepted, although its output may since have been lost.
    accepted: bool,
    /// The worker and number of each running attempt.
    runners: Vec<(WorkerNo, u32)>,
    /// Workers on which the task has failed. Other workers are preferred.
    pub(crate) failed_on: Vec<WorkerNo>,
    /// Records or key groups on which attempts failed, with failure counts.
    bad: Vec<(u64, u32)>,
}

impl TaskEntry {
    fn skips(&self) -> impl Iterator<Item = u64> {
        let bad = self.bad.iter().filter(|(_, times)| *times >= SKIP_AFTER_FAILURES);
        bad.map(|(record, _)| *record)
    }
}

/// All tasks of a phase.
#[derive(Debug)]
pub(crate) struct Tasks {
    all: Vec<TaskEntry>,
    /// The hosts that have each task's input.
    hosts: Vec<Vec<NodeNo>>,
    idle: BTreeSet<u32>,
    /// Idle tasks, by the hosts that have their input.
    idle_at: BTreeMap<NodeNo, BTreeSet<u32>>,
    /// Idle tasks without a preferred host.
    idle_anywhere: BTreeSet<u32>,
    done: u32,
    /// Durations of recent successful attempts, as a ring buffer.
    durations: Vec<Duration>,
    next_duration: usize,
}

impl Tasks {
    pub(crate) fn new(hosts: Vec<Vec<NodeNo>>) -> Self {
        let idle = |_| TaskEntry {
            state: State::Idle,
            started: 0,
            failed: 0,
            lost: 0,
            accepted: false,
            runners: Vec::new(),
            failed_on: Vec::new(),
            bad: Vec::new(),
        };
        let count = hosts.len() as u32;
        let mut tasks = Self {
            all: (0..count).map(idle).collect(),
            hosts,
            idle: BTreeSet::new(),
            idle_at: BTreeMap::new(),
            idle_anywhere: BTreeSet::new(),
            done: 0,
            durations: Vec::new(),
            next_duration: 0,
        };
        (0..count).for_each(|number| tasks.index(number, true));
        tasks
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn idle(&self) -> usize {
        self.idle.len()
    }

    pub(crate) fn done(&self) -> u32 {
        self.done
    }

    pub(crate) fn are_done(&self) -> bool {
        self.done as usize == self.all.len()
    }

    pub(crate) fn state(&self, number: u32) -> Option<&State> {
        self.all.get(number as usize).map(|task| &task.state)
    }

    /// Whether the task still needs a successful attempt.
    pub(crate) fn is_open(&self, number: u32) -> bool {
        matches!(self.state(number), Some(State::Idle | State::Running))
    }

    /// Whether the attempt was ever started.
    pub(crate) fn was_started(&self, number: u32, attempt: u32) -> bool {
        self.all.get(number as usize).is_some_and(|task| attempt < task.started)
    }

    /// Whether an attempt was ever accepted.
    pub(crate) fn was_accepted(&self, number: u32) -> bool {
        self.all.get(number as usize).is_some_and(|task| task.accepted)
    }

    fn index(&mut self, number: u32, idle: bool) {
        let Self { idle: all, idle_at, idle_anywhere, hosts, .. } = self;
        if idle && hosts[number as usize].is_empty() {
            idle_anywhere.insert(number);
        } else {
            idle_anywhere.remove(&number);
        }
        if idle {
            all.insert(number);
        } else {
            all.remove(&number);
        }
        for node in &hosts[number as usize] {
            let local = idle_at.entry(*node).or_default();
            if idle {
                local.insert(number);
            } else {
                local.remove(&number);
            }
        }
    }

    pub(crate) fn set(&mut self, number: u32, state: State) {
        let Some(task) = self.all.get_mut(number as usize) else { return };
        let (was_idle, is_idle) = (task.state == State::Idle, state == State::Idle);
        let is_done = |state: &State| u32::from(matches!(state, State::Done { .. }));
        self.done = self.done + is_done(&state) - is_done(&task.state);
        task.accepted |= matches!(state, State::Committing { .. } | State::Done { .. });
        task.state = state;
        if was_idle != is_idle {
            self.index(number, is_idle);
        }
    }

    /// Picks a task for a worker on `node`, preferring local input. A task with remote input is
    /// picked only if the worker has `waited`. Also returns whether the input is local, or `None`
    /// if the task has no preferred host.
    pub(crate) fn pick(
        &self,
        node: Option<NodeNo>,
        waited: bool,
        is_eligible: impl Fn(&TaskEntry) -> bool,
    ) -> Option<(u32, Option<bool>)> {
        let is_eligible = |number: &&u32| is_eligible(&self.all[**number as usize]);
        let local = node.and_then(|node| self.idle_at.get(&node));
        if let Some(number) = local.and_then(|local| local.iter().find(is_eligible)) {
            return Some((*number, Some(true)));
        }
        let mut others = if waited { self.idle.iter() } else { self.idle_anywhere.iter() };
        let number = *others.find(is_eligible)?;
        let has_hosts = !self.hosts[number as usize].is_empty();
        Some((number, has_hosts.then_some(false)))
    }

    /// Like [`Self::pick`], but leaves tasks to the hosts that have the fewest of their own, so that
    /// those run out of local input later.
    pub(crate) fn pick_balanced(
        &self,
        node: Option<NodeNo>,
        waited: bool,
        is_eligible: impl Fn(&TaskEntry) -> bool,
    ) -> Option<(u32, Option<bool>)> {
        let (first, is_local) = self.pick(node, waited, &is_eligible)?;
        let candidates = match is_local {
            Some(true) => self.idle_at.get(&node?)?,
            Some(false) => &self.idle,
            None => return Some((first, None)),
        };
        let shortest_backlog = |number: &u32| {
            let others = self.hosts[*number as usize].iter().filter(|host| Some(**host) != node);
            others
                .map(|host| self.idle_at.get(host).map_or(0, BTreeSet::len))
                .min()
                .unwrap_or(usize::MAX)
        };
        let is_candidate = |number: &u32| {
            is_eligible(&self.all[*number as usize]) && !self.hosts[*number as usize].is_empty()
        };
        let candidates =
            candidates.range(first..).take(MAX_CANDIDATES).copied().filter(is_candidate);
        Some((candidates.min_by_key(|number| Reverse(shortest_backlog(number)))?, is_local))
    }

    /// Starts an attempt. Returns its number and the records that it must skip.
    pub(crate) fn begin(&mut self, number: u32, worker: WorkerNo) -> (u32, Vec<u64>) {
        self.set(number, State::Running);
        let Some(task) = self.all.get_mut(number as usize) else { return (0, Vec::new()) };
        let attempt = task.started;
        task.started += 1;
        task.runners.push((worker, attempt));
        let mut skip: Vec<_> = task.skips().collect();
        skip.sort_unstable();
        (attempt, skip)
    }

    /// Whether new attempts skip `record`.
    pub(crate) fn skips(&self, number: u32, record: u64) -> bool {
        let task = self.all.get(number as usize);
        task.is_some_and(|task| task.skips().any(|skipped| skipped == record))
    }

    /// Removes a running attempt.
    pub(crate) fn end_attempt(&mut self, number: u32, worker: WorkerNo, attempt: u32) {
        if let Some(task) = self.all.get_mut(number as usize) {
            task.runners.retain(|runner| *runner != (worker, attempt));
        }
    }

    /// Removes and returns all running attempts of a task.
    pub(crate) fn take_runners(&mut self, number: u32) -> Vec<(WorkerNo, u32)> {
        self.all
            .get_mut(number as usize)
            .map(|task| std::mem::take(&mut task.runners))
            .unwrap_or_default()
    }

    /// The worker and number of each running attempt, oldest first.
    pub(crate) fn runners(&self, number: u32) -> &[(WorkerNo, u32)] {
        self.all.get(number as usize).map_or(&[], |task| &task.runners)
    }

    /// Whether [`Self::pick`] could return this task, if it were idle.
    pub(crate) fn suits(
        &self,
        number: u32,
        node: Option<NodeNo>,
        waited: bool,
        is_eligible: impl Fn(&TaskEntry) -> bool,
    ) -> bool {
        let hosts = &self.hosts[number as usize];
        (waited || hosts.is_empty() || node.is_some_and(|node| hosts.contains(&node)))
            && is_eligible(&self.all[number as usize])
    }

    pub(crate) fn record_failed_on(&mut self, number: u32, worker: WorkerNo) {
        if let Some(task) = self.all.get_mut(number as usize)
            && !task.failed_on.contains(&worker)
        {
            task.failed_on.push(worker);
        }
    }

    /// Records a failure on `record`. Returns whether the failure is excused because the record is
    /// or may be skipped.
    pub(crate) fn record_bad_input(&mut self, number: u32, record: u64, limit: u32) -> bool {
        let Some(task) = self.all.get_mut(number as usize) else { return false };
        if let Some((_, times)) = task.bad.iter_mut().find(|(known, _)| *known == record) {
            *times += 1;
            // A failure on a record that was already skipped is not excused.
            return *times <= SKIP_AFTER_FAILURES;
        }
        if task.bad.len() >= limit as usize {
            return false;
        }
        task.bad.push((record, 1));
        true
    }

    /// Counts an unsuccessful attempt and makes the task idle if no other attempt is running.
    /// Returns the task's count for this kind of `blame`.
    pub(crate) fn record_failure(&mut self, number: u32, blame: Blame) -> u32 {
        let Some(task) = self.all.get_mut(number as usize) else { return 0 };
        let count = match blame {
            Blame::Task => &mut task.failed,
            Blame::Worker => &mut task.lost,
            Blame::Excused => &mut 0,
        };
        *count += u32::from(blame != Blame::Excused);
        let count = *count;
        if task.runners.is_empty() {
            self.set(number, State::Idle);
        }
        count
    }

    /// Makes a running task idle if it has no attempt left.
    pub(crate) fn idle_if_unassigned(&mut self, number: u32) {
        if self.runners(number).is_empty() && self.state(number) == Some(&State::Running) {
            self.set(number, State::Idle);
        }
    }

    /// Tasks whose output is waiting to be renamed, with the attempt that wrote it.
    pub(crate) fn committing(&self) -> impl Iterator<Item = (u32, u32)> {
        self.all.iter().enumerate().filter_map(|(number, task)| match task.state {
            State::Committing { attempt } => Some((number as u32, attempt)),
            _ => None,
        })
    }

    /// Makes the tasks idle whose output was stored on a lost worker.
    pub(crate) fn forget_outputs_of(&mut self, lost_worker: WorkerNo) {
        for number in 0..self.all.len() as u32 {
            if matches!(self.state(number), Some(State::Done { worker: Some(at), .. }) if *at == lost_worker)
            {
                self.set(number, State::Idle);
            }
        }
    }

    pub(crate) fn record_duration(&mut self, duration: Duration) {
        if self.durations.len() < MAX_DURATIONS {
            self.durations.push(duration);
        } else {
            self.durations[self.next_duration % MAX_DURATIONS] = duration;
            self.next_duration += 1;
        }
    }

    pub(crate) fn durations(&self) -> &[Duration] {
        &self.durations
    }

    /// The locations and approximate sizes of the non-empty outputs for `partition`.
    pub(crate) fn sources(&self, partition: u32) -> Vec<(WorkerNo, u32, u32, u64)> {
        (0..self.all.len() as u32).filter_map(|map| self.source(map, partition)).collect()
    }

    /// The location of one map's output, if the map is done and has data for `partition`.
    pub(crate) fn source(&self, map: u32, partition: u32) -> Option<(WorkerNo, u32, u32, u64)> {
        match self.state(map)? {
            State::Done { worker: Some(worker), attempt, sizes } => {
                let size = sizes.get(partition);
                (size > 0).then_some((*worker, map, *attempt, size))
            }
            _ => None,
        }
    }
}

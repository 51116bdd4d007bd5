//! A single-threaded, deterministic executor for simulated machines.
//!
//! Production code runs unchanged in a [`World`] with simulated time. Each *machine* has its own
//! tasks, RNG and drifting clock. A frozen machine's tasks are not polled while time advances; a
//! killed machine's tasks are dropped. Tasks run in rounds: those woken in one round are polled in
//! the next, oldest first. The executor provides no network and no disk.

mod unsupported;

use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use world::{Clock, Task, Tasks, Time, Wall, World};

use crate::runtime::rng::Rng;
pub(crate) use unsupported::Unsupported;

/// Identifies a machine of an [`Executor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MachineId(usize);

impl std::fmt::Display for MachineId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// How a machine's clock deviates from the true time.
#[derive(Clone, Copy, Debug)]
pub struct ClockSkew {
    /// The clock's reading at the start of the simulation.
    pub offset: Duration,
    /// Drift in parts per million; negative for a slow clock.
    pub fast: i64,
}

impl ClockSkew {
    /// Returns the clock's reading at the true time `now`.
    #[must_use]
    pub fn local_time(self, now: Duration) -> Time {
        let now = i128::try_from(now.as_nanos()).unwrap_or(i128::MAX);
        let offset = i128::try_from(self.offset.as_nanos()).unwrap_or(i128::MAX);
        let shown = offset + now + now * i128::from(self.fast) / 1_000_000;
        Time(u64::try_from(shown).unwrap_or_default())
    }

    /// Returns the earliest true time at which the clock reads `time` or later.
    fn true_time_of(self, time: Time) -> Duration {
        let offset = u64::try_from(self.offset.as_nanos()).unwrap_or(u64::MAX);
        let ahead = i128::from(time.0.saturating_sub(offset));
        let now = ahead * 1_000_000 / (1_000_000 + i128::from(self.fast));
        let mut now = Duration::from_nanos(u64::try_from(now).unwrap_or(u64::MAX));
        while self.local_time(now) < time {
            now += Duration::from_nanos(1);
        }
        now
    }
}

#[derive(Default)]
struct Machine {
    frozen: bool,
    /// Tasks that were woken while the machine was frozen.
    stalled: Vec<u64>,
}

/// A task. `future` is `None` while the task is being polled.
struct TaskSlot {
    machine: MachineId,
    future: Option<BoxFuture<'static, ()>>,
    woken: bool,
    waker: Waker,
}

#[derive(Default)]
struct State {
    now: Duration,
    machines: Vec<Machine>,
    tasks: BTreeMap<u64, TaskSlot>,
    /// The tasks of the current round.
    ready: VecDeque<u64>,
    /// The tasks of the next round. They are sorted before the round starts.
    woken: Vec<u64>,
    timers: BTreeMap<(Duration, u64), Waker>,
    /// The last id given to a task or timer.
    last_id: u64,
    running: Option<MachineId>,
    /// Probability, in percent, that a fault point delays its task.
    delay_percent: u64,
    /// Number of delays injected at each fault point.
    delays: BTreeMap<&'static str, u64>,
}

impl State {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn wake(&mut self, task: u64) {
        let Some(slot) = self.tasks.get_mut(&task) else { return };
        if std::mem::replace(&mut slot.woken, true) {
            return;
        }
        let machine = &mut self.machines[slot.machine.0];
        if machine.frozen {
            machine.stalled.push(task);
        } else {
            self.woken.push(task);
        }
    }
}

struct Shared(Mutex<State>);

/// Runs the tasks of all machines.
pub struct Executor {
    shared: Arc<Shared>,
    rng: Rng,
}

impl Executor {
    /// Creates an executor without machines. `rng` seeds the RNG of each machine.
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        Self { shared: Arc::new(Shared(Mutex::default())), rng }
    }

    /// Adds a machine and returns its id and its `World`.
    pub fn machine(&mut self, skew: ClockSkew) -> (MachineId, World) {
        let mut state = self.shared.0.lock();
        let id = MachineId(state.machines.len());
        state.machines.push(Machine::default());
        drop(state);
        let rng = self.rng.fork();
        let world = World {
            clock: Arc::new(SimClock { skew, shared: Arc::clone(&self.shared) }),
            net: Arc::new(unsupported::NoSockets::default()),
            disk: Arc::new(Unsupported),
            tasks: Arc::new(SimTasks { machine: id, shared: Arc::downgrade(&self.shared) }),
            dice: Arc::new(SimRng {
                // A separate stream, so that enabling delays does not change the machine's random
                // numbers.
                delay_rng: Mutex::new(Rng::new(!rng.clone().next_u64())),
                rng: Mutex::new(rng),
                shared: Arc::clone(&self.shared),
            }),
        };
        (id, world)
    }

    /// Makes each fault point delay its task with a probability of `percent` in 100.
    pub fn set_delay_percent(&self, percent: u64) {
        self.shared.0.lock().delay_percent = percent;
    }

    /// Returns the number of delays injected at each fault point.
    #[must_use]
    pub fn injected_delays(&self) -> BTreeMap<&'static str, u64> {
        self.shared.0.lock().delays.clone()
    }

    /// Returns the true time.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.shared.0.lock().now
    }

    /// Returns the time of the earliest timer.
    #[must_use]
    pub fn next_timer(&self) -> Option<Duration> {
        self.shared.0.lock().timers.first_key_value().map(|((at, _), _)| *at)
    }

    /// Advances the time to `now` and fires the timers that are due.
    pub fn advance(&self, now: Duration) {
        let due = || {
            let mut state = self.shared.0.lock();
            let now = state.now.max(now);
            state.now = now;
            Some(state.timers.first_entry().filter(|first| first.key().0 <= now)?.remove())
        };
        std::iter::from_fn(due).for_each(Waker::wake);
    }

    /// Advances the time to the next timer or to `due`, whichever is earlier, but not past `until`.
    /// Returns false if neither comes by `until`.
    pub fn advance_to_next(&self, due: Option<Duration>, until: Duration) -> bool {
        let next = due.into_iter().chain(self.next_timer()).min().filter(|next| *next <= until);
        self.advance(next.unwrap_or(until));
        next.is_some()
    }

    /// Polls one ready task. Returns false if no task was ready.
    pub fn poll_one(&self) -> bool {
        let (task, mut future, waker) = {
            let mut guard = self.shared.0.lock();
            let state = &mut *guard;
            if state.ready.is_empty() {
                state.woken.sort_unstable();
                state.ready.extend(state.woken.drain(..));
            }
            let Some(task) = state.ready.pop_front() else { return false };
            let Some(slot) = state.tasks.get_mut(&task) else { return true };
            slot.woken = false;
            if state.machines[slot.machine.0].frozen {
                state.wake(task);
                return true;
            }
            let Some(future) = slot.future.take() else { return true };
            state.running = Some(slot.machine);
            (task, future, slot.waker.clone())
        };
        let done = future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        let mut state = self.shared.0.lock();
        if done {
            state.tasks.remove(&task);
        } else if let Some(slot) = state.tasks.get_mut(&task) {
            slot.future = Some(future);
            return true;
        }
        drop(state);
        // Dropping a future can lock the executor's state.
        drop(future);
        true
    }

    /// Stops polling the tasks of `machine`.
    pub fn freeze(&self, machine: MachineId) {
        self.shared.0.lock().machines[machine.0].frozen = true;
    }

    /// Resumes a frozen machine. Its clock has kept running.
    pub fn thaw(&self, machine: MachineId) {
        let mut state = self.shared.0.lock();
        state.machines[machine.0].frozen = false;
        let stalled = std::mem::take(&mut state.machines[machine.0].stalled);
        state.woken.extend(stalled);
    }

    /// Drops all tasks of `machine`, including tasks that their destructors spawn.
    pub fn kill(&self, machine: MachineId) {
        loop {
            let mut gone = Vec::new();
            {
                let mut state = self.shared.0.lock();
                state.machines[machine.0].frozen = false;
                state.machines[machine.0].stalled.clear();
                let of = state.tasks.iter().filter(|(_, slot)| slot.machine == machine);
                let of: Vec<u64> = of.map(|(task, _)| *task).collect();
                gone.extend(of.iter().filter_map(|task| state.tasks.remove(task)));
            }
            if gone.is_empty() {
                return;
            }
        }
    }

    /// Returns a function that reports the machine whose task is being polled, or was polled last.
    pub fn running(&self) -> impl Fn() -> Option<MachineId> + Send + Sync + 'static {
        let shared = Arc::downgrade(&self.shared);
        move || shared.upgrade()?.0.lock().running
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        // Tasks and timers hold references to the shared state; break the cycle.
        // Dropping a task can spawn another one.
        loop {
            let tasks = std::mem::take(&mut self.shared.0.lock().tasks);
            if tasks.is_empty() {
                break;
            }
        }
        let timers = std::mem::take(&mut self.shared.0.lock().timers);
        drop(timers);
    }
}

struct TaskWaker {
    task: u64,
    shared: Weak<Shared>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Some(shared) = self.shared.upgrade() {
            shared.0.lock().wake(self.task);
        }
    }
}

struct SimTasks {
    machine: MachineId,
    shared: Weak<Shared>,
}

impl Tasks for SimTasks {
    fn spawn(&self, _: &'static str, future: BoxFuture<'static, ()>) -> Task {
        let Some(shared) = self.shared.upgrade() else { return Task::new(Box::new(|| {})) };
        let mut state = shared.0.lock();
        let task = state.next_id();
        let waker = Waker::from(Arc::new(TaskWaker { task, shared: self.shared.clone() }));
        let slot = TaskSlot { machine: self.machine, future: Some(future), woken: false, waker };
        state.tasks.insert(task, slot);
        state.wake(task);
        drop(state);
        let shared = self.shared.clone();
        Task::new(Box::new(move || {
            let gone = shared.upgrade().and_then(|shared| shared.0.lock().tasks.remove(&task));
            drop(gone);
        }))
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn thread(&self, _: &'static str, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

struct SimClock {
    skew: ClockSkew,
    shared: Arc<Shared>,
}

impl Clock for SimClock {
    fn now(&self) -> Time {
        self.skew.local_time(self.shared.0.lock().now)
    }

    fn wall(&self) -> Wall {
        Wall { seconds: i64::try_from(self.now().0 / 1_000_000_000).unwrap_or_default(), nanos: 0 }
    }

    fn sleep_until(&self, deadline: Time) -> BoxFuture<'static, ()> {
        let at = (deadline < Time::NEVER).then(|| self.skew.true_time_of(deadline));
        Box::pin(Sleep { at, timer: None, shared: Arc::clone(&self.shared) })
    }
}

/// A future that completes at the true time `at`, or never if `at` is `None`.
struct Sleep {
    at: Option<Duration>,
    timer: Option<(Duration, u64)>,
    shared: Arc<Shared>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { at: Some(at), timer, shared } = &mut *self else { return Poll::Pending };
        let mut state = shared.0.lock();
        if state.now >= *at {
            // `advance` has already removed the timer.
            *timer = None;
            return Poll::Ready(());
        }
        let timer = *timer.get_or_insert_with(|| (*at, state.next_id()));
        let waker = state.timers.entry(timer).or_insert_with(|| context.waker().clone());
        if !waker.will_wake(context.waker()) {
            let before = std::mem::replace(waker, context.waker().clone());
            drop(state);
            drop(before);
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let waker = self.timer.and_then(|timer| self.shared.0.lock().timers.remove(&timer));
        drop(waker);
    }
}

struct SimRng {
    rng: Mutex<Rng>,
    delay_rng: Mutex<Rng>,
    shared: Arc<Shared>,
}

impl world::Rng for SimRng {
    fn fill(&self, bytes: &mut [u8]) {
        self.rng.lock().fill(bytes);
    }

    fn fault_delay(&self, point: &'static str) -> Option<Duration> {
        let mut state = self.shared.0.lock();
        let mut delay_rng = self.delay_rng.lock();
        if state.delay_percent == 0 || !delay_rng.chance(state.delay_percent) {
            return None;
        }
        *state.delays.entry(point).or_default() += 1;
        // Most delays are as long as a message's latency; some are as long as a lease.
        let max_millis = if delay_rng.chance(10) { 1500 } else { 20 };
        Some(delay_rng.millis(0, max_millis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_DRIFT: ClockSkew = ClockSkew { offset: Duration::from_secs(9), fast: 0 };

    /// Runs until the time `until`.
    fn run(executor: &Executor, until: Duration) {
        loop {
            while executor.poll_one() {}
            match executor.next_timer().filter(|at| *at <= until) {
                Some(at) => executor.advance(at),
                None => return executor.advance(until),
            }
        }
    }

    fn spawn_ticker(
        executor: &mut Executor,
        skew: ClockSkew,
        pause: Duration,
    ) -> (MachineId, Arc<Mutex<Vec<Duration>>>) {
        let (machine, world) = executor.machine(skew);
        let ticks = Arc::new(Mutex::new(Vec::new()));
        let (own, clock) = (Arc::clone(&ticks), Arc::clone(&world.clock));
        let start = clock.now();
        world.spawn("ticker", async move {
            loop {
                clock.sleep(pause).await;
                own.lock().push(clock.now().since(start));
            }
        });
        (machine, ticks)
    }

    #[test]
    fn clocks_drift_independently() {
        let mut executor = Executor::new(Rng::new(1));
        let pause = Duration::from_millis(10);
        let (_, exact) = spawn_ticker(&mut executor, NO_DRIFT, pause);
        let (_, fast) = spawn_ticker(&mut executor, ClockSkew { fast: 20_000, ..NO_DRIFT }, pause);
        run(&executor, Duration::from_secs(10));
        assert_eq!(exact.lock().len(), 1000);
        // Each sleep rounds up to a nanosecond of true time, which can cost a few ticks.
        assert!((1015..=1020).contains(&fast.lock().len()), "{}", fast.lock().len());
        assert!(exact.lock()[0] >= pause && exact.lock()[0] < pause * 2, "{:?}", exact.lock()[0]);
    }

    #[test]
    fn frozen_machine_resumes_at_current_time() {
        let mut executor = Executor::new(Rng::new(1));
        let (machine, ticks) = spawn_ticker(&mut executor, NO_DRIFT, Duration::from_millis(10));
        run(&executor, Duration::from_millis(1));
        executor.freeze(machine);
        run(&executor, Duration::from_secs(1));
        assert!(ticks.lock().is_empty());
        executor.thaw(machine);
        run(&executor, Duration::from_millis(1005));
        assert_eq!(*ticks.lock(), [Duration::from_secs(1)]);
    }

    #[test]
    fn kill_drops_all_tasks() {
        let mut executor = Executor::new(Rng::new(1));
        let (machine, ticks) = spawn_ticker(&mut executor, NO_DRIFT, Duration::from_millis(10));
        run(&executor, Duration::from_millis(25));
        executor.kill(machine);
        run(&executor, Duration::from_secs(1));
        assert_eq!(ticks.lock().len(), 2);
        assert_eq!(Arc::strong_count(&ticks), 1, "the tasks' captures are dropped");
    }
}

//! A runtime with virtual time: the clock jumps to the next timer whenever no task or thread can
//! run.
//!
//! By default computation takes no time here, so the duration of a call is exactly the time that it
//! waited for timers. A missing wake-up shows as a wait for the next periodic task, whatever the
//! load of the machine.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use futures_util::{
    future::{BoxFuture, LocalBoxFuture},
    task::AtomicWaker,
};
use tokio::runtime::{Builder, Handle};

use super::{FakeClock, rng::SeededRng, threads::Threads};
use crate::{Clock as _, Net, Task, Tasks, Time, World, real::clock::RealClock};

/// A scenario that takes longer than this has hung.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often, in real time, an idle runtime looks at its busy threads.
const THREAD_POLL_INTERVAL: Duration = Duration::from_micros(100);

thread_local! {
    /// The world of the scenario that runs on this thread.
    pub(crate) static CURRENT: RefCell<Option<World>> = const { RefCell::new(None) };
}

/// Clears [`CURRENT`], also after a panic.
struct CurrentGuard;

impl Drop for CurrentGuard {
    fn drop(&mut self) {
        CURRENT.take();
    }
}

/// How a scenario runs.
#[derive(Default)]
pub(crate) struct Settings {
    /// The virtual time that each poll of a task takes.
    pub(crate) poll_cost: Duration,
    /// Whether blocking work gets threads. Otherwise it runs as ordinary tasks, in a fixed order.
    pub(crate) blocks_on_threads: bool,
    /// Replaces the real network.
    pub(crate) net: Option<Arc<dyn Net>>,
}

/// Decides when the clock moves. It is also the waker of the scenario.
struct Scheduler {
    settings: Settings,
    clock: Arc<FakeClock>,
    threads: Arc<Threads>,
    awaits_threads: AtomicBool,
    /// The runtime also parks while the future of `block_on` is runnable.
    is_scenario_runnable: AtomicBool,
    runtime: AtomicWaker,
}

impl Scheduler {
    fn charge_poll(&self) {
        if !self.settings.poll_cost.is_zero() {
            self.clock.advance(self.settings.poll_cost);
        }
    }

    fn on_idle(self: &Arc<Self>) {
        let runtime = Handle::current();
        let has_work = || {
            self.is_scenario_runnable.load(Ordering::SeqCst)
                || runtime.metrics().global_queue_depth() > 0
        };
        if has_work() || self.awaits_threads.load(Ordering::SeqCst) {
            return;
        }
        if !self.threads.are_idle() {
            self.awaits_threads.store(true, Ordering::SeqCst);
            let scheduler = Arc::clone(self);
            runtime.spawn(async move {
                RealClock.sleep(THREAD_POLL_INTERVAL).await;
                scheduler.awaits_threads.store(false, Ordering::SeqCst);
            });
            return;
        }
        // A thread may have woken a task just before it became idle.
        if !has_work() {
            self.clock.fire_next_timer();
            // The runtime must come back here even if the timer has woken only a thread.
            runtime.spawn(async {});
        }
    }
}

impl Wake for Scheduler {
    fn wake(self: Arc<Self>) {
        self.is_scenario_runnable.store(true, Ordering::SeqCst);
        self.runtime.wake();
    }
}

/// Starts all work where the scheduler can see it.
struct ScheduledTasks {
    real: Arc<dyn Tasks>,
    scheduler: Arc<Scheduler>,
}

impl Tasks for ScheduledTasks {
    fn spawn(&self, name: &'static str, mut future: BoxFuture<'static, ()>) -> Task {
        let scheduler = Arc::clone(&self.scheduler);
        let charged = poll_fn(move |context| {
            scheduler.charge_poll();
            future.as_mut().poll(context)
        });
        self.real.spawn(name, Box::pin(charged))
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        if self.scheduler.settings.blocks_on_threads {
            self.thread("blocking work", work);
        } else {
            self.spawn("blocking work", Box::pin(async move { work() }));
        }
    }

    fn thread(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        self.real.thread(name, self.scheduler.threads.track(work));
    }
}

/// Runs `scenario` to its end in virtual time, which starts at zero, and with seeded random
/// numbers. Time waits for the threads that the world starts, but not for sockets.
///
/// # Panics
/// If the scenario takes more than a virtual hour.
pub fn simulate<F: Future<Output = ()>>(scenario: impl FnOnce(World) -> F) {
    simulate_from(Time::ZERO, scenario);
}

/// Like [`simulate`], with a clock that starts at `start`.
pub fn simulate_from<F: Future<Output = ()>>(start: Time, scenario: impl FnOnce(World) -> F) {
    let scenario = async {
        let world = CURRENT.with_borrow(Clone::clone).expect("a scenario is running");
        scenario(world).await;
    };
    run(start, Settings::default(), Box::pin(scenario));
}

/// Runs `scenario`, which finds its world in [`CURRENT`].
pub(crate) fn run(start: Time, settings: Settings, scenario: LocalBoxFuture<'_, ()>) {
    let scheduler = Arc::new(Scheduler {
        settings,
        clock: FakeClock::per_timer(start),
        threads: Arc::default(),
        awaits_threads: AtomicBool::new(false),
        is_scenario_runnable: AtomicBool::new(false),
        runtime: AtomicWaker::new(),
    });
    // A strong reference would form a cycle with the runtime, through the wakers.
    let weak = Arc::downgrade(&scheduler);
    let on_idle = move || weak.upgrade().iter().for_each(Scheduler::on_idle);
    let runtime = Builder::new_current_thread().enable_all().on_thread_park(on_idle).build();
    let runtime = runtime.expect("a runtime can be created");
    let _context = runtime.enter();
    let real = World::real();
    let world = World {
        clock: scheduler.clock.clone(),
        net: scheduler.settings.net.clone().unwrap_or(real.net),
        disk: real.disk,
        tasks: Arc::new(ScheduledTasks { real: real.tasks, scheduler: Arc::clone(&scheduler) }),
        dice: Arc::new(SeededRng::from_environment()),
    };
    CURRENT.set(Some(world.clone()));
    let _current = CurrentGuard;
    let mut work = pin!(world.until(start + SCENARIO_TIMEOUT, scenario));
    let waker = Waker::from(Arc::clone(&scheduler));
    let ended = runtime.block_on(poll_fn(|context| {
        scheduler.charge_poll();
        scheduler.runtime.register(context.waker());
        scheduler.is_scenario_runnable.store(false, Ordering::SeqCst);
        work.as_mut().poll(&mut Context::from_waker(&waker))
    }));
    assert!(ended.is_ok(), "the scenario did not end");
}

//! A runtime with virtual time: the clock jumps to the next timer whenever no task can run.
//!
//! Computation takes no time here, so the duration of a call is exactly the time that it waited
//! for timers. A missing wake-up shows as a wait for the next periodic task, whatever the load of
//! the machine.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use futures_util::{future::BoxFuture, task::AtomicWaker};
use tokio::runtime::Builder;

use super::FakeClock;
use crate::{Task, Tasks, Time, World};

/// A scenario that takes longer than this has hung.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(3600);

/// Runs blocking and dedicated work as ordinary tasks, so that time stands still meanwhile.
struct OneThread(Arc<dyn Tasks>);

impl Tasks for OneThread {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.0.spawn(name, future)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.spawn("blocking work", Box::pin(async move { work() }));
    }

    fn thread(&self, name: &'static str, _: Box<dyn FnOnce() + Send>) {
        panic!("virtual time cannot wait for the thread {name}");
    }
}

/// The waker of the scenario. The runtime also parks while the future of `block_on` is runnable,
/// and time must stand still then.
#[derive(Default)]
struct ScenarioWaker {
    runnable: AtomicBool,
    runtime: AtomicWaker,
}

impl Wake for ScenarioWaker {
    fn wake(self: Arc<Self>) {
        self.runnable.store(true, Ordering::SeqCst);
        self.runtime.wake();
    }
}

/// Runs `scenario` to its end in virtual time, which starts at zero. Time does not wait for
/// sockets.
///
/// # Panics
/// If the scenario takes more than a virtual hour, or starts a thread.
pub fn simulate<F: Future<Output = ()>>(scenario: impl FnOnce(World) -> F) {
    simulate_from(Time::ZERO, scenario);
}

/// Like [`simulate`], with a clock that starts at `start`.
pub fn simulate_from<F: Future<Output = ()>>(start: Time, scenario: impl FnOnce(World) -> F) {
    let clock = FakeClock::per_timer(start);
    let state = Arc::new(ScenarioWaker::default());
    let on_idle = {
        let clock = Arc::clone(&clock);
        let state = Arc::clone(&state);
        move || {
            if !state.runnable.load(Ordering::SeqCst) {
                clock.fire_next_timer();
            }
        }
    };
    let runtime = Builder::new_current_thread().enable_all().on_thread_park(on_idle).build();
    let runtime = runtime.expect("a runtime can be created");
    let _context = runtime.enter();
    let real = World::real();
    let world = World { clock, tasks: Arc::new(OneThread(Arc::clone(&real.tasks))), ..real };
    let mut work = pin!(world.until(start + SCENARIO_TIMEOUT, scenario(world.clone())));
    let waker = Waker::from(Arc::clone(&state));
    let ended = runtime.block_on(poll_fn(|context| {
        state.runtime.register(context.waker());
        state.runnable.store(false, Ordering::SeqCst);
        work.as_mut().poll(&mut Context::from_waker(&waker))
    }));
    assert!(ended.is_ok(), "the scenario did not end");
}

//! Confines a fatal signal in user code to its thread, and reports it to the waiting task.
//!
//! A signal handler can safely do very little. This one stores the signal number where the thread's
//! monitor polls it and then never returns, so nothing that the thread held is used again.

use std::{
    cell::Cell,
    ffi::c_int,
    ptr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI32, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rustix::{
    process::{Pid, setpriority_process},
    thread::gettid,
};

/// The fatal signals that a thread can cause, with their names.
const SIGNALS: [(c_int, &str); 5] = [
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGABRT, "SIGABRT"),
];
/// How often a monitor checks for a crash.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The niceness of a thread whose result is no longer awaited.
const LOWEST_PRIORITY: i32 = 19;

/// The previous action of each signal.
static PREVIOUS_ACTIONS: [OnceLock<libc::sigaction>; SIGNALS.len()] =
    [const { OnceLock::new() }; SIGNALS.len()];

thread_local! {
    /// Where the handler stores this thread's signal; null if the thread is not monitored.
    static SIGNAL_SLOT: Cell<*const AtomicI32> = const { Cell::new(ptr::null()) };
}

/// State shared between a thread and its monitor.
#[derive(Default)]
struct ThreadState {
    /// The signal that crashed the thread, or 0.
    signal: AtomicI32,
    /// The thread id, while the work runs.
    thread: Mutex<Option<Pid>>,
}

/// Detects a crash of one thread. Dropping the monitor lowers that thread's priority.
pub(crate) struct CrashMonitor(Arc<ThreadState>);

impl CrashMonitor {
    pub(crate) fn new() -> Self {
        static INSTALLED: OnceLock<()> = OnceLock::new();
        INSTALLED.get_or_init(install_handler);
        Self(Arc::default())
    }

    /// Wraps `work` so that it is monitored while it runs.
    pub(crate) fn wrap(&self, work: Box<dyn FnOnce() + Send>) -> impl FnOnce() + Send + use<> {
        let state = self.0.clone();
        move || {
            // A crashed thread never unwinds, so `state` stays alive on its stack.
            SIGNAL_SLOT.set(&raw const state.signal);
            *state.thread.lock() = Some(gettid());
            let guard = MonitorGuard(&state);
            work();
            drop(guard);
        }
    }

    /// Completes with the signal's name if the work crashes.
    pub(crate) async fn crashed(self) -> &'static str {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let signal = self.0.signal.load(Ordering::Acquire);
            if let Some((_, name)) = SIGNALS.iter().find(|(number, _)| *number == signal) {
                return name;
            }
        }
    }
}

impl Drop for CrashMonitor {
    fn drop(&mut self) {
        // The thread id stays valid while the lock is held.
        let thread = self.0.thread.lock();
        if thread.is_some()
            && let Err(error) = setpriority_process(*thread, LOWEST_PRIORITY)
        {
            tracing::debug!(%error, "cannot lower the priority of an abandoned user-code thread");
        }
    }
}

/// Stops monitoring the current thread on drop, including during a panic.
struct MonitorGuard<'a>(&'a ThreadState);

impl Drop for MonitorGuard<'_> {
    fn drop(&mut self) {
        *self.0.thread.lock() = None;
        SIGNAL_SLOT.set(ptr::null());
    }
}

/// Installs the signal handler. Called once per process.
#[expect(unsafe_code, reason = "no safe library handles these signals")]
fn install_handler() {
    for ((signal, _), previous) in SIGNALS.iter().zip(&PREVIOUS_ACTIONS) {
        // SAFETY: both structures hold only integers, for which zero is valid, and outlive the
        // calls. The handler is async-signal-safe. It runs on the alternate stack that the standard
        // library gives each thread, because a thread that overflowed its stack has no other.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = on_signal as extern "C" fn(c_int) as usize;
            action.sa_flags = libc::SA_ONSTACK;
            let mut old_action: libc::sigaction = std::mem::zeroed();
            if libc::sigaction(*signal, ptr::null(), &raw mut old_action) == 0 {
                let _ = previous.set(old_action);
                libc::sigaction(*signal, &raw const action, ptr::null_mut());
            }
        }
    }
}

#[expect(unsafe_code, reason = "async-signal-safe functions are only available through libc")]
extern "C" fn on_signal(signal: c_int) {
    let state = SIGNAL_SLOT.get();
    if state.is_null() {
        let previous =
            SIGNALS.iter().zip(&PREVIOUS_ACTIONS).find(|((number, _), _)| *number == signal);
        let previous = previous.and_then(|(_, previous)| previous.get());
        // SAFETY: `sigaction` is async-signal-safe. When the handler returns, the faulting
        // instruction runs again and raises the signal for the previous handler.
        unsafe {
            libc::sigaction(signal, previous.map_or(ptr::null(), ptr::from_ref), ptr::null_mut())
        };
        return;
    }
    // SAFETY: the pointer targets an `Arc` held on this thread's stack, and is reset to null before
    // that `Arc` is dropped.
    unsafe { &*state }.store(signal, Ordering::Release);
    loop {
        // SAFETY: `pause` has no preconditions and is async-signal-safe.
        unsafe { libc::pause() };
    }
}

#[cfg(test)]
mod tests {
    use std::{hint::black_box, os::unix::process::ExitStatusExt as _, process::Command};

    use crate::World;

    #[expect(unconditional_recursion, reason = "the test needs a stack overflow")]
    fn overflow_stack(depth: &[u8; 1024]) -> u8 {
        let deeper = black_box([depth[0].wrapping_add(1); 1024]);
        overflow_stack(&deeper) ^ depth[1]
    }

    #[tokio::test]
    async fn crash_is_reported_and_contained() {
        let world = World::real();
        assert_eq!(world.run_user_code(|| 7).await, Ok(7));
        for _ in 0..2 {
            assert_eq!(
                world.run_user_code(|| std::process::abort()).await,
                Err::<(), _>("SIGABRT")
            );
            assert_eq!(world.run_user_code(|| overflow_stack(&[0; 1024])).await, Err("SIGSEGV"));
        }
        assert_eq!(world.run_user_code(|| 7).await, Ok(7));
    }

    #[tokio::test]
    async fn abandoned_work_gets_lowest_priority() {
        let ((to, from), (end, ended)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel());
        let niceness = || rustix::process::getpriority_process(Some(rustix::thread::gettid()));
        let world = World::real();
        let mut work = Box::pin(world.run_user_code(move || {
            to.send(niceness()).unwrap();
            ended.recv().unwrap();
            to.send(niceness()).unwrap();
        }));
        assert!(futures_util::poll!(&mut work).is_pending());
        assert!(from.recv().unwrap().is_ok());
        drop(work);
        end.send(()).unwrap();
        assert_eq!(from.recv().unwrap(), Ok(super::LOWEST_PRIORITY));
    }

    /// The handler must not catch crashes outside user code, or the process would hang instead of
    /// exiting.
    #[tokio::test]
    async fn unmonitored_crash_kills_the_process() {
        const ROLE: &str = "PLUMERIA_TEST_CRASH";
        if let Ok(how) = std::env::var(ROLE) {
            assert_eq!(World::real().run_user_code(|| 7).await, Ok(7));
            match how.as_str() {
                "abort" => std::process::abort(),
                _ => panic!("{}", overflow_stack(&[0; 1024])),
            }
        }
        for how in ["abort", "overflow"] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let name = "unmonitored_crash_kills_the_process";
            let ended = child.arg(name).env(ROLE, how).output().unwrap();
            // The standard library aborts on a stack overflow.
            assert_eq!(ended.status.signal(), Some(libc::SIGABRT), "{how}: {ended:?}");
        }
    }
}

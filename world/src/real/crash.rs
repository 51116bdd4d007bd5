//! Work that may be struck by a signal: instead of the process its thread ends, and whoever waits is told.
//!
//! A handler may do next to nothing. This one notes the signal where the thread's watch looks and never returns, so that
//! nothing that the thread held is used again. What the work is, and what to do with the rest of the process, is not
//! known here.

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

/// What ends a process for what one of its threads did, with the names of the manual.
const SIGNALS: [(c_int, &str); 5] = [
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGABRT, "SIGABRT"),
];
/// How often a watch looks.
const LOOK: Duration = Duration::from_millis(100);

/// The priority of a thread that nobody waits for.
const LEAST: i32 = 19;

/// What was done about each signal before.
static BEFORE: [OnceLock<libc::sigaction>; SIGNALS.len()] =
    [const { OnceLock::new() }; SIGNALS.len()];

thread_local! {
    /// Where this thread's signal is noted; null: the signal is none of ours.
    static WATCHED: Cell<*const AtomicI32> = const { Cell::new(ptr::null()) };
}

/// What is known of a thread.
#[derive(Default)]
struct Noted {
    /// The signal that struck it; 0: none so far.
    signal: AtomicI32,
    /// Its number while it works.
    thread: Mutex<Option<Pid>>,
}

/// Whoever waits for the work of a thread.
pub(crate) struct Watch(Arc<Noted>);

impl Watch {
    pub(crate) fn new() -> Self {
        static READY: OnceLock<()> = OnceLock::new();
        READY.get_or_init(handle);
        Self(Arc::default())
    }

    /// The same work, watched while it runs.
    pub(crate) fn over(&self, work: Box<dyn FnOnce() + Send>) -> impl FnOnce() + Send + use<> {
        let noted = self.0.clone();
        move || {
            // A thread that is struck keeps its stack, and `noted` on it, forever.
            WATCHED.set(&raw const noted.signal);
            *noted.thread.lock() = Some(gettid());
            let unwatched = Unwatched(&noted);
            work();
            drop(unwatched);
        }
    }

    /// Ready when the work was struck: by which signal.
    pub(crate) async fn struck(self) -> &'static str {
        loop {
            tokio::time::sleep(LOOK).await;
            let signal = self.0.signal.load(Ordering::Acquire);
            if let Some((_, name)) = SIGNALS.iter().find(|(number, _)| *number == signal) {
                return name;
            }
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // The number is that thread's as long as the lock is held.
        let thread = self.0.thread.lock();
        if thread.is_some()
            && let Err(error) = setpriority_process(*thread, LEAST)
        {
            tracing::debug!(%error, "a thread that nobody waits for keeps its priority");
        }
    }
}

/// Ends the watch, also when the work panics.
struct Unwatched<'a>(&'a Noted);

impl Drop for Unwatched<'_> {
    fn drop(&mut self) {
        *self.0.thread.lock() = None;
        WATCHED.set(ptr::null());
    }
}

/// Puts the handler in place, once in a process.
#[expect(unsafe_code, reason = "no library that is safe to call handles these signals")]
fn handle() {
    for ((signal, _), before) in SIGNALS.iter().zip(&BEFORE) {
        // SAFETY: both structures are plain numbers, for which zeros are valid, and live as long as the calls. The handler
        // only does what a handler may. It runs on the stack that the standard library gives each thread for it:
        // a function that called itself without end has no other.
        unsafe {
            let mut ours: libc::sigaction = std::mem::zeroed();
            ours.sa_sigaction = on_signal as extern "C" fn(c_int) as usize;
            ours.sa_flags = libc::SA_ONSTACK;
            let mut theirs: libc::sigaction = std::mem::zeroed();
            if libc::sigaction(*signal, ptr::null(), &raw mut theirs) == 0 {
                let _ = before.set(theirs);
                libc::sigaction(*signal, &raw const ours, ptr::null_mut());
            }
        }
    }
}

#[expect(unsafe_code, reason = "what a handler may call is called by its C name")]
extern "C" fn on_signal(signal: c_int) {
    let noted = WATCHED.get();
    if noted.is_null() {
        let before = SIGNALS.iter().zip(&BEFORE).find(|((number, _), _)| *number == signal);
        let before = before.and_then(|(_, before)| before.get());
        // SAFETY: `sigaction` may be called in a handler. What failed is tried again when this returns, and strikes whoever
        // handled it before.
        unsafe {
            libc::sigaction(signal, before.map_or(ptr::null(), ptr::from_ref), ptr::null_mut())
        };
        return;
    }
    // SAFETY: it points into an `Arc` on this thread's stack, which is not unwound before the pointer is null.
    unsafe { &*noted }.store(signal, Ordering::Release);
    loop {
        // SAFETY: `pause` has no conditions and may be called in a handler.
        unsafe { libc::pause() };
    }
}

#[cfg(test)]
mod tests {
    use std::{hint::black_box, os::unix::process::ExitStatusExt as _, process::Command};

    use crate::World;

    #[expect(unconditional_recursion, reason = "this is how a stack ends")]
    fn forever(depth: &[u8; 1024]) -> u8 {
        let deeper = black_box([depth[0].wrapping_add(1); 1024]);
        forever(&deeper) ^ depth[1]
    }

    #[tokio::test]
    async fn work_that_is_struck_is_told_and_other_work_goes_on() {
        let world = World::real();
        assert_eq!(world.run_user_code(|| 7).await, Ok(7));
        for _ in 0..2 {
            assert_eq!(
                world.run_user_code(|| std::process::abort()).await,
                Err::<(), _>("SIGABRT")
            );
            assert_eq!(world.run_user_code(|| forever(&[0; 1024])).await, Err("SIGSEGV"));
        }
        assert_eq!(world.run_user_code(|| 7).await, Ok(7));
    }

    #[tokio::test]
    async fn work_that_nobody_waits_for_gets_only_time_that_nobody_else_wants() {
        let ((to, from), (end, ended)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel());
        let niceness = || rustix::process::getpriority_process(Some(rustix::thread::gettid()));
        let world = World::real();
        let mut waits = Box::pin(world.run_user_code(move || {
            to.send(niceness()).unwrap();
            ended.recv().unwrap();
            to.send(niceness()).unwrap();
        }));
        assert!(futures_util::poll!(&mut waits).is_pending());
        assert!(from.recv().unwrap().is_ok());
        drop(waits);
        end.send(()).unwrap();
        assert_eq!(from.recv().unwrap(), Ok(super::LEAST));
    }

    /// The handler must not stand in the way of what is no work of others: it would leave a process that neither works nor
    /// ends.
    #[tokio::test]
    async fn a_thread_that_is_not_watched_ends_the_process_as_ever() {
        const ROLE: &str = "PLUMERIA_STRUCK";
        if let Ok(how) = std::env::var(ROLE) {
            assert_eq!(World::real().run_user_code(|| 7).await, Ok(7));
            match how.as_str() {
                "abort" => std::process::abort(),
                _ => panic!("{}", forever(&[0; 1024])),
            }
        }
        for how in ["abort", "overflow"] {
            let mut again = Command::new(std::env::current_exe().unwrap());
            let name = "a_thread_that_is_not_watched_ends_the_process_as_ever";
            let ended = again.arg(name).env(ROLE, how).output().unwrap();
            // The standard library aborts where a stack has ended.
            assert_eq!(ended.status.signal(), Some(libc::SIGABRT), "{how}: {ended:?}");
        }
    }
}

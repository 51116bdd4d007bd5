//! Running an operation: polled once on the event-loop thread, where it usually is ready, and
//! handed to the runtime, the same future, if it is not. One code path for hit and miss, and no event-loop thread
//! ever blocks.
//!
//! A waiting request is answered early with `EIO` after a timeout, or with `EINTR` when its caller
//! is killed. Its operation is then cancelled, not dropped: it is polled to its end through
//! [`FileSystem::poll_cancelled`], so that its cleanup runs, and a late result is discarded.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::future::select;
use rustix::io::Errno;
use tokio::{runtime::Handle, sync::Notify};
use world::World;

use crate::{
    FileSystem, Interrupted, Process, Result,
    readers::Listeners,
    response::{Reply as _, Response},
    interrupt::Interrupts,
    reply_barrier::Windows,
};

/// How often an interrupted caller is checked for a fatal signal. The kernel reports only the first
/// signal, and not whether that signal is fatal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the operations of one mount.
#[derive(Clone)]
pub(crate) struct Runner(Arc<Shared>);

struct Shared {
    world: World,
    /// Futures may make timers at their first poll, which needs the runtime's context.
    runtime: Option<Handle>,
    windows: Arc<Windows>,
    waiting: Arc<Waiting>,
    listeners: Arc<Listeners>,
    interrupts: Arc<Interrupts>,
    within: Duration,
}

/// A request, as far as waiting for it is concerned.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) id: u64,
    pub(crate) process: Process,
    pub(crate) kind: CallKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    Ordinary,
    /// Waits for an advisory lock, without a timeout.
    LockWait,
    /// Closes a descriptor. A process that is already exiting may cause no further interrupt.
    Close,
}

/// Operations that were not ready at the first poll.
#[derive(Default)]
pub(crate) struct Waiting {
    count: AtomicU64,
    total: AtomicU64,
    changed: Notify,
}

impl Waiting {
    /// How many operations had to wait since the mount was made.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Ready when no operation runs any more.
    pub(crate) async fn none(&self) {
        loop {
            let changed = self.changed.notified();
            if self.count.load(Ordering::SeqCst) == 0 {
                return;
            }
            changed.await;
        }
    }
}

struct Counted(Arc<Waiting>);

impl Counted {
    fn new(waiting: &Arc<Waiting>) -> Self {
        waiting.count.fetch_add(1, Ordering::SeqCst);
        waiting.total.fetch_add(1, Ordering::Relaxed);
        Self(waiting.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
        self.0.changed.notify_waiters();
    }
}

impl Runner {
    pub(crate) fn new(
        world: &World,
        windows: Arc<Windows>,
        waiting: Arc<Waiting>,
        listeners: Arc<Listeners>,
        within: Duration,
    ) -> Self {
        let (world, runtime) = (world.clone(), Handle::try_current().ok());
        let interrupts = Arc::default();
        Self(Arc::new(Shared { world, runtime, windows, waiting, listeners, interrupts, within }))
    }

    pub(crate) fn listeners(&self) -> &Arc<Listeners> {
        &self.0.listeners
    }

    pub(crate) fn interrupts(&self) -> &Arc<Interrupts> {
        &self.0.interrupts
    }

    /// Runs `operation` from an event-loop thread and answers its request exactly once.
    pub(crate) fn run<T: Response>(
        &self,
        system: &Arc<impl FileSystem>,
        call: Call,
        reply: T::Reply,
        operation: impl Future<Output = Result<T>> + Send + 'static,
    ) {
        self.0.listeners.took();
        self.start(system, call, reply, operation);
        self.0.listeners.next();
    }

    /// As [`Runner::run`], from any thread.
    ///
    /// A panic in the operation ends that request only: the reply is dropped, which answers EIO.
    pub(crate) fn start<T: Response>(
        &self,
        system: &Arc<impl FileSystem>,
        call: Call,
        reply: T::Reply,
        operation: impl Future<Output = Result<T>> + Send + 'static,
    ) {
        let _inside = self.0.runtime.as_ref().map(Handle::enter);
        let mut job = Box::pin(self.clone().job(system.clone(), call, reply, operation));
        let polled = catch_unwind(AssertUnwindSafe(|| {
            // Nobody is to be woken yet: the task polls again first thing, and then leaves its own waker.
            job.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        }));
        match polled {
            Ok(Poll::Ready(())) => {}
            Ok(Poll::Pending) => {
                let counted = Counted::new(&self.0.waiting);
                self.0.world.spawn("fuse-operation", async move {
                    let _counted = counted;
                    job.await;
                });
            }
            Err(_) => tracing::error!("an operation panicked; its request is answered EIO"),
        }
    }

    async fn job<T: Response>(
        self,
        system: Arc<impl FileSystem>,
        call: Call,
        reply: T::Reply,
        operation: impl Future<Output = Result<T>>,
    ) {
        let mut operation = pin!(operation);
        let mut reply = Some(reply);
        let mut early_error = None;
        let late = std::future::poll_fn(|context| {
            let window = self.0.windows.open();
            let Some(pending) = reply.take() else {
                return system.poll_cancelled(|| operation.as_mut().poll(context)).map(Result::ok);
            };
            if let Poll::Ready(answer) = operation.as_mut().poll(context) {
                match answer {
                    Ok(response) => response.send(pending, &*system),
                    Err(error) => pending.fail(error),
                }
                return Poll::Ready(None);
            }
            drop(window);
            let early =
                early_error.get_or_insert_with(|| Box::pin(self.early_error(&*system, call)));
            match early.as_mut().poll(context) {
                Poll::Ready(error) => pending.fail(error),
                Poll::Pending => reply = Some(pending),
            }
            Poll::Pending
        })
        .await;
        if let Some(response) = late {
            Box::pin(response.discard(&*system)).await;
        }
    }

    /// Ready with the error that answers a request in place of its operation.
    async fn early_error(&self, system: &impl FileSystem, call: Call) -> Errno {
        let interrupted = self.0.interrupts.register(call.id, call.process);
        let (killed, timed_out) = (self.killed(call, interrupted), self.timed_out(system, call));
        select(pin!(killed), pin!(timed_out)).await.factor_first().0
    }

    async fn killed(&self, call: Call, interrupted: Interrupted) -> Errno {
        if call.kind != CallKind::Close {
            interrupted.wait().await;
        }
        loop {
            // Sleeping first lets a short operation finish, such as the unlock of a closed file.
            self.0.world.clock.sleep(SIGNAL_CHECK_INTERVAL).await;
            if call.process.is_dying() {
                return Errno::INTR;
            }
        }
    }

    async fn timed_out(&self, system: &impl FileSystem, call: Call) -> Errno {
        if call.kind == CallKind::LockWait {
            return std::future::pending().await;
        }
        loop {
            let before = system.progress();
            self.0.world.clock.sleep(self.0.within).await;
            if system.progress() == before {
                let seconds = self.0.within.as_secs();
                tracing::warn!(seconds, "an operation takes too long; its request is answered EIO");
                return Errno::IO;
            }
        }
    }
}

//! Runs file system operations.
//!
//! An operation is polled once on the event-loop thread, where it usually completes. If it is
//! pending, the same future moves to a [task](crate::standby) of the async runtime. Cache hits and
//! misses therefore share one code path, and no operation blocks an event-loop thread.
//!
//! A pending request fails early with `EIO` after a timeout, or with `EINTR` when its caller is
//! killed. It also fails with `EIO` if it blocks an invalidation that cannot wait. Its operation is
//! then cancelled, not dropped: it is polled to completion through [`FileSystem::poll_cancelled`], so
//! that its cleanup runs, and a late result is discarded.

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

use rustix::io::Errno;
use tokio::{
    runtime::Handle,
    sync::{Notify, broadcast},
};
use world::World;

use crate::{
    Completed, FileSystem, Ino, Interrupted, Operation, Result,
    current_call::{CURRENT_CALL, Call},
    interrupt::Interrupts,
    readers::Readers,
    reply_barrier::ReplyBarrier,
    response::{Reply as _, Response},
    standby::{IdleTask, Standby},
};

/// How often an interrupted caller is checked for a fatal signal. The kernel reports only the first
/// signal, and not whether that signal is fatal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A request that falls behind by more cancellations than this misses the oldest.
const MAX_QUEUED_CANCELLATIONS: usize = 64;

/// Runs the operations of one mount.
#[derive(Clone)]
pub(crate) struct Runner(Arc<Shared>);

struct Shared {
    world: World,
    /// Entered for the first poll, because a future may create timers.
    runtime: Option<Handle>,
    barrier: Arc<ReplyBarrier>,
    pending: Arc<PendingOperations>,
    readers: Arc<Readers>,
    interrupts: Arc<Interrupts>,
    standby: Arc<Standby>,
    /// How long a request may wait without write-back progress before it fails with `EIO`.
    timeout: Duration,
}

/// Counts the operations that were still pending after their first poll.
pub(crate) struct PendingOperations {
    /// Operations that are still running.
    count: AtomicU64,
    /// All such operations since the mount started.
    total: AtomicU64,
    changed: Notify,
    cancellations: broadcast::Sender<Cancellation>,
}

/// The pending requests that [`PendingOperations::cancel`] fails.
#[derive(Clone, Copy)]
pub(crate) enum Cancellation {
    /// The SETATTR of one inode.
    Setattr(Ino),
    ReadsAndWrites,
}

impl Cancellation {
    fn includes(self, call: Call) -> bool {
        match self {
            Self::Setattr(ino) => call.operation == Operation::Setattr && call.ino == ino,
            Self::ReadsAndWrites => matches!(call.operation, Operation::Read | Operation::Write),
        }
    }
}

impl Default for PendingOperations {
    fn default() -> Self {
        Self {
            count: AtomicU64::new(0),
            total: AtomicU64::new(0),
            changed: Notify::new(),
            cancellations: broadcast::Sender::new(MAX_QUEUED_CANCELLATIONS),
        }
    }
}

impl PendingOperations {
    /// Fails pending requests with `EIO`. The caller must repeat this until it has had its effect.
    pub(crate) fn cancel(&self, cancellation: Cancellation) {
        // An error means that no request is pending.
        let _ = self.cancellations.send(cancellation);
    }

    /// The number of operations that had to wait since the mount started.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// The number of operations that are waiting now.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Completes when no pending operation is left.
    pub(crate) async fn wait_until_idle(&self) {
        loop {
            let changed = self.changed.notified();
            if self.count.load(Ordering::SeqCst) == 0 {
                return;
            }
            changed.await;
        }
    }
}

/// Counts one operation in [`PendingOperations`] until dropped.
struct PendingGuard(Arc<PendingOperations>);

impl PendingGuard {
    fn new(pending: &Arc<PendingOperations>) -> Self {
        pending.count.fetch_add(1, Ordering::SeqCst);
        pending.total.fetch_add(1, Ordering::Relaxed);
        Self(pending.clone())
    }
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
        self.0.changed.notify_waiters();
    }
}

impl Runner {
    pub(crate) fn new(
        world: &World,
        barrier: Arc<ReplyBarrier>,
        pending: Arc<PendingOperations>,
        readers: Arc<Readers>,
        timeout: Duration,
    ) -> Self {
        let (world, runtime) = (world.clone(), Handle::try_current().ok());
        let (interrupts, standby) = (Arc::default(), Standby::new(&world));
        Self(Arc::new(Shared {
            world,
            runtime,
            barrier,
            pending,
            readers,
            interrupts,
            standby,
            timeout,
        }))
    }

    pub(crate) fn readers(&self) -> &Arc<Readers> {
        &self.0.readers
    }

    pub(crate) fn interrupts(&self) -> &Arc<Interrupts> {
        &self.0.interrupts
    }

    /// Runs `operation` from an event-loop thread and replies to its request exactly once.
    pub(crate) fn run<T: Response>(
        &self,
        fs: &Arc<impl FileSystem>,
        call: Call,
        reply: T::Reply,
        operation: impl Future<Output = Result<T>> + Send + 'static,
    ) {
        self.0.readers.before_request();
        self.start(fs, call, reply, operation);
        self.0.readers.after_request();
    }

    /// Like [`Runner::run`], but callable from any thread.
    ///
    /// A panic in the operation aborts a `plumeria` daemon, through its panic hook. In a program
    /// without such a hook, the panic drops the reply, which sends `EIO`.
    pub(crate) fn start<T: Response>(
        &self,
        fs: &Arc<impl FileSystem>,
        call: Call,
        reply: T::Reply,
        operation: impl Future<Output = Result<T>> + Send + 'static,
    ) {
        let _entered = self.0.runtime.as_ref().map(Handle::enter);
        let mut job = Box::pin(self.clone().job(fs.clone(), call, reply, operation));
        let task = self.0.standby.take();
        // A new task polls again at once, and registers its own waker.
        let waker = task.as_ref().map_or(Waker::noop(), IdleTask::waker);
        let polled =
            catch_unwind(AssertUnwindSafe(|| job.as_mut().poll(&mut Context::from_waker(waker))));
        match polled {
            Ok(Poll::Ready(())) => {}
            Ok(Poll::Pending) => {
                let guard = PendingGuard::new(&self.0.pending);
                let job = Box::pin(async move {
                    let _guard = guard;
                    metrics::waits::track(job).await;
                });
                match task {
                    Some(task) => task.assign(job),
                    None => self.0.standby.spawn(job),
                }
                return;
            }
            Err(_) => tracing::error!("FUSE operation panicked; failing its request with EIO"),
        }
        if let Some(task) = task {
            self.0.standby.put(task);
        }
    }

    async fn job<T: Response>(
        self,
        fs: Arc<impl FileSystem>,
        call: Call,
        reply: T::Reply,
        operation: impl Future<Output = Result<T>>,
    ) {
        let operation = pin!(operation);
        let mut operation = pin!(CURRENT_CALL.scope(call, operation));
        let mut reply = Some(reply);
        let mut early_error = None;
        let started = self.0.world.clock.now();
        let completed = |error| {
            let took = self.0.world.clock.now().since(started);
            fs.completed(&Completed { operation: call.operation, ino: call.ino, took, error });
        };
        let late_result = std::future::poll_fn(|context| {
            let reply_guard = self.0.barrier.enter();
            let Some(unsent) = reply.take() else {
                return fs.poll_cancelled(|| operation.as_mut().poll(context)).map(Result::ok);
            };
            if let Poll::Ready(result) = operation.as_mut().poll(context) {
                let error = result.as_ref().err().copied();
                match result {
                    Ok(response) => response.send(unsent, &*fs),
                    Err(error) => unsent.fail(error),
                }
                drop(reply_guard);
                completed(error);
                return Poll::Ready(None);
            }
            drop(reply_guard);
            let early = early_error.get_or_insert_with(|| Box::pin(self.early_error(&*fs, call)));
            match early.as_mut().poll(context) {
                Poll::Ready(error) => {
                    fs.failing_early(call);
                    unsent.fail(error);
                    completed(Some(error));
                }
                Poll::Pending => reply = Some(unsent),
            }
            Poll::Pending
        })
        .await;
        if let Some(response) = late_result {
            Box::pin(response.discard(&*fs)).await;
        }
    }

    /// Completes with the error to reply with if the caller is killed, or the request times out or is
    /// cancelled.
    async fn early_error(&self, fs: &impl FileSystem, call: Call) -> Errno {
        let interrupted = self.0.interrupts.register(call.id, call.process);
        tokio::select! {
            biased;
            error = self.killed(call, interrupted) => error,
            error = self.timed_out(fs, call) => error,
            error = self.cancelled(call) => error,
        }
    }

    async fn cancelled(&self, call: Call) -> Errno {
        // `self` keeps the sender alive, so an error means only that some were missed.
        let mut cancellations = self.0.pending.cancellations.subscribe();
        while !cancellations.recv().await.is_ok_and(|it| it.includes(call)) {}
        tracing::warn!(
            operation = call.operation.name(),
            ino = call.ino.0,
            "a waiting call keeps the kernel from dropping stale pages; failing it with EIO"
        );
        Errno::IO
    }

    async fn killed(&self, call: Call, interrupted: Interrupted) -> Errno {
        // A process that closes a descriptor may be exiting, and then causes no further interrupt.
        if call.operation != Operation::Flush {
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

    async fn timed_out(&self, fs: &impl FileSystem, call: Call) -> Errno {
        if call.operation == Operation::LockWait {
            return std::future::pending().await;
        }
        loop {
            let before = fs.progress();
            self.0.world.clock.sleep(self.0.timeout).await;
            if fs.progress() == before {
                let seconds = self.0.timeout.as_secs();
                tracing::warn!(seconds, "FUSE operation timed out; failing its request with EIO");
                return Errno::IO;
            }
        }
    }
}

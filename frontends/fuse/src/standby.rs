//! Idle tasks that take over operations which have to wait.
//!
//! Spawning a task from an event-loop thread wakes one or two runtime workers, only to poll an
//! operation that is known to be pending. Instead, the first poll uses the waker of an idle task,
//! and the operation is left for that task. No worker runs until the operation can continue.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Weak},
    task::{Poll, Waker},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use world::World;

/// A task that finds this many idle ones ends.
const MAX_IDLE_TASKS: usize = 64;
/// How long a task that becomes idle keeps a timer. Another thread that starts a timer must wake a
/// worker, unless an earlier timer exists. This is less than the timeouts of a disk read.
const IDLE_TIMER: Duration = Duration::from_millis(8);

type Job = BoxFuture<'static, ()>;

/// The idle tasks of one mount. They end when this is dropped.
pub(crate) struct Standby {
    world: World,
    /// The most recently used task is last.
    idle: Mutex<Vec<IdleTask>>,
}

/// The right to give one task its next job. Dropping it without a job ends the task.
pub(crate) struct IdleTask {
    waker: Waker,
    inbox: Arc<Mutex<Inbox>>,
}

#[derive(Default)]
struct Inbox {
    job: Option<Job>,
    /// The task ran and found no job, so it may have consumed a wake-up of its next one.
    was_woken: bool,
    is_closed: bool,
}

impl Standby {
    pub(crate) fn new(world: &World) -> Arc<Self> {
        Arc::new(Self { world: world.clone(), idle: Mutex::default() })
    }

    /// Reserves an idle task, if there is one.
    pub(crate) fn take(&self) -> Option<IdleTask> {
        let task = self.idle.lock().pop()?;
        task.inbox.lock().was_woken = false;
        Some(task)
    }

    /// Adds a task to the idle ones, or ends it if there are enough.
    pub(crate) fn put(&self, task: IdleTask) {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_TASKS {
            idle.push(task);
        }
    }

    /// Runs `job` on a new task, which polls it at once and becomes idle afterwards.
    pub(crate) fn spawn(self: &Arc<Self>, job: Job) {
        let (standby, world) = (Arc::downgrade(self), self.world.clone());
        self.world.spawn("fuse-operation", async move {
            job.await;
            while let Some(job) = next_job(&standby, &world).await {
                job.await;
            }
        });
    }
}

/// Makes the current task idle until it gets a job. Returns `None` if the task must end.
async fn next_job(standby: &Weak<Standby>, world: &World) -> Option<Job> {
    let inbox = Arc::<Mutex<Inbox>>::default();
    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    standby.upgrade()?.put(IdleTask { waker, inbox: Arc::clone(&inbox) });
    let mut received = pin!(poll_fn(|_| {
        let mut inbox = inbox.lock();
        if inbox.is_closed {
            return Poll::Ready(inbox.job.take());
        }
        inbox.was_woken = true;
        Poll::Pending
    }));
    let early = world.until(world.clock.now() + IDLE_TIMER, received.as_mut()).await;
    match early {
        Ok(job) => job,
        Err(world::Elapsed) => received.await,
    }
}

impl IdleTask {
    pub(crate) const fn waker(&self) -> &Waker {
        &self.waker
    }

    /// Leaves `job` to the task. Its last poll must have used [`Self::waker`], and been pending.
    pub(crate) fn assign(self, job: Job) {
        self.inbox.lock().job = Some(job);
    }
}

impl Drop for IdleTask {
    fn drop(&mut self) {
        let must_wake = {
            let mut inbox = self.inbox.lock();
            inbox.is_closed = true;
            inbox.was_woken || inbox.job.is_none()
        };
        if must_wake {
            self.waker.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicU32, Ordering::SeqCst},
        task::Context,
    };

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;
    use world::testing::simulate_from;

    use super::*;

    /// Lets all other tasks run, and their idle timers expire.
    async fn settle(world: &World) {
        world.clock.sleep(2 * IDLE_TIMER).await;
    }

    /// Reserves a task, and polls a job with its waker. Also returns the sender that completes the
    /// job, and the number of its polls.
    async fn begin(
        world: &World,
        standby: &Arc<Standby>,
    ) -> (IdleTask, Job, oneshot::Sender<()>, Arc<AtomicU32>) {
        standby.spawn(Box::pin(async {}));
        settle(world).await;
        let task = standby.take().unwrap();
        let ((sender, mut receiver), polls) = (oneshot::channel(), Arc::new(AtomicU32::new(0)));
        let counted = Arc::clone(&polls);
        let mut job: Job = Box::pin(poll_fn(move |context| {
            counted.fetch_add(1, SeqCst);
            receiver.poll_unpin(context).map(drop)
        }));
        assert!(job.poll_unpin(&mut Context::from_waker(task.waker())).is_pending());
        (task, job, sender, polls)
    }

    #[test]
    fn assigned_job_is_polled_only_when_it_is_woken() {
        simulate_from(world::Time::ZERO, |world| async move {
            let standby = Standby::new(&world);
            let (task, job, sender, polls) = begin(&world, &standby).await;
            task.assign(job);
            settle(&world).await;
            assert_eq!((polls.load(SeqCst), standby.idle.lock().len()), (1, 0));
            sender.send(()).unwrap();
            settle(&world).await;
            assert_eq!((polls.load(SeqCst), standby.idle.lock().len()), (2, 1));
        });
    }

    #[test]
    fn wake_up_before_the_assignment_is_not_lost() {
        simulate_from(world::Time::ZERO, |world| async move {
            let standby = Standby::new(&world);
            let (task, job, sender, polls) = begin(&world, &standby).await;
            sender.send(()).unwrap();
            settle(&world).await;
            task.assign(job);
            settle(&world).await;
            assert_eq!(polls.load(SeqCst), 2);
        });
    }

    #[test]
    fn idle_tasks_are_limited_and_end_with_the_mount() {
        simulate_from(world::Time::ZERO, |world| async move {
            let standby = Standby::new(&world);
            (0..2 * MAX_IDLE_TASKS).for_each(|_| standby.spawn(Box::pin(async {})));
            settle(&world).await;
            let inboxes: Vec<_> =
                standby.idle.lock().iter().map(|task| Arc::downgrade(&task.inbox)).collect();
            assert_eq!(inboxes.len(), MAX_IDLE_TASKS);
            drop(standby);
            settle(&world).await;
            assert!(inboxes.iter().all(|inbox| inbox.strong_count() == 0));
        });
    }
}

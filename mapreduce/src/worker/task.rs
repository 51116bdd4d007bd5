//! The building blocks of a task attempt: its context, map output collection, fetching, merging,
//! output writing, and calls into native functions.

pub(crate) mod collect;
pub(crate) mod fetch;
mod groups;
pub(crate) mod map;
pub(crate) mod merge;
pub(crate) mod reduce;
pub(crate) mod sink;

use std::{sync::Arc, time::Duration};

use tokio::sync::Notify;
use world::World;

use super::{
    abandoned::{GRACE_PERIOD, UserThreads},
    monitor::AttemptMonitor,
    options::{TaskUser, WorkerOptions},
    store::{JobStore, Store},
    watchdog::WatchedPartition,
};
use crate::{
    api::Job,
    data::{
        files::Files,
        shuffle::order::{Order, Partitioner, Route},
    },
    protocol::{peers::Peers, spec::JobSpec, streaming::Streaming},
};

/// Everything that one attempt needs from its worker.
#[derive(Clone)]
pub(crate) struct TaskContext {
    pub(crate) world: World,
    pub(crate) files: Arc<dyn Files>,
    pub(crate) options: Arc<WorkerOptions>,
    /// The user of streaming programs, if not the worker's own.
    pub(crate) task_user: Option<TaskUser>,
    pub(crate) store: Arc<Store>,
    pub(crate) job: Arc<JobStore>,
    pub(crate) peers: Peers,
    /// The job's functions; `None` for a streaming job.
    pub(crate) native: Option<Job>,
    pub(crate) spec: Arc<JobSpec>,
    /// The job ID.
    pub(crate) job_id: u64,
    /// Memory budget for records. Further data spills to the local disk.
    pub(crate) memory: u64,
    pub(crate) monitor: Arc<AttemptMonitor>,
    /// Notified when a user function crashes with a signal.
    pub(crate) crashed: Arc<Notify>,
    /// Tracks the threads of user functions.
    pub(crate) threads: Arc<UserThreads>,
}

/// A user function crashed or did not return. Its thread holds its queue endpoints forever, so
/// callers must not wait for the other ends of those queues.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Aborted {
    #[error("the function crashed with {}{}", .0, signal_hint(.0))]
    Signal(&'static str),
    #[error(
        "the function made no progress for {} s and was abandoned (mapreduce.task.timeout)",
        .0.as_secs_f64()
    )]
    TimedOut(Duration),
    #[error("the attempt was cancelled and the function was abandoned")]
    Cancelled,
}

fn signal_hint(signal: &str) -> &'static str {
    if signal == "SIGABRT" { ": it ran out of memory or called abort" } else { "" }
}

impl TaskContext {
    /// Runs user code on a dedicated thread, guarding against crashes and hangs.
    pub(crate) async fn run_user_code<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Aborted> {
        let (thread, waiter) = self.threads.begin();
        let work = move || {
            let _thread = thread;
            work()
        };
        let timeout = self.spec.timeout;
        // After cancellation, wait only for the grace period.
        let cancelled = async {
            self.monitor.cancelled().await;
            self.world.clock.sleep(GRACE_PERIOD).await;
        };
        let aborted = tokio::select! {
            biased;
            done = self.world.run_user_code(work) => return done.map_err(|signal| {
                // The crashed thread keeps its memory, and each retry would lose as much again.
                if self.options.is_in_process && self.spec.skip == 0 && self.spec.skip_groups == 0 {
                    self.monitor.set_fatal();
                }
                self.crashed.notify_one();
                Aborted::Signal(signal)
            }),
            () = self.monitor.watchdog.timed_out(&self.world, timeout) => Aborted::TimedOut(timeout),
            () = cancelled => Aborted::Cancelled,
        };
        waiter.give_up();
        // If the function returns after all, its attempt must not continue.
        self.monitor.cancel();
        Err(aborted)
    }

    pub(crate) fn streaming(&self) -> Option<&Streaming> {
        self.spec.streaming()
    }

    /// The key order and partitioner of the job.
    pub(crate) fn route(&self) -> Route {
        match (&self.spec.shuffle, &self.native) {
            (Some(shuffle), _) => Route {
                order: shuffle.order.clone(),
                partition: Arc::new(shuffle.partitioner.clone()),
            },
            (None, Some(job)) => {
                let (partition, watchdog) = (job.partition.clone(), self.monitor.watchdog.clone());
                Route {
                    order: Order::Bytes,
                    partition: Arc::new(WatchedPartition { partition, watchdog }),
                }
            }
            (None, None) => Route { order: Order::Bytes, partition: Arc::new(Partitioner::Hadoop) },
        }
    }
}

/// The parameters of a map attempt.
#[derive(Clone, Debug)]
pub(crate) struct MapWork {
    pub(crate) map: u32,
    pub(crate) attempt: u32,
    pub(crate) pieces: Vec<crate::proto::Piece>,
    /// Temporary output path, used by jobs without reduces.
    pub(crate) temporary: String,
    /// Indexes of the records to skip, within the split.
    pub(crate) skip: Vec<u64>,
}

/// The parameters of a reduce attempt.
#[derive(Clone, Debug)]
pub(crate) struct ReduceWork {
    pub(crate) reduce: u32,
    pub(crate) attempt: u32,
    pub(crate) temporary: String,
    /// Indexes of the key groups to skip, within the partition.
    pub(crate) skip: Vec<u64>,
}

/// Converts an index among the records or groups that were not skipped to an index among all of
/// them. `skip` must be sorted.
pub(crate) fn original_index(number: u64, skip: &[u64]) -> u64 {
    skip.iter().fold(number, |number, skipped| number + u64::from(*skipped <= number))
}

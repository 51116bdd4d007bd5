//! One attempt of a task on a worker: what it needs, and how the two kinds of tasks do their work. Which
//! attempts are made, and where, is not known here.

pub(crate) mod collect;
pub(crate) mod fetch;
pub(crate) mod map;
pub(crate) mod merge;
pub(crate) mod reduce;
pub(crate) mod sink;

use std::{sync::Arc, time::Duration};

use tokio::sync::Notify;
use world::World;

use super::{
    abandoned::{GRACE, Left},
    monitor::Gauge,
    store::{JobStore, Store},
    watchdog::Spreads,
};
use crate::{
    api::Job,
    data::{
        files::Files,
        shuffle::order::{Order, Partitioner, Route},
    },
    protocol::{
        peers::Peers,
        spec::{JobSpec, Program},
        streaming::Streaming,
    },
};

/// What every attempt needs.
#[derive(Clone)]
pub(crate) struct Bench {
    pub(crate) world: World,
    pub(crate) files: Arc<dyn Files>,
    pub(crate) store: Arc<Store>,
    pub(crate) job: Arc<JobStore>,
    pub(crate) peers: Peers,
    /// The native job, if it is one.
    pub(crate) native: Option<Job>,
    pub(crate) spec: Arc<JobSpec>,
    /// The job's number.
    pub(crate) number: u64,
    /// Memory for records, beyond which the local disk is used.
    pub(crate) memory: u64,
    pub(crate) gauge: Arc<Gauge>,
    /// Told when a function was struck by a signal.
    pub(crate) damage: Arc<Notify>,
    /// The threads of functions.
    pub(crate) left: Arc<Left>,
}

/// A function of the job did what ends a process, or does not return. Its thread holds its ends of the queues forever:
/// nobody waits for those at the other ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Struck {
    #[error("the function was struck by {0}")]
    By(&'static str),
    #[error(
        "the function gave no sign of life for {} s, and was left behind (mapreduce.task.timeout)",
        .0.as_secs_f64()
    )]
    Silent(Duration),
    #[error("the attempt was given up, and the function left behind")]
    Unwanted,
}

impl Bench {
    /// Runs functions of the job on a thread.
    pub(crate) async fn foreign<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Struck> {
        let (thread, waits) = self.left.begin();
        let work = move || {
            let _thread = thread;
            work()
        };
        let timeout = self.spec.timeout;
        // Nobody waits long for one that is not wanted any more.
        let unwanted = async {
            self.gauge.cancelled().await;
            self.world.clock.sleep(GRACE).await;
        };
        let struck = tokio::select! {
            biased;
            done = self.world.foreign(work) => return done.map_err(|signal| {
                self.damage.notify_one();
                Struck::By(signal)
            }),
            () = self.gauge.turns.overdue(&self.world, timeout) => Struck::Silent(timeout),
            () = unwanted => Struck::Unwanted,
        };
        waits.give_up();
        // If it returns after all, it goes no further.
        self.gauge.cancel();
        Err(struck)
    }

    pub(crate) fn streaming(&self) -> Option<&Streaming> {
        match &self.spec.program {
            Program::Streaming(streaming) => Some(streaming),
            Program::Native { .. } => None,
        }
    }

    /// How records get from the maps to the reduces.
    pub(crate) fn route(&self) -> Route {
        match (&self.spec.shuffle, &self.native) {
            (Some(shuffle), _) => Route {
                order: shuffle.order.clone(),
                partition: Arc::new(shuffle.partitioner.clone()),
            },
            (None, Some(job)) => {
                let (partition, turns) = (job.partition.clone(), self.gauge.turns.clone());
                Route { order: Order::Bytes, partition: Arc::new(Spreads { partition, turns }) }
            }
            (None, None) => Route { order: Order::Bytes, partition: Arc::new(Partitioner::Hadoop) },
        }
    }
}

/// A map attempt.
#[derive(Clone, Debug)]
pub(crate) struct MapWork {
    pub(crate) map: u32,
    pub(crate) attempt: u32,
    pub(crate) pieces: Vec<crate::proto::Piece>,
    /// Where the output of a job without reduces goes.
    pub(crate) temporary: String,
    /// Records that are left out, by their number in the split.
    pub(crate) skip: Vec<u64>,
}

/// A reduce attempt.
#[derive(Clone, Debug)]
pub(crate) struct ReduceWork {
    pub(crate) reduce: u32,
    pub(crate) attempt: u32,
    pub(crate) temporary: String,
    /// Key groups that are left out, by their number in the partition.
    pub(crate) skip: Vec<u64>,
}

/// The number among all records or key groups of the one that came as `number` when those in `skip`, which are in order,
/// were left out.
pub(crate) fn among_all(number: u64, skip: &[u64]) -> u64 {
    skip.iter().fold(number, |number, skipped| number + u64::from(*skipped <= number))
}

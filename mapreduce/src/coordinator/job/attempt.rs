//! Converts scheduler decisions to worker RPCs, and worker replies to attempt outcomes.

use super::driver::JobDriver;
use crate::{
    coordinator::{
        output,
        scheduler::{Rules, Sizes, SlotState, WorkerNo},
    },
    data::counters::Counters,
    error::Error,
    proto::{self, CancelRequest, MapRequest, ReduceRequest, Source},
    protocol::{service::Service, task::Task},
};

/// The RPC that starts an attempt.
pub(super) enum AttemptRequest {
    Map(MapRequest),
    Reduce(ReduceRequest),
}

/// The outcome of an attempt.
pub(super) enum Outcome {
    Done {
        sizes: Sizes,
        counters: Counters,
        ranges: Vec<proto::RangeRead>,
    },
    Failed {
        reason: String,
        lost: Vec<(u32, u32)>,
        record: Option<u64>,
    },
    /// Every other attempt would fail with the same message.
    Fatal(String),
    /// The worker shut down before the attempt finished.
    Left,
    /// The worker was busy, and has returned the attempt before its start.
    Withdrawn,
    /// An input file cannot be read, so the job fails without a retry.
    BadInput(Error),
}

impl AttemptRequest {
    pub(super) fn map(
        job: &JobDriver,
        (worker, map, attempt): (WorkerNo, u32, u32),
        skip: Vec<u64>,
    ) -> Self {
        let pieces = job.splits[map as usize].pieces.clone();
        let if_idle = expects_idle_slot(job, worker, (Task::Map(map), attempt));
        let temporary = output::temporary(&job.spec, job.id, Task::Map(map), attempt);
        let (job, spec, term) = (job.id, job.encoded.clone(), job.term.0);
        Self::Map(MapRequest { job, map, attempt, spec, pieces, temporary, skip, term, if_idle })
    }

    pub(super) fn reduce(
        job: &JobDriver,
        (worker, reduce, attempt): (WorkerNo, u32, u32),
        skip: Vec<u64>,
    ) -> Self {
        let if_idle = expects_idle_slot(job, worker, (Task::Reduce(reduce), attempt));
        let scheduler = &job.machine.scheduler;
        let (sources, complete) = (scheduler.sources(reduce), scheduler.are_maps_done());
        let sources = self::sources(job, sources);
        let temporary = output::temporary(&job.spec, job.id, Task::Reduce(reduce), attempt);
        let (job, spec, term) = (job.id, job.encoded.clone(), job.term.0);
        Self::Reduce(ReduceRequest {
            job,
            reduce,
            attempt,
            sources,
            temporary,
            spec,
            term,
            complete,
            skip,
            if_idle,
        })
    }

    /// Runs the attempt on a worker. An error means that the worker was unreachable.
    pub(super) async fn run(self, service: &dyn Service) -> Result<Outcome, Error> {
        let (failed, output, lost, record) = match self {
            Self::Map(request) => {
                let reply = service.map(request).await?;
                if reply.left {
                    return Ok(Outcome::Left);
                }
                if reply.withdrawn {
                    return Ok(Outcome::Withdrawn);
                }
                if let Some(proto::BadInput { path, reason }) = reply.bad_input {
                    return Ok(Outcome::BadInput(Error::Input { path, reason }));
                }
                if reply.fatal {
                    return Ok(Outcome::Fatal(reply.failed));
                }
                let record = reply.record.checked_sub(1);
                let output = (Sizes::new(&reply.sizes), reply.counters, reply.ranges);
                (reply.failed, output, Vec::new(), record)
            }
            Self::Reduce(request) => {
                let reply = service.reduce(request).await?;
                if reply.left {
                    return Ok(Outcome::Left);
                }
                if reply.withdrawn {
                    return Ok(Outcome::Withdrawn);
                }
                if reply.fatal {
                    return Ok(Outcome::Fatal(reply.failed));
                }
                let lost = reply.lost.iter().map(|lost| (lost.map, lost.attempt)).collect();
                let group = reply.group.checked_sub(1);
                (reply.failed, (Sizes::default(), reply.counters, Vec::new()), lost, group)
            }
        };
        if !failed.is_empty() {
            return Ok(Outcome::Failed { reason: failed, lost, record });
        }
        let (sizes, counters, ranges) = output;
        Ok(Outcome::Done {
            sizes,
            ranges,
            counters: counters.as_ref().map(Counters::from).unwrap_or_default(),
        })
    }
}

/// Whether the scheduler has meant the attempt for an idle slot, and not for the worker's queue.
fn expects_idle_slot(job: &JobDriver, worker: WorkerNo, attempt: (Task, u32)) -> bool {
    let scheduler = &job.machine.scheduler;
    scheduler.rules() == Rules::Current
        && scheduler.slot_state(worker, attempt) == Some(SlotState::Held)
}

/// The state that a worker has reported for an attempt.
pub(super) fn slot_state(attempt: &proto::Attempt) -> Option<SlotState> {
    match attempt.slot() {
        proto::SlotState::Unknown => None,
        proto::SlotState::Held => Some(SlotState::Held),
        proto::SlotState::Queued => Some(SlotState::Queued),
        proto::SlotState::WaitsForMaps => Some(SlotState::WaitsForMaps),
    }
}

/// Converts the scheduler's map output locations to RPC form.
pub(super) fn sources(job: &JobDriver, sources: Vec<(WorkerNo, u32, u32, u64)>) -> Vec<Source> {
    let source = |(worker, map, attempt, size): (WorkerNo, u32, u32, u64)| Source {
        place: job.workers[worker.0 as usize].0.clone(),
        map,
        attempt,
        size,
    };
    sources.into_iter().map(source).collect()
}

pub(super) fn cancel((job, term): (u64, u64), task: Task, attempt: u32) -> CancelRequest {
    let (reduce, number) = match task {
        Task::Map(number) => (false, number),
        Task::Reduce(number) => (true, number),
    };
    CancelRequest { job, reduce, number, attempt, term, if_queued: false }
}

pub(super) fn task(reduce: bool, number: u32) -> Task {
    if reduce { Task::Reduce(number) } else { Task::Map(number) }
}

/// The progress of an attempt, from 0 to 1000.
pub(super) fn thousandths(attempt: &proto::Attempt) -> u32 {
    let all = attempt.all.max(1);
    (u128::from(attempt.read.min(all)) * 1000 / u128::from(all)) as u32
}

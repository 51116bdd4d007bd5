//! Queries that list, inspect and kill jobs through the workers. Each worker caches the last status
//! of its running jobs and reads finished jobs from the history.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    peers::{Peers, WorkerAddress},
    progress::JobStatus,
};
use crate::{error::Error, proto::JobRow};

/// A running or finished job, as reported by the workers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobInfo {
    /// The job ID.
    pub id: u64,
    /// The last reported status.
    pub view: JobStatus,
    /// Whether the job has finished.
    pub over: bool,
    /// Time since the last report, or since the job finished.
    pub age: Duration,
}

/// The standard error output of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// Address of the worker that ran the attempt.
    pub place: WorkerAddress,
    /// Task kind, task number and attempt, such as `m-00003-0`.
    pub label: String,
    /// The tail of the output.
    pub text: Vec<u8>,
}

impl From<JobRow> for JobInfo {
    fn from(row: JobRow) -> Self {
        Self {
            id: row.job,
            view: serde_json::from_slice(&row.view).unwrap_or_default(),
            over: row.over,
            age: Duration::from_millis(row.age_ms),
        }
    }
}

fn no_workers(workers: &[WorkerAddress]) -> Error {
    let addresses: Vec<_> = workers.iter().map(ToString::to_string).collect();
    Error::NoWorkers(addresses.join(", "))
}

/// Lists the running jobs.
///
/// # Errors
/// [`Error::NoWorkers`] if no worker replies.
pub async fn jobs(peers: &Peers, workers: &[WorkerAddress]) -> Result<Vec<JobInfo>, Error> {
    let mut known: BTreeMap<u64, JobInfo> = BTreeMap::new();
    let mut answered = false;
    for place in workers {
        let Ok(service) = peers.get(place) else { continue };
        let Ok(reply) = service.jobs(false).await else { continue };
        answered = true;
        for info in reply.jobs.into_iter().map(JobInfo::from) {
            // The most recent status wins.
            let entry = known.entry(info.id).or_insert_with(|| info.clone());
            if info.age < entry.age {
                *entry = info;
            }
        }
    }
    if answered { Ok(known.into_values().collect()) } else { Err(no_workers(workers)) }
}

/// Lists the recently finished jobs, oldest first. Any one worker can read the whole history.
///
/// # Errors
/// [`Error::NoWorkers`] if no worker replies.
pub async fn history(peers: &Peers, workers: &[WorkerAddress]) -> Result<Vec<JobInfo>, Error> {
    for place in workers {
        let Ok(service) = peers.get(place) else { continue };
        if let Ok(reply) = service.jobs(true).await {
            return Ok(reply.jobs.into_iter().map(JobInfo::from).collect());
        }
    }
    Err(no_workers(workers))
}

/// Finds the job whose hexadecimal ID starts with `name`. Hadoop's `job_` prefix and `_0001` suffix
/// are accepted.
///
/// # Errors
/// [`Error::NoJob`] unless exactly one job matches, or [`Error::NoWorkers`].
pub async fn find(peers: &Peers, workers: &[WorkerAddress], name: &str) -> Result<JobInfo, Error> {
    let digits = name.trim_start_matches("job_").trim_end_matches("_0001");
    let mut all = history(peers, workers).await?;
    let finished: BTreeSet<_> = all.iter().map(|job| job.id).collect();
    // The history overrides a worker that still lists the job as running.
    all.extend(jobs(peers, workers).await?.into_iter().filter(|job| !finished.contains(&job.id)));
    let mut matching = all.into_iter().filter(|job| format!("{:016x}", job.id).starts_with(digits));
    match (matching.next(), matching.next()) {
        (Some(only), None) if !digits.is_empty() => Ok(only),
        _ => Err(Error::NoJob(name.to_owned())),
    }
}

/// Asks a job's coordinator to stop the job and remove its output.
///
/// # Errors
/// [`Error::NoJob`] if no worker knows the job.
pub async fn kill(peers: &Peers, workers: &[WorkerAddress], id: u64) -> Result<(), Error> {
    let mut known = false;
    for place in workers {
        if let Ok(service) = peers.get(place) {
            known |= service.kill(id).await.unwrap_or(false);
        }
    }
    if known { Ok(()) } else { Err(Error::NoJob(format!("{id:016x}"))) }
}

/// Collects the standard error output of a job: finished attempts from the history, and running
/// attempts from the reachable workers.
///
/// # Errors
/// [`Error::NoWorkers`] if no worker replies.
pub async fn logs(peers: &Peers, workers: &[WorkerAddress], id: u64) -> Result<Vec<Log>, Error> {
    let mut logs: BTreeMap<(String, WorkerAddress), Log> = BTreeMap::new();
    let mut read_history = false;
    for place in workers {
        let Ok(service) = peers.get(place) else { continue };
        let mut received = Vec::new();
        if !read_history && let Ok(reply) = service.logs(id, true).await {
            read_history = true;
            received = reply.logs;
        }
        if let Ok(reply) = service.logs(id, false).await {
            received.extend(reply.logs);
        }
        for log in received {
            let place = if log.place.is_empty() { place.clone() } else { WorkerAddress(log.place) };
            let key = (log.label.clone(), place.clone());
            logs.entry(key).or_insert(Log { place, label: log.label, text: log.text });
        }
    }
    if read_history || !logs.is_empty() {
        Ok(logs.into_values().collect())
    } else {
        Err(no_workers(workers))
    }
}

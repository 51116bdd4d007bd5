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
use crate::protocol::history::Stored;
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
        ListedJob::from(row).info
    }
}

impl From<JobRow> for ListedJob {
    fn from(row: JobRow) -> Self {
        let Stored { view, uid } = serde_json::from_slice(&row.view).unwrap_or_default();
        let age = Duration::from_millis(row.age_ms);
        Self { info: JobInfo { id: row.job, view, over: row.over, age }, uid }
    }
}

/// A job with its user.
#[derive(Clone, Debug)]
pub struct ListedJob {
    /// The job.
    pub info: JobInfo,
    /// `None` if a release up to 0.4.0 has run it.
    pub uid: Option<u32>,
}

impl ListedJob {
    /// When the job was submitted, if this was listed at `now`. Both are in seconds since 1970.
    #[must_use]
    pub fn started(&self, now: i64) -> i64 {
        let since = self.info.age.saturating_add(self.info.view.progress.elapsed);
        now.saturating_sub_unsigned(since.as_secs())
    }

    /// Whether it has failed because a user has killed it.
    #[must_use]
    pub fn is_killed(&self) -> bool {
        self.info.view.reason == Error::Killed.to_string()
    }
}

fn infos(jobs: Vec<ListedJob>) -> Vec<JobInfo> {
    jobs.into_iter().map(|job| job.info).collect()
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
    running_jobs(peers, workers).await.map(infos)
}

/// See [`jobs`].
///
/// # Errors
/// As there.
pub async fn running_jobs(
    peers: &Peers,
    workers: &[WorkerAddress],
) -> Result<Vec<ListedJob>, Error> {
    let mut known: BTreeMap<u64, ListedJob> = BTreeMap::new();
    let mut answered = false;
    for place in workers {
        let Ok(service) = peers.get(place) else { continue };
        let Ok(reply) = service.jobs(false).await else { continue };
        answered = true;
        for job in reply.jobs.into_iter().map(ListedJob::from) {
            // The most recent status wins.
            let entry = known.entry(job.info.id).or_insert_with(|| job.clone());
            if job.info.age < entry.info.age {
                *entry = job;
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
    finished_jobs(peers, workers).await.map(infos)
}

/// See [`history`].
///
/// # Errors
/// As there.
pub async fn finished_jobs(
    peers: &Peers,
    workers: &[WorkerAddress],
) -> Result<Vec<ListedJob>, Error> {
    for place in workers {
        let Ok(service) = peers.get(place) else { continue };
        if let Ok(reply) = service.jobs(true).await {
            return Ok(reply.jobs.into_iter().map(ListedJob::from).collect());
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
    find_job(peers, workers, name).await.map(|job| job.info)
}

/// See [`find`].
///
/// # Errors
/// As there.
pub async fn find_job(
    peers: &Peers,
    workers: &[WorkerAddress],
    name: &str,
) -> Result<ListedJob, Error> {
    let digits = name.trim_start_matches("job_").trim_end_matches("_0001");
    let mut all = finished_jobs(peers, workers).await?;
    let finished: BTreeSet<_> = all.iter().map(|job| job.info.id).collect();
    // The history overrides a worker that still lists the job as running.
    all.extend(
        running_jobs(peers, workers)
            .await?
            .into_iter()
            .filter(|it| !finished.contains(&it.info.id)),
    );
    let mut matching =
        all.into_iter().filter(|it| format!("{:016x}", it.info.id).starts_with(digits));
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

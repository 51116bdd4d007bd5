//! Queries that list, inspect and kill jobs through the workers. Each worker caches the last status
//! of its running jobs and reads finished jobs from the history. Workers are asked at the same time, so
//! that any number of stalled ones costs one timeout.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::ready,
    stream::{self, BoxStream},
};
use serde::{Deserialize, Serialize};
use world::World;

use super::{
    peers::{Peers, WorkerAddress},
    progress::JobStatus,
    service::Service,
};
use crate::protocol::history::{Stored, decode_status};
use crate::{error::Error, proto::JobRow};

/// The most workers that a query waits for at a time.
const MAX_CONCURRENT_CALLS: usize = 256;
/// A prompt worker answers within twice the time of the first, or at most this much later.
const MIN_GRACE: Duration = Duration::from_millis(250);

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
        let Stored { view, uid } = decode_status(&row.view);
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

/// Makes a `call` to each worker. Yields the replies as they arrive, and omits the errors.
fn ask_each<'a, T: Send + 'a, F: Future<Output = Result<T, Error>> + Send + 'a>(
    peers: &Peers,
    workers: &[WorkerAddress],
    call: impl Fn(Arc<dyn Service>) -> F,
) -> BoxStream<'a, (WorkerAddress, T)> {
    let start = |place: &WorkerAddress| {
        let (place, reply) = (place.clone(), call(peers.get(place).ok()?));
        Some(reply.map(|reply| Some((place, reply.ok()?))).boxed())
    };
    let calls: Vec<_> = workers.iter().filter_map(start).collect();
    stream::iter(calls).buffer_unordered(MAX_CONCURRENT_CALLS).filter_map(ready).boxed()
}

/// The workers that answer, the fastest first.
fn greet(peers: &Peers, workers: &[WorkerAddress]) -> BoxStream<'static, WorkerAddress> {
    let replies = ask_each(peers, workers, |service| async move { service.hello().await });
    replies.map(|(place, _)| place).boxed()
}

/// The workers that answer at about the same time as the first. Each of a job's workers knows the job,
/// so a query about one job can try these first, and then waits for no stalled worker.
pub async fn prompt_workers(
    world: &World,
    peers: &Peers,
    workers: &[WorkerAddress],
) -> Vec<WorkerAddress> {
    let (started, mut replies) = (world.clock.now(), greet(peers, workers));
    let first = replies.next().await;
    let grace = world.clock.now().since(started).max(MIN_GRACE);
    stream::iter(first).chain(replies.take_until(world.clock.sleep(grace))).collect().await
}

/// Makes a `call` that reads the history. Any worker can serve it, so it goes to one that answers.
async fn ask_one<T, F: Future<Output = Result<T, Error>>>(
    peers: &Peers,
    workers: &[WorkerAddress],
    call: impl Fn(Arc<dyn Service>) -> F,
) -> Result<(WorkerAddress, T), Error> {
    let (mut responsive, mut error) = (greet(peers, workers), no_workers(workers));
    while let Some(place) = responsive.next().await {
        match call(peers.get(&place)?).await {
            Ok(reply) => return Ok((place, reply)),
            Err(failure) => error = failure,
        }
    }
    Err(error)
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
    let mut replies = ask_each(peers, workers, |service| async move { service.jobs(false).await });
    while let Some((_, reply)) = replies.next().await {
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
    let reply = ask_one(peers, workers, |service| async move { service.jobs(true).await }).await;
    let (_, reply) = reply?;
    Ok(reply.jobs.into_iter().map(ListedJob::from).collect())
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
    let mut all = finished_jobs(peers, workers).await?;
    let finished: BTreeSet<_> = all.iter().map(|job| job.info.id).collect();
    // The history overrides a worker that still lists the job as running.
    all.extend(
        running_jobs(peers, workers)
            .await?
            .into_iter()
            .filter(|it| !finished.contains(&it.info.id)),
    );
    only_match(all, name)
}

/// Like [`find_job`], among the running jobs. Unlike the history, those are known without any lock.
///
/// # Errors
/// As there.
pub async fn find_running_job(
    peers: &Peers,
    workers: &[WorkerAddress],
    name: &str,
) -> Result<ListedJob, Error> {
    only_match(running_jobs(peers, workers).await?, name)
}

fn only_match(all: Vec<ListedJob>, name: &str) -> Result<ListedJob, Error> {
    let digits = name.trim_start_matches("job_").trim_end_matches("_0001");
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
    let replies = ask_each(peers, workers, |service| async move { service.kill(id).await });
    let replies: Vec<_> = replies.collect().await;
    if replies.iter().any(|(_, is_known)| *is_known) {
        Ok(())
    } else {
        Err(Error::NoJob(format!("{id:016x}")))
    }
}

/// Collects the standard error output of a job: finished attempts from the history, and running
/// attempts from the reachable workers.
///
/// # Errors
/// [`Error::NoWorkers`] if no worker replies.
pub async fn logs(peers: &Peers, workers: &[WorkerAddress], id: u64) -> Result<Vec<Log>, Error> {
    let saved = ask_one(peers, workers, |service| async move { service.logs(id, true).await });
    let live = ask_each(peers, workers, |service| async move { service.logs(id, false).await });
    let saved = saved.await.ok();
    let has_history = saved.is_some();
    let mut replies = stream::iter(saved).chain(live);
    let mut logs: BTreeMap<(String, WorkerAddress), Log> = BTreeMap::new();
    while let Some((sender, reply)) = replies.next().await {
        for log in reply.logs {
            let place =
                if log.place.is_empty() { sender.clone() } else { WorkerAddress(log.place) };
            let key = (log.label.clone(), place.clone());
            logs.entry(key).or_insert(Log { place, label: log.label, text: log.text });
        }
    }
    if has_history || !logs.is_empty() {
        Ok(logs.into_values().collect())
    } else {
        Err(no_workers(workers))
    }
}

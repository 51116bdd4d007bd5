//! Submits a MapReduce job to the cluster's workers, or to workers in this process.

mod user;

use std::{path::PathBuf, sync::Arc, time::Duration};

use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use mapreduce::{
    JobRegistry, Peers, Program, Submission, Summary, Watch, Worker, WorkerAddress, WorkerOptions,
};
use runtime::{session::ClientIdentity, signals};
use wire::rights::MAIN_VOLUME;
use world::World;

pub use self::user::current_user;
use crate::{proxy, workers};

/// The default number of workers of a local job.
const DEFAULT_LOCAL_WORKERS: u32 = 2;

/// After user code has crashed with a signal, how long to wait for the report that names the
/// record.
const CRASH_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an interrupted job may take to delete its output.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between kill requests. They are repeated because the workers may not know the job yet.
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Where a job runs.
pub enum Target {
    /// On local files, with this many workers in this process.
    Local(u32),
    /// On a cluster's files, with `local_workers` workers in this process, or else with the
    /// cluster's workers.
    Cluster {
        /// The cluster and the volume.
        client: Box<Client>,
        /// The number of workers in this process.
        local_workers: Option<u32>,
    },
}

impl Target {
    /// Without a `client`, the job runs on local files.
    pub fn new(client: Option<Client>, local_workers: Option<u32>) -> Self {
        match client {
            Some(client) => Self::Cluster { client: Box::new(client), local_workers },
            None => Self::Local(local_workers.unwrap_or(DEFAULT_LOCAL_WORKERS)),
        }
    }
}

/// Runs a job to its end. Its progress appears in `watch`.
pub(crate) async fn run(
    world: &World,
    target: Target,
    mut submission: Submission,
    timeout: Duration,
    watch: &Watch,
) -> Outcome<Summary> {
    match target {
        Target::Local(workers) => {
            let job = run_local(world, workers, submission, watch);
            kill_on_interrupt(world, watch, job).await
        }
        Target::Cluster { client, mut local_workers } => {
            submission.spec.user = current_user();
            let is_portable = local_workers.is_none() && !is_custom(&submission);
            if is_portable && client::tls::lacks_key_access(&client) {
                return proxy::submit(&client, submission, timeout, watch).await;
            }
            if local_workers.is_none() {
                local_workers = substitute_workers(world, &client, timeout).await?;
            }
            let job = on_cluster(world, &client, local_workers, submission, timeout, watch);
            match local_workers {
                Some(_) => kill_on_interrupt(world, watch, job).await,
                None => job.await,
            }
        }
    }
}

/// For a named volume without workers, the number of workers to run in this process.
async fn substitute_workers(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Option<u32>> {
    let volume = client.volume();
    if volume == MAIN_VOLUME || !workers::known_workers_of(world, client, timeout).await?.is_empty()
    {
        return Ok(None);
    }
    tracing::warn!("volume {volume} has no workers, so the job runs in this process");
    Ok(Some(
        std::thread::available_parallelism().map_or(DEFAULT_LOCAL_WORKERS, |it| it.get() as u32),
    ))
}

/// Runs a job whose workers are in this process. On SIGINT or SIGTERM, kills the job so that it
/// deletes its output. A job on the cluster's workers needs none of this: it survives its
/// submitter.
async fn kill_on_interrupt(
    world: &World,
    watch: &Watch,
    job: impl Future<Output = Outcome<Summary>>,
) -> Outcome<Summary> {
    let mut job = std::pin::pin!(job);
    tokio::select! {
        biased;
        result = &mut job => return result,
        interrupted = signals::interrupted() => interrupted?,
    }
    let interrupted = |what: &str| Err(Failure::new(Kind::Interrupted, what));
    // A job without workers has not created anything.
    let Some(running) = watch.crew.borrow().clone() else {
        return interrupted("the job was interrupted before it started");
    };
    let killing = async {
        loop {
            if let Err(error) = mapreduce::kill(&running.peers, &running.workers, running.job).await
            {
                tracing::debug!(%error, "cannot kill the interrupted job; retrying");
            }
            world.clock.sleep(KILL_RETRY_INTERVAL).await;
        }
    };
    let ending = async {
        tokio::select! {
            biased;
            result = &mut job => Some(result),
            () = killing => None,
            // A second signal cancels the wait.
            _ = signals::interrupted() => None,
        }
    };
    match world.until(world.clock.now() + CLEANUP_TIMEOUT, ending).await {
        // The job finished just before the kill request.
        Ok(Some(Ok(summary))) => Ok(summary),
        Ok(Some(Err(_))) => interrupted("the job was interrupted; its output was deleted"),
        Ok(None) | Err(_) => interrupted(
            "the job was interrupted and did not stop in time: delete its output directory \
             manually",
        ),
    }
}

/// Whether the job's functions are those of a user's job binary.
fn is_custom(submission: &Submission) -> bool {
    matches!(&submission.spec.program, Program::Native { name, arguments }
        if JobRegistry::builtin().build(name, arguments).is_err())
}

/// Coordinates a job of the user in its spec, with the node's key.
pub(crate) async fn on_cluster(
    world: &World,
    config: &Client,
    local_workers: Option<u32>,
    mut submission: Submission,
    timeout: Duration,
    watch: &Watch,
) -> Outcome<Summary> {
    let volume = config.volume();
    if volume != MAIN_VOLUME {
        submission.spec = submission.spec.with_volume(volume);
    }
    let mut addresses: Vec<WorkerAddress> = config
        .workers
        .iter()
        .filter(|_| volume == MAIN_VOLUME)
        .map(|peer| WorkerAddress::from(&peer.address))
        .collect();
    // Only the listed workers are known to contain the functions of a user's job binary.
    let discovers = local_workers.is_none() && (!is_custom(&submission) || addresses.is_empty());
    if discovers {
        addresses = workers::worker_addresses(world, config, timeout).await?;
    }
    let mut options = ClientIdentity::tool("mr").options(world, timeout);
    options.outage_policy(workers::outage_policy());
    // A lender cannot close until its borrowers have answered, and a worker may have stalled.
    let mut config = config.clone();
    config.cache.loans = false;
    let client = options.open_config(world, &config).await?;
    user::limit_to_certificate(world, &mut submission.spec.user);
    let peers = Peers::new(world, Some(client.access().me));
    let job_cluster = workers::job_cluster(client.fs().clone(), client.registry(), peers, volume);
    let scratch = Scratch::new(world);
    let mut workers = Vec::new();
    if let Some(count) = local_workers {
        let setup = (submission.programs.clone(), WorkerOptions::default().with_volume(volume));
        workers = mapreduce::start_local_workers(world, &job_cluster, (&scratch.0, count), setup)
            .await
            .or_fail(Kind::Failed, || "cannot start workers".into())?;
        addresses = workers.iter().map(|worker| worker.place().clone()).collect();
    }
    let mut job = std::pin::pin!(match discovers {
        true => mapreduce::run_with_discovery(world, &job_cluster, &addresses, submission, watch)
            .left_future(),
        false => mapreduce::run(world, &job_cluster, &addresses, submission, watch).right_future(),
    });
    let result = tokio::select! {
        biased;
        // Do not close the file system: the crash may have corrupted its cache.
        () = any_crashed(&workers) => return Err(crash_failure(world, watch, job).await),
        result = &mut job => mapreduce::check_local_workers(result, &workers, watch),
    };
    drop(workers);
    client.disconnect().await?;
    job_outcome(result)
}

/// Waits until user code has crashed with a signal on one of this process's workers.
async fn any_crashed(workers: &[Arc<Worker>]) {
    let mut all: FuturesUnordered<_> =
        workers.iter().map(|worker| worker.wait_for_crash()).collect();
    if all.next().await.is_none() {
        std::future::pending::<()>().await;
    }
}

/// Builds the error for a crash in user code. Waits briefly for the job's coordinator to report
/// which record caused it.
async fn crash_failure(world: &World, watch: &Watch, job: impl Future) -> Failure {
    let mut page = watch.page.subscribe();
    let reported = async {
        tokio::select! {
            _ = page.wait_for(|view| !view.failures.is_empty()) => {}
            _ = job => {}
        }
    };
    let _ = world.until(world.clock.now() + CRASH_REPORT_TIMEOUT, reported).await;
    let reason = watch.page.borrow().failures.last().map(|failed| failed.reason.clone());
    let reason = reason.unwrap_or_else(|| "user code crashed with a signal".to_owned());
    Failure::new(
        Kind::Failed,
        format!(
            "the job was aborted because this process's memory may be corrupted: {reason}; \
             delete its output directory, and use --remote with --skip or --skip-groups to \
             skip such records or keys"
        ),
    )
}

fn job_outcome(result: Result<Summary, mapreduce::Error>) -> Outcome<Summary> {
    result
        .map_err(|error| Failure::from_error(error_kind(&error), error))
        .map_err(|failure| failure.context("the job failed"))
}

/// A directory for the map output of this process's workers. It is deleted on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new(world: &World) -> Self {
        let name =
            format!("plumeria-mr-{}-{:08x}", std::process::id(), world.rng().next_u64() as u32);
        Self(std::env::temp_dir().join(name))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

async fn run_local(
    world: &World,
    workers: u32,
    submission: Submission,
    watch: &Watch,
) -> Outcome<Summary> {
    let scratch = Scratch::new(world);
    job_outcome(mapreduce::run_local(world, (&scratch.0, workers), submission, watch).await)
}

/// The category of a job's error.
pub fn error_kind(error: &mapreduce::Error) -> Kind {
    match error {
        mapreduce::Error::Spec(_) | mapreduce::Error::NoJob(_) => Kind::Usage,
        mapreduce::Error::NoWorkers(_) => Kind::Unreachable,
        _ => Kind::Failed,
    }
}

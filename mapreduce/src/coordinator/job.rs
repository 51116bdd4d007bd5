//! Runs a job from submission to `_SUCCESS`: plans the splits, drives the state machine, and
//! commits the output.
//!
//! With an election ([`Cluster::ballots`]), every event is journaled, and a standby can [`resume`]
//! the job after its coordinator dies.

mod attempt;
mod cleanup;
mod commit;
mod discovery;
mod driver;
mod feed;
mod pings;
mod planning;
mod standbys;
mod status;
pub(crate) mod warnings;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use world::World;

use super::{
    journal::{Begin, Entry, Journal},
    machine::StateMachine,
    output::{self, Upload},
    scheduler::Event,
};
use crate::{
    api::JobRegistry,
    data::{
        counters::Counters,
        files::{locks, user},
    },
    error::Error,
    protocol::{
        cluster::Cluster,
        election::{Candidacy, Term},
        peers::{Peers, WorkerAddress},
        progress::{JobStatus, Phase, Progress, Skip},
        spec::JobSpec,
    },
};
pub(crate) use cleanup::notify_workers_of_end;
use driver::JobDriver;
use planning::Planner;

/// How long the submitter of a job tries to save its history and remove its temporary files.
/// A stalled worker may hold a lock for a lease, so a standby does what is left after this time.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Who coordinates a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A user waits for this process.
    Submitter,
    Successor,
}

/// Everything needed to submit a job.
#[derive(Clone, Debug)]
pub struct Submission {
    /// The job spec.
    pub spec: JobSpec,
    /// Files that the tasks need.
    pub uploads: Vec<Upload>,
    /// The native jobs that the spec may refer to.
    pub programs: JobRegistry,
}

/// The workers of a job.
#[derive(Clone)]
pub struct WorkerSet {
    /// The job ID.
    pub job: u64,
    /// Connections to the workers.
    pub peers: Peers,
    /// Addresses of the workers.
    pub workers: Vec<WorkerAddress>,
}

/// Channels on which a running job publishes its state.
#[derive(Clone, Default)]
pub struct Watch {
    /// The progress summary, for a progress bar.
    pub progress: watch::Sender<Progress>,
    /// The full status, for the status page.
    pub page: watch::Sender<JobStatus>,
    /// The job's ID and workers, for fetching logs or killing the job. Set once the job has
    /// started.
    pub crew: watch::Sender<Option<WorkerSet>>,
}

/// The path to use for an [`Upload`] in a job spec. On submission, the path is rewritten to a
/// job-specific directory under `output`.
#[must_use]
pub fn upload_path(output: &str, name: &str) -> String {
    output::upload_path(output, name)
}

/// The result of a successful job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// The final counters.
    pub counters: Counters,
    /// Number of map tasks.
    pub maps: u32,
    /// Number of reduce tasks.
    pub reduces: u32,
    /// Number of failed attempts.
    pub failures: u32,
    /// Number of backup attempts started, and number that finished first.
    pub backups: (u32, u32),
    /// The skipped records and key groups.
    pub skips: Vec<Skip>,
    /// Time from submission to `_SUCCESS`.
    pub elapsed: Duration,
}

/// Runs a job on `workers` and publishes its progress through `watch`.
///
/// # Errors
/// If the spec, input or output is invalid, or a task fails too often. The output directory is then
/// removed. [`Error::Deposed`] means that the job continues under another coordinator.
#[world::compile_once]
pub async fn run(
    world: &World,
    cluster: &Cluster,
    workers: &[WorkerAddress],
    submission: Submission,
    watch: &Watch,
) -> Result<Summary, Error> {
    submit(world, cluster, (workers, false), submission, watch).await
}

/// Like [`run`], but also uses the workers that [`Cluster::ballots`] reports as registered, at any
/// time during the job.
///
/// # Errors
/// As [`run`].
#[world::compile_once]
pub async fn run_with_discovery(
    world: &World,
    cluster: &Cluster,
    workers: &[WorkerAddress],
    submission: Submission,
    watch: &Watch,
) -> Result<Summary, Error> {
    submit(world, cluster, (workers, true), submission, watch).await
}

async fn submit(
    world: &World,
    cluster: &Cluster,
    (workers, discovers): (&[WorkerAddress], bool),
    submission: Submission,
    watch: &Watch,
) -> Result<Summary, Error> {
    watch.progress.send_replace(Progress::default());
    let started = world.clock.now();
    let Submission { mut spec, uploads, programs } = submission;
    spec.check()?;
    if workers.is_empty() {
        return Err(Error::NoWorkers("none is configured".to_owned()));
    }
    let files = user::for_user(&cluster.files, &spec.user);
    let failed = |error| Error::files(format!("checking the output {}", spec.output), error);
    if files.stat(&spec.output).await.map_err(failed)?.is_some() {
        return Err(Error::OutputExists(spec.output));
    }
    let planner = Planner {
        world,
        files: &files,
        peers: &cluster.peers,
        workers,
        programs: &programs,
        progress: &watch.progress,
    };
    let splits = planner.plan(&mut spec).await?;
    let id = world.rng().next_u64();
    output::rewrite_upload_paths(&mut spec, id);
    let crew = WorkerSet { job: id, peers: cluster.peers.clone(), workers: workers.to_vec() };
    watch.crew.send_replace(Some(crew));
    let candidacy = match &cluster.ballots {
        Some(election) => {
            Some(election.stand(id, &format!("job {}", spec.name), &spec.output).await?)
        }
        None => None,
    };
    let term = candidacy.as_ref().map(|candidacy| candidacy.term()).unwrap_or_default();
    let addresses = workers.iter().map(|place| place.0.clone()).collect();
    let output = spec.output.clone();
    let begin = Begin { discovers, ..Begin::new(id, spec.encode(), splits, addresses) };
    let machine = StateMachine::new(&spec, &begin);
    let mut job = JobDriver::new(world, cluster, (spec, begin), machine, term);
    job.since = started;
    let done = match locks::without_prefetch(prepare_output(&mut job, uploads)).await {
        Ok(()) => run_to_completion(job, watch, Role::Submitter, Ok(Vec::new())).await,
        Err(error) => Err(error),
    };
    if let Some(candidacy) = candidacy {
        step_down(cluster, candidacy, (&output, id)).await;
    }
    done
}

/// Ends a coordinator's candidacy. If the job needs more work or cleanup, its election node stays,
/// so that another candidate or an orphan scan picks the job up.
pub(crate) async fn step_down(
    cluster: &Cluster,
    candidacy: Box<dyn Candidacy>,
    (output, job): (&str, u64),
) {
    if locks::without_prefetch(output::has_leftovers(cluster.files.as_ref(), output, job)).await {
        candidacy.withdraw().await;
    } else {
        candidacy.resign().await;
    }
}

/// Continues a job from a state machine that has replayed the journals up to the given position.
pub(crate) async fn resume(
    world: &World,
    cluster: &Cluster,
    term: Term,
    (begin, machine, (after, length)): (Begin, StateMachine, (Term, u64)),
) -> Result<Summary, Error> {
    let spec = JobSpec::decode(&begin.spec)?;
    let files = user::for_user(&cluster.files, &spec.user);
    output::ensure_marker(files.as_ref(), &spec.output, begin.job).await?;
    let first = Entry::Continued { after, length };
    let journal = Journal::create(&files, &spec.output, term, &first).await?;
    let mut job = JobDriver::new(world, cluster, (spec, begin), machine, term);
    job.journal = Some(journal.publish_to(&job.state.recent));
    let first = job.connect_workers().await.map(|()| vec![Event::Resumed]);
    run_to_completion(job, &Watch::default(), Role::Successor, first).await
}

/// Recruits a standby, then creates the output directory and journal. In this order, a job only
/// becomes visible once a standby can resume it.
async fn prepare_output(job: &mut JobDriver, uploads: Vec<Upload>) -> Result<(), Error> {
    let files = job.files();
    let output = job.spec.output.clone();
    let staging = output::staging(&output, job.id);
    let prepared = async {
        job.connect_workers().await?;
        output::prepare(files.as_ref(), &output, job.id, uploads).await?;
        if job.is_journaled() {
            let first = job.first_entry();
            let journal = Journal::create(&files, &staging, job.term, &first).await?;
            job.journal = Some(journal.moved_to(&output).publish_to(&job.state.recent));
        }
        output::publish(files.as_ref(), &staging, &output).await
    };
    let prepared = prepared.await;
    if prepared.is_err() {
        job.stop();
        match output::remove_staging(files.as_ref(), &output, job.id).await {
            Ok(()) => job.end().await,
            // A standby will remove the directory.
            Err(error) => {
                tracing::warn!(%error, staging, "cannot remove the job's staging directory");
            }
        }
    }
    prepared
}

/// Drives a job to completion and cleans up. `first` holds the initial events or a startup error.
async fn run_to_completion(
    mut job: JobDriver,
    watch: &Watch,
    role: Role,
    first: Result<Vec<Event>, Error>,
) -> Result<Summary, Error> {
    let files = job.files();
    let driven = async {
        job.drive(watch, first?).await?;
        locks::without_prefetch(job.finish(watch)).await
    };
    let finished = match driven.await {
        Err(error) => {
            let (files, output) = (files.as_ref(), &job.spec.output);
            Err(output::explain_failure(files, (output, job.id), error).await)
        }
        done => done,
    };
    let last = if finished.is_ok() { Phase::Done } else { Phase::Failed };
    job.state.reason = finished.as_ref().err().map(ToString::to_string).unwrap_or_default();
    job.publish_status(last, watch);
    job.stop();
    // The job's files now belong to another coordinator.
    if matches!(finished, Err(Error::Deposed)) {
        return finished;
    }
    let removed = clean_up(&job, role, finished.is_ok()).await;
    if removed.is_none() {
        tracing::warn!("the job is over, but its cleanup is slow; a worker will finish that");
    }
    if let Some(Err(error)) = &removed {
        tracing::warn!(%error, "cannot clean up after the job");
    }
    // A failed cleanup means that the session is lost. Keep the standbys, so one can clean up.
    if matches!(removed, Some(Ok(()))) || !job.is_journaled() {
        job.end().await;
    }
    if let Some(journal) = job.journal.take() {
        journal.close().await;
    }
    finished
}

/// Saves the history and removes the job's temporary files. `None` if that is left to a standby.
async fn clean_up(job: &JobDriver, role: Role, has_succeeded: bool) -> Option<Result<(), Error>> {
    let (files, output) = (job.files(), &job.spec.output);
    // The history is saved before the journal is removed, because until then a standby can take over.
    if !has_succeeded {
        // These steps are never left to a standby. It would resume the job, and the job could not be
        // submitted again meanwhile.
        job.save_history().await;
        if let Err(error) = output::retract(files.as_ref(), output, job.id).await {
            return Some(Err(error));
        }
    }
    let cleaning = async {
        if has_succeeded {
            job.save_history().await;
        }
        locks::without_prefetch(output::clean_up(files.as_ref(), output, job.id)).await
    };
    if role == Role::Submitter && job.has_remote_standby() {
        job.world.until(job.world.clock.now() + CLEANUP_TIMEOUT, cleaning).await.ok()
    } else {
        Some(cleaning.await)
    }
}

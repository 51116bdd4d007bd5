//! Wires workers and coordinators together: gives each worker its standby coordinators, and runs
//! jobs on in-process workers.

use std::{path::Path, sync::Arc};

use world::World;

use crate::{
    api::JobRegistry,
    coordinator::{
        failover::standby::Standbys,
        job::{self, Submission, Summary, Watch},
    },
    data::files::local::LocalFiles,
    error::Error,
    protocol::{
        cluster::Cluster,
        peers::{Peers, WorkerAddress},
    },
    worker::{Config, Worker, options::WorkerOptions},
};

/// Memory per attempt of an in-process worker.
const ATTEMPT_MEMORY: u64 = 256 << 20;

impl Worker {
    /// Starts a worker that uses the file system of `cluster`, and registers it with the cluster's
    /// peers as `config.place`.
    ///
    /// # Errors
    /// If `config.dir` cannot be prepared.
    #[world::compile_once]
    pub async fn open(
        world: &World,
        cluster: &Cluster,
        config: Config,
        options: WorkerOptions,
    ) -> Result<Arc<Self>, Error> {
        let (name, is_secured) = (config.place.0.clone(), options.is_secured);
        let standbys = || Standbys::new(world, cluster, &name, is_secured);
        Self::with_standbys(world, cluster, (config, options), standbys).await
    }

    /// Continues with the files and the election of `cluster`, after the previous session has ended.
    /// Running attempts are aborted, and jobs see a worker that has restarted.
    pub fn rejoin(&self, cluster: &Cluster) {
        let name = &self.place().0;
        self.replace_session(cluster, |world, is_secured| {
            Standbys::new(world, cluster, name, is_secured)
        });
    }
}

/// Runs a job on local files with `workers` in-process workers. Map output goes to the directory
/// `scratch`, which the caller removes afterwards.
///
/// # Errors
/// As for [`crate::run`].
#[world::compile_once]
pub async fn run_local(
    world: &World,
    (scratch, workers): (&Path, u32),
    submission: Submission,
    watch: &Watch,
) -> Result<Summary, Error> {
    let cluster = Cluster {
        files: Arc::new(LocalFiles::new(world)),
        peers: Peers::new(world, None),
        ballots: None,
    };
    let programs = submission.programs.clone();
    let workers = start_local_workers(
        world,
        &cluster,
        (scratch, workers),
        (programs, WorkerOptions::default()),
    )
    .await?;
    let addresses: Vec<_> = workers.iter().map(|worker| worker.place().clone()).collect();
    let result = job::run(world, &cluster, &addresses, submission, watch).await;
    check_local_workers(result, &workers, watch)
}

/// Passes on the result of a job that ran on in-process workers, but reports [`Error::Clogged`] if
/// the workers stopped because the job's functions hung.
///
/// # Errors
/// If the job failed.
pub fn check_local_workers(
    result: Result<Summary, Error>,
    workers: &[Arc<Worker>],
    watch: &Watch,
) -> Result<Summary, Error> {
    match result {
        Err(Error::NoWorkers(_))
            if workers.iter().any(|worker| worker.has_too_many_hung_threads()) =>
        {
            let latest = watch.page.borrow().failures.last().map(|failure| failure.reason.clone());
            Err(Error::Clogged(latest.unwrap_or_default()))
        }
        result => result,
    }
}

/// Starts `count` in-process workers, each with a directory under `scratch`.
///
/// # Errors
/// As for [`Worker::open`].
#[world::compile_once]
pub async fn start_local_workers(
    world: &World,
    cluster: &Cluster,
    (scratch, count): (&Path, u32),
    (programs, mut options): (JobRegistry, WorkerOptions),
) -> Result<Vec<Arc<Worker>>, Error> {
    options.is_in_process = true;
    let mut workers = Vec::new();
    for number in 0..count {
        let name = format!("worker-{number}");
        let config = Config {
            dir: scratch.join(&name),
            place: WorkerAddress(name),
            slots: 1,
            memory: ATTEMPT_MEMORY,
            programs: programs.clone(),
        };
        workers.push(Worker::open(world, cluster, config, options.clone()).await?);
    }
    Ok(workers)
}

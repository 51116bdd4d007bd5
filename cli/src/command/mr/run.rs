//! Running a job: the native ones of `plumeria mr run`, and the way that all jobs take to the workers, of a
//! cluster or of this process.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use mapreduce::{
    JobSpec, Page, Place, Program, Programs, Rule, Submission, Summary, Upload, User, Watch, Worker,
};
use world::World;

use super::{kind, paths::Places, report};
use crate::{
    args::{Job, Native},
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    output::Output,
    role::{ClientIdentity, Remote},
};

/// Workers of a job on the files of this machine, if nothing else is said.
pub(super) const WORKERS: u32 = 2;
/// How long a damaged process lives on to hear on which record a function was struck.
const LAST_WORDS: Duration = Duration::from_secs(1);
/// How long a job that was interrupted may take to remove what it has made.
const FAREWELL: Duration = Duration::from_secs(20);
/// Between two words to its workers that it is to end; they may not know it yet.
const AGAIN: Duration = Duration::from_millis(100);

pub(super) async fn run(world: &World, job: &Job, timeout: Duration, output: Output) -> Outcome {
    let (native, name, arguments) = match job {
        Job::Wordcount(native) => (native, "wordcount", vec![]),
        Job::Grep { pattern, native } => (native, "grep", vec![pattern.clone()]),
        Job::Index(native) => (native, "index", vec![]),
        Job::Sort { record_bytes, key_bytes, native } => {
            let key = match (key_bytes, record_bytes) {
                (Some(key), _) => key.to_string(),
                (None, Some(record)) => record.to_string(),
                (None, None) => usize::MAX.to_string(),
            };
            let kind = if record_bytes.is_some() { "fixed" } else { "lines" };
            (native, "sort", vec![key, kind.to_owned()])
        }
        Job::Urls(native) => (native, "urls", vec![]),
        Job::Links(native) => (native, "links", vec![]),
        Job::Vectors { terms, native } => (native, "vectors", vec![terms.to_string()]),
    };
    let records = match job {
        Job::Sort { record_bytes: Some(bytes), .. } => Rule::Fixed(*bytes),
        _ => Rule::Lines,
    };
    let programs = Programs::shipped();
    let own = Own { name: name.to_owned(), arguments, programs, crew: None };
    run_native(world, own, (native, records), (timeout, output)).await
}

/// A native job of this program.
pub(crate) struct Own {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) programs: Programs,
    /// Workers in this process; none: those of the cluster.
    pub(crate) crew: Option<u32>,
}

/// Runs a job of a binary of jobs.
pub(crate) async fn run_own(
    world: &World,
    own: Own,
    native: &Native,
    with: (Duration, Output),
) -> Outcome {
    let made = own.programs.make(&own.name, &own.arguments);
    let job = made.map_err(|error| Failure { kind: kind(&error), error: error.into() })?;
    let records = job.rule().unwrap_or(Rule::Lines);
    run_native(world, own, (native, records), with).await
}

async fn run_native(
    world: &World,
    Own { name, arguments, programs, crew }: Own,
    (native, records): (&Native, Rule),
    (timeout, output): (Duration, Output),
) -> Outcome {
    // Matching lines stay in the order of the input, unless they are asked for sorted.
    let reduces = native.reduces.unwrap_or(if name == "grep" { 0 } else { 4 });
    let Native { inputs, output: to, cluster, all_files, local, gzip, skip, skip_groups, .. } =
        native;
    let places = Places::of(inputs, to, *local)?;
    let spec = JobSpec {
        name: name.clone(),
        program: Program::Native { name: name.clone(), arguments },
        inputs: places.inputs,
        mountpoint: places.mountpoint,
        output: places.output,
        reduces,
        records,
        hidden: *all_files,
        gzip: *gzip,
        skip: *skip,
        skip_groups: *skip_groups,
        timeout: native.task_timeout,
        weight: mapreduce::weight(&native.priority).unwrap_or(4),
        ..JobSpec::default()
    };
    let cluster = cluster.as_ref().map(PathBuf::from).or(places.source);
    let submission = Submission { spec, uploads: Vec::new(), programs };
    let target = if *local {
        Target::Here(crew.unwrap_or(WORKERS))
    } else {
        Target::Cluster { cluster, crew }
    };
    let with = With { page: native.page, timeout, output };
    let summary = submit(world, target, submission, with).await?;
    report::tell(&summary, &name, to, output);
    Ok(())
}

/// Where a job runs.
pub(super) enum Target {
    /// In this process, on its machine's files, with so many workers.
    Here(u32),
    /// On the files of a cluster, with its workers or so many of this process.
    Cluster { cluster: Option<PathBuf>, crew: Option<u32> },
}

/// How a job is watched.
pub(super) struct With {
    /// The port of a status page.
    pub(super) page: Option<u16>,
    pub(super) timeout: Duration,
    pub(super) output: Output,
}

/// Runs a job and shows how far it is.
pub(super) async fn submit(
    world: &World,
    target: Target,
    submission: Submission,
    With { page, timeout, output }: With,
) -> Outcome<Summary> {
    let watch = Watch::default();
    let page = match page {
        None => None,
        Some(port) => {
            let address = world::Address::Tcp((std::net::Ipv4Addr::LOCALHOST, port).into());
            let page = Page::serve(world, &address, &watch).await;
            let page = page.or_fail(Kind::Failed, || "cannot show the job".into())?;
            output.line(&format!("the job is shown at {}", page.url()));
            Some(page)
        }
    };
    let bar = world.spawn("progress", report::show(watch.progress.subscribe(), output));
    let done = match target {
        Target::Here(workers) => {
            let job = here(world, workers, submission, &watch);
            unless_interrupted(world, &watch, job).await
        }
        Target::Cluster { cluster, crew } => {
            let cluster =
                cluster.ok_or_else(|| Failure::usage("no cluster is named".to_owned()))?;
            let job = on_cluster(world, (&cluster, crew), submission, timeout, &watch);
            match crew {
                Some(_) => unless_interrupted(world, &watch, job).await,
                None => job.await,
            }
        }
    };
    bar.abort();
    drop(page);
    done
}

/// Has a job whose workers are in this process end when that is to end, and take its output with it. One of the
/// cluster's workers goes on without its submitter.
async fn unless_interrupted(
    world: &World,
    watch: &Watch,
    job: impl Future<Output = Outcome<Summary>>,
) -> Outcome<Summary> {
    let mut job = std::pin::pin!(job);
    tokio::select! {
        biased;
        done = &mut job => return done,
        interrupted = crate::interrupted() => interrupted?,
    }
    let interrupted = |what: &str| Err(Failure::new(Kind::Interrupted, what));
    // Before it has workers, it has made nothing.
    let Some(crew) = watch.crew.borrow().clone() else {
        return interrupted("the job was interrupted before it began");
    };
    let killing = async {
        loop {
            if let Err(error) = mapreduce::kill(&crew.peers, &crew.workers, crew.job).await {
                tracing::debug!(%error, "a job that is to end");
            }
            world.clock.sleep(AGAIN).await;
        }
    };
    let ending = async {
        tokio::select! {
            biased;
            done = &mut job => Some(done),
            () = killing => None,
            // Whoever says it twice does not want to wait.
            _ = crate::interrupted() => None,
        }
    };
    match world.until(world.clock.now() + FAREWELL, ending).await {
        // It was done just before.
        Ok(Some(Ok(summary))) => Ok(summary),
        Ok(Some(Err(_))) => interrupted("the job was interrupted, and has removed its output"),
        Ok(None) | Err(_) => interrupted(
            "the job was interrupted and did not end in time: remove its output directory by hand",
        ),
    }
}

/// Whoever runs this command.
fn me() -> User {
    use rustix::{fs::Mode, process};
    // It can only be seen by setting it; what is made at this moment gets less rather than more.
    let umask = process::umask(Mode::RWXG | Mode::RWXO);
    process::umask(umask);
    User {
        uid: process::geteuid().as_raw(),
        gid: process::getegid().as_raw(),
        groups: process::getgroups().unwrap_or_default().iter().map(|gid| gid.as_raw()).collect(),
        umask: umask.as_raw_mode(),
    }
}

async fn on_cluster(
    world: &World,
    (cluster, crew): (&Path, Option<u32>),
    mut submission: Submission,
    timeout: Duration,
    watch: &Watch,
) -> Outcome<Summary> {
    submission.spec.user = me();
    let client = Client::find(cluster)?;
    let mut places: Vec<Place> =
        client.workers.iter().map(|peer| Place::from(&peer.address)).collect();
    if places.is_empty() && crew.is_none() {
        return Err(Failure::new(
            Kind::Failed,
            "the cluster has no workers: start some with `plumeria worker`",
        ));
    }
    let access = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world);
    let connector = ClientIdentity::tool("mr").connector(world, &access, false, timeout);
    let connection = connector.connect().await?;
    let reach = access.cluster(connection.fs().clone(), connection.clerk().registry());
    let scratch = Scratch::new(world);
    let mut workers = Vec::new();
    if let Some(count) = crew {
        let programs = submission.programs.clone();
        workers = mapreduce::crew(world, &reach, (&scratch.0, count), programs)
            .await
            .or_fail(Kind::Failed, || "cannot start workers".into())?;
        places = workers.iter().map(|worker| worker.place().clone()).collect();
    }
    let mut job = std::pin::pin!(mapreduce::run(world, &reach, &places, submission, watch));
    let done = tokio::select! {
        biased;
        // The file system is not closed: what it has cached may be damaged, too.
        () = damaged(&workers) => return Err(struck(world, watch, job).await),
        done = &mut job => mapreduce::end_of_crew(done, &workers, watch),
    };
    drop(workers);
    connection.close(world, timeout).await?;
    finished(done)
}

/// Ready when a function of the job was struck by a signal on one of the workers of this process.
async fn damaged(workers: &[Arc<Worker>]) {
    let mut all: FuturesUnordered<_> = workers.iter().map(|worker| worker.damaged()).collect();
    if all.next().await.is_none() {
        std::future::pending::<()>().await;
    }
}

/// Why a job cannot go on in this process. Its coordinator hears at once on which record the function was struck.
async fn struck(world: &World, watch: &Watch, job: impl Future) -> Failure {
    let mut page = watch.page.subscribe();
    let told = async {
        tokio::select! {
            _ = page.wait_for(|view| !view.failures.is_empty()) => {}
            _ = job => {}
        }
    };
    let _ = world.until(world.clock.now() + LAST_WORDS, told).await;
    let reason = watch.page.borrow().failures.last().map(|failed| failed.reason.clone());
    let reason = reason.unwrap_or_else(|| "a function was struck by a signal".to_owned());
    Failure::new(
        Kind::Failed,
        format!(
            "the job ends with its process, which may be damaged: {reason}; remove its output directory, and use --remote with --skip or --skip-groups to have such records or keys left out"
        ),
    )
}

fn finished(done: Result<Summary, mapreduce::Error>) -> Outcome<Summary> {
    done.map_err(|error| Failure { kind: kind(&error), error: error.into() })
        .map_err(|failure| failure.context("the job failed"))
}

/// A directory for the map output of a local job, removed when it is over.
struct Scratch(PathBuf);

impl Scratch {
    fn new(world: &World) -> Self {
        let name = format!("plumeria-mr-{}-{:08x}", std::process::id(), world.dice.roll() as u32);
        Self(std::env::temp_dir().join(name))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

async fn here(
    world: &World,
    workers: u32,
    submission: Submission,
    watch: &Watch,
) -> Outcome<Summary> {
    let scratch = Scratch::new(world);
    finished(mapreduce::run_local(world, (&scratch.0, workers), submission, watch).await)
}

/// A file of this machine, to be put into the file system for the time of a job.
pub(super) fn upload(path: &str, name: &str) -> Outcome<Upload> {
    let bytes = std::fs::read(path)
        .or_fail(Kind::Usage, || format!("cannot read {path}, which is given along"))?;
    Ok(Upload { name: name.to_owned(), bytes: bytes.into() })
}

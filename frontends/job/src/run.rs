//! Runs jobs: builds the specification of a native job, and submits any job to the cluster's
//! workers or to workers in this process.

use std::{path::Path, time::Duration};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use console::output::Output;
use mapreduce::{
    JobRegistry, JobSpec, Program, RecordFormat, StatusPage, Submission, Summary, Watch,
};
use world::World;

use crate::{
    options::JobOptions,
    paths::JobPaths,
    report,
    submit::{self, Target, error_kind},
};

/// A native job that is compiled into this binary.
pub struct NativeJob {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) programs: JobRegistry,
    /// The number of workers to start in this process; `None` uses the cluster's workers.
    pub(crate) local_workers: Option<u32>,
}

impl NativeJob {
    /// A built-in job on the cluster's workers.
    pub fn builtin(name: &str, arguments: Vec<String>) -> Self {
        let programs = JobRegistry::builtin();
        Self { name: name.to_owned(), arguments, programs, local_workers: None }
    }
}

/// Runs a job of a user's job binary.
pub(crate) async fn run_custom(
    world: &World,
    native_job: NativeJob,
    native: &JobOptions,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let job_result = native_job.programs.build(&native_job.name, &native_job.arguments);
    let job = job_result.map_err(|error| Failure::from_error(error_kind(&error), error))?;
    let records = job.record_format().unwrap_or(RecordFormat::Lines);
    run_native(world, native_job, native, records, timeout, output).await
}

/// Runs a native job, and prints its result.
#[world::compile_once]
pub async fn run_native(
    world: &World,
    NativeJob { name, arguments, programs, local_workers }: NativeJob,
    native: &JobOptions,
    records: RecordFormat,
    timeout: Duration,
    output: Output,
) -> Outcome {
    // Without reduce tasks, the matches of grep keep their input order.
    let reduces = native.reduces.unwrap_or(if name == "grep" { 0 } else { 4 });
    let JobOptions {
        inputs,
        output: output_dir,
        cluster,
        all_files,
        local,
        gzip,
        skip,
        skip_groups,
        ..
    } = native;
    let cluster = cluster.as_deref().map(Path::new);
    let paths = JobPaths::resolve(inputs, output_dir, cluster, native.volume.as_deref(), *local)?;
    if native.volume.is_none() && output_dir.is_file() {
        return Err(Failure::new(
            Kind::Failed,
            format!(
                "{} already exists as a file, but the last argument is the output: add the name of \
                 a new directory",
                output_dir.display()
            ),
        ));
    }
    let mut spec = JobSpec {
        name: name.clone(),
        program: Program::Native { name: name.clone(), arguments },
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
    paths.apply_to(&mut spec);
    if native.raw {
        spec = spec.with_raw_input();
    }
    if let Some(bytes) = native.max_record {
        spec = spec.with_max_record_bytes(bytes);
    }
    if let Some(codec) = native.compress {
        spec = spec.with_output_codec(codec);
    }
    let submission = Submission { spec, uploads: Vec::new(), programs };
    let target = Target::new(paths.client, local_workers);
    let summary =
        run_with_progress(world, target, submission, native.page, timeout, output).await?;
    report::print_summary(&summary, &name, output_dir, output);
    Ok(())
}

/// Runs a job and shows its progress, also on a status page at the port `page`.
#[world::compile_once]
pub async fn run_with_progress(
    world: &World,
    target: Target,
    submission: Submission,
    page: Option<u16>,
    timeout: Duration,
    output: Output,
) -> Outcome<Summary> {
    let watch = Watch::default();
    let page = match page {
        None => None,
        Some(port) => {
            let address = world::Address::Tcp((std::net::Ipv4Addr::LOCALHOST, port).into());
            let page = StatusPage::serve(world, &address, &watch).await;
            let page = page.or_fail(Kind::Failed, || "cannot serve the status page".into())?;
            output.line(&format!("status page: {}", page.url()));
            Some(page)
        }
    };
    let bar = world.spawn("progress", report::show_progress(watch.progress.subscribe(), output));
    let result = run_watched(world, target, submission, timeout, &watch).await;
    bar.abort();
    drop(page);
    result
}

/// Runs a job. Its progress appears in `watch`.
#[world::compile_once]
pub async fn run_watched(
    world: &World,
    target: Target,
    submission: Submission,
    timeout: Duration,
    watch: &Watch,
) -> Outcome<Summary> {
    tokio::select! {
        biased;
        result = submit::run(world, target, submission, timeout, watch) => result,
        error = world.tasks.wait_for_thread_shortage() => Err(Failure::new(
            Kind::Failed,
            format!(
                "cannot start a thread: {error}; raise the limits on memory and threads, and \
                 delete the job's output directory if it is not running on other workers"
            ),
        )),
    }
}

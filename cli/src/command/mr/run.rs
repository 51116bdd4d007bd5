//! Runs jobs: builds the specification of a native job, and submits any job to the cluster's
//! workers or to workers in this process.

use std::{path::Path, time::Duration};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use mapreduce::{
    JobRegistry, JobSpec, Program, RecordFormat, StatusPage, Submission, Summary, Watch,
};
use server::jobs::{self, Target, error_kind};
use world::World;

use super::{
    paths::{JobPaths, Place},
    report,
};
use crate::{
    args::{Job, JobOptions},
    output::Output,
};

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
        Job::Sort { record_bytes: Some(bytes), .. } => RecordFormat::Fixed(*bytes),
        _ => RecordFormat::Lines,
    };
    let programs = JobRegistry::builtin();
    let native_job = NativeJob { name: name.to_owned(), arguments, programs, local_workers: None };
    run_native(world, native_job, native, records, timeout, output).await
}

/// A native job that is compiled into this binary.
pub(crate) struct NativeJob {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) programs: JobRegistry,
    /// The number of workers to start in this process; `None` uses the cluster's workers.
    pub(crate) local_workers: Option<u32>,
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

async fn run_native(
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
    let (cluster, volume) = (cluster.as_deref().map(Path::new), native.volume.as_deref());
    let paths = JobPaths::resolve(inputs, output_dir, Place { cluster, volume, is_local: *local })?;
    let mut spec = JobSpec {
        name: name.clone(),
        program: Program::Native { name: name.clone(), arguments },
        inputs: paths.inputs,
        mountpoint: paths.mountpoint,
        output: paths.output,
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
    let options = Monitoring { page: native.page, timeout, output };
    let summary = submit(world, target, submission, options).await?;
    report::print_summary(&summary, &name, output_dir, output);
    Ok(())
}

/// How a job is monitored.
pub(super) struct Monitoring {
    /// The port of the status page, if one is served.
    pub(super) page: Option<u16>,
    pub(super) timeout: Duration,
    pub(super) output: Output,
}

/// Runs a job and shows its progress.
pub(super) async fn submit(
    world: &World,
    target: Target,
    submission: Submission,
    Monitoring { page, timeout, output }: Monitoring,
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
    let result = tokio::select! {
        biased;
        result = jobs::run(world, target, submission, timeout, &watch) => result,
        error = world.tasks.wait_for_thread_shortage() => Err(Failure::new(
            Kind::Failed,
            format!(
                "cannot start a thread: {error}; raise the limits on memory and threads, and \
                 delete the job's output directory if it is not running on other workers"
            ),
        )),
    };
    bar.abort();
    drop(page);
    result
}

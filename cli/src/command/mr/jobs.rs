//! `plumeria mr ls`, `status`, `kill`, `logs` and `history`: query the workers about jobs.

use std::time::Duration;

use client::{config::Client, failure::Outcome};
use job::query::{self, Answer, Query};
use mapreduce::{JobInfo, Log};
use serde_json::json;
use world::World;

use crate::{
    args::Mr,
    output::{self, Output},
};

pub(super) async fn run(world: &World, command: &Mr, timeout: Duration, output: Output) -> Outcome {
    let (client, query) = match command {
        Mr::Ls(at) => (Client::find(&at.cluster)?, Query::Running),
        Mr::History(at) => (Client::find(&at.cluster)?, Query::History),
        Mr::Status(name) => (Client::find(&name.cluster)?, Query::Status(name.job.clone())),
        Mr::Kill(name) => (Client::find(&name.cluster)?, Query::Kill(name.job.clone())),
        Mr::Logs(name) => (Client::find(&name.cluster)?, Query::Logs(name.job.clone())),
        Mr::Run(_) | Mr::Streaming(_) => return Ok(()),
    };
    let Answer { jobs, logs, .. } = query::run(world, &client, query, timeout).await?;
    match (command, jobs.first()) {
        (Mr::Status(_), Some(job)) => status(job, output),
        (Mr::Kill(_), Some(job)) => {
            output.line(&format!("killing job {:016x}", job.id));
            output.json(&json!({ "job": format!("{:016x}", job.id), "killed": true }));
        }
        (Mr::Logs(_), _) => print_logs(&logs, output),
        _ => list(jobs, matches!(command, Mr::History(_)), output),
    }
    Ok(())
}

fn list(mut jobs: Vec<JobInfo>, finished: bool, output: Output) {
    // Newest first.
    jobs.sort_by_key(|job| job.age);
    let row = |job: &JobInfo| {
        let progress = &job.view.progress;
        let mut row = vec![
            format!("{:016x}", job.id),
            job.view.name.clone(),
            progress.phase.name().to_owned(),
            format!("{}/{}", progress.maps.0, progress.maps.1),
            format!("{}/{}", progress.reduces.0, progress.reduces.1),
            output::bytes(progress.bytes.0),
            output::seconds(progress.elapsed),
            job.view.output.clone(),
        ];
        // Show only the first line; `mr status` prints the whole reason.
        let reason = job.view.reason.lines().next().unwrap_or_default();
        row.extend(finished.then(|| reason.to_owned()));
        row
    };
    let mut header = vec!["job", "name", "phase", "maps", "reduces", "read", "time", "output"];
    header.extend(finished.then_some("failure reason"));
    output.table(&header, jobs.iter().map(row).collect());
    let value = |job: &JobInfo| {
        json!({
            "job": format!("{:016x}", job.id),
            "over": job.over,
            "age_seconds": job.age.as_secs_f64(),
            "view": job.view,
        })
    };
    output.json(&jobs.iter().map(value).collect());
}

fn status(job: &JobInfo, output: Output) {
    let view = &job.view;
    let progress = &view.progress;
    output.heading(&format!("{:016x} {} ({})", job.id, view.name, progress.phase.name()));
    if !view.reason.is_empty() {
        output.line(&format!("failure reason: {}", view.reason));
    }
    output.line(&format!(
        "maps {}/{}, reduces {}/{}, {} of {} read, {}/s, {} workers, {} attempts failed, {} stragglers, {} backups, {} records and {} key groups skipped",
        progress.maps.0,
        progress.maps.1,
        progress.reduces.0,
        progress.reduces.1,
        output::bytes(progress.bytes.0),
        output::bytes(progress.bytes.1),
        output::bytes(progress.bytes_per_second),
        progress.workers,
        progress.failures,
        progress.stragglers,
        progress.backups,
        view.skipped,
        view.skipped_groups,
    ));
    let row = |attempt: &mapreduce::Attempt| {
        vec![
            format!("{} attempt {}", attempt.task, attempt.attempt),
            attempt.worker.clone(),
            format!("{} %", attempt.thousandths / 10),
            output::seconds(attempt.since),
            attempt.status.clone(),
        ]
    };
    output.table(
        &["running", "worker", "done", "time", "status"],
        view.attempts.iter().map(row).collect(),
    );
    for failed in &view.failures {
        output.line(&format!("{} attempt {}: {}", failed.task, failed.attempt, failed.reason));
    }
    for lost in &view.lost {
        output.line(&format!("worker {}: {}", lost.worker, lost.reason()));
    }
    for worker in &view.aside {
        output.line(&format!("worker {worker}: {}", mapreduce::EXCLUDED_WORKER_REASON));
    }
    for skip in &view.skips {
        output.line(&format!("{} skipped {}: {}", skip.task, skip.describe(), skip.reason));
    }
    for (group, name, value) in view.counters.iter() {
        output.line(&format!("  {group}: {name}={value}"));
    }
    output.json(&json!({
        "job": format!("{:016x}", job.id), "over": job.over, "view": view,
    }));
}

fn print_logs(logs: &[Log], output: Output) {
    for log in logs {
        output.heading(&format!("{} on {}", log.label, log.place));
        output.data(String::from_utf8_lossy(&log.text).trim_end());
    }
    let value = |log: &Log| {
        json!({
            "task": log.label,
            "worker": log.place.0,
            "text": String::from_utf8_lossy(&log.text),
        })
    };
    output.json(&logs.iter().map(value).collect());
}

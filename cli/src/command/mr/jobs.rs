//! `plumeria mr ls`, `status`, `kill`, `logs` and `history`: query the workers about jobs.

use std::time::Duration;

use client::{config::Client, failure::Outcome, format_time};
use job::query::{self, Answer, Query};
use mapreduce::{JobInfo, ListedJob, Log};
use serde_json::{Value, json};
use world::{World, user_name};

use crate::{
    args::Mr,
    local_time,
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
    let Answer { jobs, logs, uids, .. } = query::run(world, &client, query, timeout).await?;
    let with_user = |info: JobInfo| ListedJob { uid: uids.get(&info.id).copied(), info };
    let jobs: Vec<ListedJob> = jobs.into_iter().map(with_user).collect();
    let now = world.clock.wall().seconds;
    match (command, jobs.first()) {
        (Mr::Status(_), Some(job)) => status(job, now, output),
        (Mr::Kill(_), Some(ListedJob { info: job, .. })) => {
            output.line(&format!("killing job {:016x}", job.id));
            output.json(&json!({ "job": format!("{:016x}", job.id), "killed": true }));
        }
        (Mr::Logs(_), _) => print_logs(&logs, output),
        _ => list(jobs, matches!(command, Mr::History(_)), now, output),
    }
    Ok(())
}

fn phase(job: &ListedJob) -> &'static str {
    if job.is_killed() { "killed" } else { job.info.view.progress.phase.name() }
}

fn user(job: &ListedJob) -> String {
    job.uid.map_or_else(|| "-".to_owned(), |uid| user_name(uid).unwrap_or_else(|| uid.to_string()))
}

fn to_json(job: &ListedJob, now: i64) -> Value {
    json!({
        "job": format!("{:016x}", job.info.id),
        "over": job.info.over,
        "view": job.info.view,
        "uid": job.uid,
        "started": format_time(job.started(now)),
        "killed": job.is_killed(),
    })
}

fn list(mut jobs: Vec<ListedJob>, finished: bool, now: i64, output: Output) {
    // Newest first.
    jobs.sort_by_key(|job| job.info.age);
    let row = |listed: &ListedJob| {
        let (job, progress) = (&listed.info, &listed.info.view.progress);
        let mut row = vec![
            format!("{:016x}", job.id),
            job.view.name.clone(),
            user(listed),
            local_time::format(listed.started(now)),
            phase(listed).to_owned(),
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
    let mut header = vec![
        "job", "name", "user", "started", "phase", "maps", "reduces", "read", "time", "output",
    ];
    header.extend(finished.then_some("failure reason"));
    output.table(&header, jobs.iter().map(row).collect());
    let value = |job: &ListedJob| {
        let mut json = to_json(job, now);
        json["age_seconds"] = job.info.age.as_secs_f64().into();
        json
    };
    output.json(&jobs.iter().map(value).collect());
}

fn status(job: &ListedJob, now: i64, output: Output) {
    let view = &job.info.view;
    let progress = &view.progress;
    output.heading(&format!("{:016x} {} ({})", job.info.id, view.name, phase(job)));
    output.line(&format!("started by {} at {}", user(job), local_time::format(job.started(now))));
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
    output.json(&to_json(job, now));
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

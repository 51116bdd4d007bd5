//! `plumeria mr ls`, `status`, `kill`, `logs` and `history`: query the workers about jobs.

use std::time::Duration;

use client::{
    config::Client,
    failure::{Failure, Outcome},
    remote::Remote,
};
use job::{submit::error_kind, workers};
use mapreduce::{JobInfo, Peers, WorkerAddress};
use serde_json::json;
use world::World;

use crate::{
    args::{JobName, Mr},
    output::{self, Output},
};

/// How long the registry is waited for if the client's file lists workers too.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The workers of a cluster.
struct Workers {
    peers: Peers,
    addresses: Vec<WorkerAddress>,
}

impl Workers {
    async fn connect(
        world: &World,
        cluster: impl AsRef<std::path::Path>,
        timeout: Duration,
    ) -> Outcome<Self> {
        let client = Client::find(cluster)?;
        let timeout =
            if client.workers.is_empty() { timeout } else { REGISTRY_TIMEOUT.min(timeout / 2) };
        let addresses = match workers::worker_addresses(world, &client, timeout).await {
            // Workers answer for their jobs without the coordinators.
            Err(_)
                if !client.workers.is_empty() && client.volume() == wire::rights::MAIN_VOLUME =>
            {
                client.workers.iter().map(|peer| WorkerAddress::from(&peer.address)).collect()
            }
            found => found?,
        };
        let peers = Peers::new(world, Some(Remote::new(world, &client, wire::Role::Tool, 0)?.me));
        Ok(Self { peers, addresses })
    }

    async fn find(&self, name: &JobName) -> Outcome<JobInfo> {
        mapreduce::find(&self.peers, &self.addresses, &name.job).await.map_err(failure)
    }
}

fn failure(error: mapreduce::Error) -> Failure {
    Failure::from_error(error_kind(&error), error)
}

pub(super) async fn run(world: &World, command: &Mr, timeout: Duration, output: Output) -> Outcome {
    match command {
        Mr::Ls(cluster) => {
            list(&Workers::connect(world, &cluster.cluster, timeout).await?, false, output).await
        }
        Mr::History(cluster) => {
            list(&Workers::connect(world, &cluster.cluster, timeout).await?, true, output).await
        }
        Mr::Status(name) => {
            let job = Workers::connect(world, &name.cluster, timeout).await?.find(name).await?;
            status(&job, output);
            Ok(())
        }
        Mr::Kill(name) => {
            let workers = Workers::connect(world, &name.cluster, timeout).await?;
            let job = workers.find(name).await?;
            mapreduce::kill(&workers.peers, &workers.addresses, job.id).await.map_err(failure)?;
            output.line(&format!("killing job {:016x}", job.id));
            output.json(&json!({ "job": format!("{:016x}", job.id), "killed": true }));
            Ok(())
        }
        Mr::Logs(name) => {
            logs(&Workers::connect(world, &name.cluster, timeout).await?, name, output).await
        }
        Mr::Run(_) | Mr::Streaming(_) => Ok(()),
    }
}

async fn list(workers: &Workers, finished: bool, output: Output) -> Outcome {
    let Workers { peers, addresses } = workers;
    let jobs = match finished {
        true => mapreduce::history(peers, addresses).await,
        false => mapreduce::jobs(peers, addresses).await,
    };
    let mut jobs = jobs.map_err(failure)?;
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
    Ok(())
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

async fn logs(workers: &Workers, name: &JobName, output: Output) -> Outcome {
    let job = workers.find(name).await?;
    let logs =
        mapreduce::logs(&workers.peers, &workers.addresses, job.id).await.map_err(failure)?;
    for log in &logs {
        output.heading(&format!("{} on {}", log.label, log.place));
        output.data(String::from_utf8_lossy(&log.text).trim_end());
    }
    let value = |log: &mapreduce::Log| {
        json!({
            "task": log.label,
            "worker": log.place.0,
            "text": String::from_utf8_lossy(&log.text),
        })
    };
    output.json(&logs.iter().map(value).collect());
    Ok(())
}

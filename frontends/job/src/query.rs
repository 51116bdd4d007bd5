//! Lists, inspects and kills jobs through the cluster's workers.

use std::time::Duration;

use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Remote,
};
use mapreduce::{
    ListedJob, Peers, WorkerAddress, find_job, find_running_job, finished_jobs, prompt_workers,
    running_jobs,
};
use wire::rights::MAIN_VOLUME;
use world::World;

pub use crate::proxy::protocol::{Answer, Query};
use crate::{proxy, submit::error_kind, workers};

/// How long the registry is waited for if the client's file lists workers too.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `query` for this process's user.
#[world::compile_once]
pub async fn run(
    world: &World,
    client: &Client,
    query: Query,
    timeout: Duration,
) -> Outcome<Answer> {
    if client::tls::lacks_key_access(client) {
        return proxy::query(client, query, timeout).await;
    }
    ask_workers(world, client, query, timeout, 0).await
}

/// Runs `query` with the node's key. Of other users' jobs, a `viewer` who is not root gets only the progress.
pub(crate) async fn ask_workers(
    world: &World,
    client: &Client,
    query: Query,
    timeout: Duration,
    viewer: u32,
) -> Outcome<Answer> {
    let mut workers = addresses(world, client, timeout).await?;
    let peers = &Peers::new(world, Some(Remote::new(world, client, wire::Role::Tool, 0)?.me));
    let failure = |error| Failure::from_error(error_kind(&error), error);
    let jobs = match &query {
        Query::Running => running_jobs(peers, &workers).await,
        Query::History => finished_jobs(peers, &workers).await,
        Query::Status(name) | Query::Kill(name) | Query::Logs(name) => {
            let prompt = prompt_workers(world, peers, &workers).await;
            let found = match query {
                Query::Kill(_) => find_running_job(peers, &prompt, name).await,
                _ => find_job(peers, &prompt, name).await,
            };
            match found {
                // A slow worker may have logs that no other has.
                Ok(job) if matches!(query, Query::Logs(_)) => Ok(vec![job]),
                Ok(job) => {
                    workers = prompt;
                    Ok(vec![job])
                }
                Err(_) => find_job(peers, &workers, name).await.map(|job| vec![job]),
            }
        }
    };
    let jobs = jobs.map_err(failure)?;
    let uids = jobs.iter().filter_map(|job| Some((job.info.id, job.uid?))).collect();
    let is_own = |job: &ListedJob| viewer == 0 || job.uid == Some(viewer);
    let are_own = jobs.iter().all(is_own);
    let visible = |mut job: ListedJob| {
        if !is_own(&job) {
            job.info.view = job.info.view.public();
        }
        job.info
    };
    let jobs = jobs.into_iter().map(visible).collect();
    let mut answer = Answer { jobs, logs: Vec::new(), uids };
    let (Query::Kill(_) | Query::Logs(_), [job]) = (&query, answer.jobs.as_slice()) else {
        return Ok(answer);
    };
    if !are_own {
        let message = format!("job {:016x} belongs to another user", job.id);
        return Err(Failure::new(Kind::Failed, message));
    }
    match query {
        Query::Kill(_) if job.over => {
            let message = format!("job {:016x} has already ended", job.id);
            return Err(Failure::new(Kind::Usage, message));
        }
        Query::Kill(_) => mapreduce::kill(peers, &workers, job.id).await.map_err(failure)?,
        _ => answer.logs = mapreduce::logs(peers, &workers, job.id).await.map_err(failure)?,
    }
    Ok(answer)
}

async fn addresses(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<WorkerAddress>> {
    let timeout =
        if client.workers.is_empty() { timeout } else { REGISTRY_TIMEOUT.min(timeout / 2) };
    match workers::worker_addresses(world, client, timeout).await {
        // Workers answer for their jobs without the coordinators.
        Err(_) if !client.workers.is_empty() && client.volume() == MAIN_VOLUME => {
            Ok(client.workers.iter().map(|peer| WorkerAddress::from(&peer.address)).collect())
        }
        found => found,
    }
}

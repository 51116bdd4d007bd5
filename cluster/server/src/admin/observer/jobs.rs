//! Lists jobs and renders their pages for the dashboard.

use mapreduce::{JobInfo, JobPages, ListedJob, Peers, WorkerAddress, finished_jobs, running_jobs};
use monitor::{ClusterState, Job, Role, Submission};
use world::{World, user_name};

/// The number of finished jobs that are listed.
const RECENT_JOBS: usize = 5;

fn running_workers(cluster: &ClusterState) -> Vec<WorkerAddress> {
    let workers = cluster.servers_of(Role::Worker).filter(|worker| worker.up);
    let addresses = workers.filter_map(|worker| worker.address.parse::<world::Address>().ok());
    addresses.map(|address| WorkerAddress::from(&address)).collect()
}

/// The running jobs and, if `finished` is set, the most recent others.
pub(super) async fn list(
    world: &World,
    peers: &Peers,
    cluster: &ClusterState,
    finished: bool,
) -> Vec<(Job, Submission)> {
    let workers = running_workers(cluster);
    let mut jobs = running_jobs(peers, &workers).await.unwrap_or_default();
    if finished {
        let history = finished_jobs(peers, &workers).await.unwrap_or_default();
        jobs.retain(|job| history.iter().all(|ended| ended.info.id != job.info.id));
        jobs.extend(history.into_iter().rev().take(RECENT_JOBS));
    }
    let now = world.clock.wall().seconds;
    let describe = move |job: ListedJob| {
        let user = job.uid.map(|uid| user_name(uid).unwrap_or_else(|| uid.to_string()));
        let submission =
            Submission { user, started: Some(job.started(now)), is_killed: job.is_killed() };
        (summarize(job.info), submission)
    };
    // The user database may be on the network.
    world.blocking(move || jobs.into_iter().map(describe).collect()).await
}

fn summarize(job: JobInfo) -> Job {
    let mapreduce::Progress { phase, maps, reduces, elapsed, .. } = job.view.progress;
    Job {
        id: format!("{:016x}", job.id),
        name: job.view.name,
        phase: phase.name().to_owned(),
        finished: job.over,
        tasks: (maps.0.saturating_add(reduces.0), maps.1.saturating_add(reduces.1)),
        seconds: elapsed.as_secs(),
    }
}

/// See [`monitor::Source::job_page`].
pub(super) async fn page(
    peers: &Peers,
    cluster: &ClusterState,
    job: u64,
    base: &str,
    page: &str,
) -> Option<(&'static str, String)> {
    let workers = running_workers(cluster);
    let found = mapreduce::find(peers, &workers, &format!("{job:016x}")).await.ok()?;
    JobPages { base, status: &found.view, logs: Some((job, peers, &workers)) }.render(page).await
}

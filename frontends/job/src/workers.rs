//! Finds the workers of a cluster: those in the registry, and those that a client's file lists.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use client::{
    OutagePolicy,
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Access,
};
use fs::Fs;
use lockservice::Registry;
use mapreduce::{Peers, VolumeElection, WorkerAddress};
use runtime::membership::{self, Registration};
use wire::rights::MAIN_VOLUME;
use world::{Address, World};

/// How long a worker that is running has to prove it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A worker, as far as the registry and the client's file know it.
pub struct KnownWorker {
    /// The node ID.
    pub node: u64,
    /// Where jobs reach the worker.
    pub address: Address,
    /// Whether the worker has a live session.
    pub is_registered: bool,
    /// The volume whose jobs the worker runs.
    volume: String,
}

/// The registered workers and the other listed ones, sorted by node.
pub fn known_workers(client: &Client, registered: &[Registration]) -> Vec<KnownWorker> {
    let listed = client.workers.iter().map(|peer| {
        let (node, address) = (peer.node, peer.address.clone());
        (node, KnownWorker { node, address, is_registered: false, volume: MAIN_VOLUME.to_owned() })
    });
    let mut workers: BTreeMap<_, _> = listed.collect();
    for registration in registered {
        let Some((node, address)) = registration.worker() else { continue };
        let volume = registration.volume().to_owned();
        workers.insert(node, KnownWorker { node, address, is_registered: true, volume });
    }
    workers.into_values().collect()
}

/// The known workers of the client's volume.
pub(crate) async fn known_workers_of(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<KnownWorker>> {
    let all = known_workers(client, &membership::registered(world, client, timeout).await?);
    Ok(all.into_iter().filter(|worker| worker.volume == client.volume()).collect())
}

/// The addresses of the known workers of the client's volume. Fails if there are none.
pub async fn worker_addresses(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<WorkerAddress>> {
    let workers = known_workers_of(world, client, timeout).await?;
    if workers.is_empty() {
        let owner = match client.volume() {
            MAIN_VOLUME => "the cluster".to_owned(),
            name => format!("volume {name}"),
        };
        let message =
            format!("{owner} has no workers that are running: start one with `plumeria worker`");
        return Err(Failure::new(Kind::Failed, message));
    }
    if !workers.iter().any(|worker| worker.is_registered) {
        tracing::warn!("no worker is running; trying those in the configuration");
    }
    Ok(workers.iter().map(|worker| WorkerAddress::from(&worker.address)).collect())
}

/// How workers and submitters wait through an outage. The cluster must not retain their silent
/// sessions, because a standby takes over a job only when its coordinator's session ends.
pub(crate) fn outage_policy() -> OutagePolicy {
    OutagePolicy::default().with_retention(Duration::ZERO)
}

/// The cluster as the jobs and workers of `volume` see it, on a started file system.
pub(crate) fn job_cluster(
    fs: Arc<Fs>,
    registry: Registry,
    peers: Peers,
    volume: &str,
) -> mapreduce::Cluster {
    let election = VolumeElection::new(registry, volume);
    mapreduce::Cluster { files: fs, peers, ballots: Some(Arc::new(election)) }
}

/// Refuses the number of a worker that is running. Opening a session would end that worker's.
pub(crate) async fn check_not_running(
    world: &World,
    access: &Access,
    peers: &Peers,
    node: u64,
    timeout: Duration,
) -> Outcome {
    let deadline = world.clock.now() + timeout;
    let Some(address) = membership::worker_address(&*access.services.locks, node, deadline).await?
    else {
        return Ok(());
    };
    // The registration of a process that has died stays until its lease ends.
    let worker = [WorkerAddress::from(&address)];
    let probe = mapreduce::jobs(peers, &worker);
    match world.until(world.clock.now() + PROBE_TIMEOUT, probe).await {
        Ok(Ok(_)) => Err(Failure::new(
            Kind::Failed,
            format!(
                "worker {node} is already running at {address}; give this worker another number, \
                 or stop that one"
            ),
        )),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

//! A MapReduce worker: reads and writes through the file-system library, without the kernel.

use std::{sync::Arc, time::Duration};

use client::Connection;
use fs::Fs;
use lockservice::Registry;
use mapreduce::Programs;
use serde_json::json;
use wire::{NodeId, Role, Serving};
use world::{File, World};

use crate::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
    role::{Access, ClientIdentity, coordinator::lock_dir, membership},
};

/// How long a damaged worker lives on to tell the coordinators on which record it was struck, and that it leaves.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// A running worker.
pub(crate) struct Worker {
    world: World,
    serving: Serving,
    worker: Arc<mapreduce::Worker>,
    connection: Option<Connection>,
    _lock: Arc<dyn File>,
}

impl Worker {
    /// Starts it with a session of its own.
    pub(crate) async fn start(
        world: &World,
        config: &config::Worker,
        access: &Access,
        programs: Programs,
        (exposed, timeout): (bool, Duration),
    ) -> Outcome<Self> {
        let lock = lock_dir(world, &config.scratch)?;
        let me = config.client.workers.iter().find(|peer| peer.node == config.node);
        let identity = ClientIdentity::worker(config.node, me.map(|peer| peer.address.host()));
        let connection = identity.connector(world, access, false, timeout).connect().await?;
        let registry = connection.clerk().registry();
        let client = (connection.fs().clone(), &registry);
        let (worker, serving) = serve(world, config, access, client, (programs, exposed)).await?;
        Ok(Self {
            world: world.clone(),
            serving,
            worker,
            connection: Some(connection),
            _lock: lock,
        })
    }

    /// Starts it on the file system of this process's mount: what one has cached, both have.
    pub(crate) async fn start_on(
        world: &World,
        config: &config::Worker,
        access: &Access,
        client: (Arc<Fs>, &Registry),
        exposed: bool,
    ) -> Outcome<Self> {
        let lock = lock_dir(world, &config.scratch)?;
        let with = (Programs::shipped(), exposed);
        let (worker, serving) = serve(world, config, access, client, with).await?;
        Ok(Self { world: world.clone(), serving, worker, connection: None, _lock: lock })
    }

    /// Ready when it can do nothing any more, because it lost its lease: then it is to be started anew, which costs no more than
    /// its tasks.
    pub(crate) async fn failed(&self) -> Failure {
        match &self.connection {
            Some(connection) => drop(connection.fs().over().await),
            None => std::future::pending().await,
        }
        Failure::new(
            Kind::Unreachable,
            "the lease is lost: this worker ends, and must be started again",
        )
    }

    /// Ready when functions of jobs that never returned hold so much of the process that it should be started anew.
    pub(crate) async fn clogged(&self) -> Failure {
        self.worker.clogged().await;
        Failure::new(
            Kind::Failed,
            "functions of jobs never return, and keep memory until their process ends: this worker ends, and must be started again",
        )
    }

    /// Ends it; tasks under way are given up and run elsewhere.
    pub(crate) async fn stop(self, timeout: Duration) -> Outcome {
        self.worker.leave();
        self.serving.stop(self.world.clock.now() + Duration::from_millis(500)).await;
        match self.connection {
            Some(connection) => Ok(connection.close(&self.world, timeout).await?),
            None => Ok(()),
        }
    }
}

async fn serve(
    world: &World,
    config: &config::Worker,
    access: &Access,
    (fs, registry): (Arc<Fs>, &Registry),
    (programs, exposed): (Programs, bool),
) -> Outcome<(Arc<mapreduce::Worker>, Serving)> {
    let Some(listen) = config.client.workers.iter().find(|peer| peer.node == config.node) else {
        return Err(Failure::usage(format!(
            "worker {} is not among the workers of its configuration",
            config.node
        )));
    };
    wire::check_exposure(&listen.address, exposed)
        .or_fail(Kind::Usage, || "the worker's address".into())?;
    world::raise_descriptor_limit();
    let world = &world.with_private_files();
    let cannot = || format!("worker {} cannot start", config.node);
    let me = super::identity(&config.client, NodeId(config.node), Role::Worker);
    let place = mapreduce::Place::from(&listen.address);
    let settings = mapreduce::Config {
        place,
        dir: config.scratch.join("maps"),
        slots: config.slots,
        memory: config.task_mib << 20,
        programs,
    };
    let worker = mapreduce::Worker::open(world, &access.cluster(fs, registry.clone()), settings)
        .await
        .or_fail(Kind::Failed, cannot)?;
    world.spawn("damage", end_when_damaged(world.clone(), worker.clone()));
    let server = wire::Server::new(world, me).service(mapreduce::server(&worker));
    let serving = server.serve(&listen.address).await.or_fail(Kind::Failed, cannot)?;
    let about = json!({ "what": listen.address.to_string() });
    let node = config.node.to_string();
    membership::register(world, registry, (membership::WORKERS, &node), about).await;
    Ok((worker, serving))
}

/// A function of a job wrote where it should not, or aborted: nothing in this process can be relied on any more, so that
/// nothing that is cached may be written back.
async fn end_when_damaged(world: World, worker: Arc<mapreduce::Worker>) {
    worker.damaged().await;
    worker.leave();
    tracing::error!(
        "a function of a job was struck by a signal: this worker ends, and must be started again if nobody does so anyway"
    );
    world.clock.sleep_until(world.clock.now() + LAST_WORDS).await;
    std::process::abort();
}

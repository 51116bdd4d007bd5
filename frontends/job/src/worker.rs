//! The MapReduce worker role. It reads and writes through the file system library, without the
//! kernel.

mod connection;
mod member;
mod task_ids;
mod task_user;

use std::{path::Path, sync::Arc, time::Duration};

use client::{
    config,
    coordinators::members_file::stored_in,
    diagnose,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
    remote::{Access, Remote},
};
use fs::Fs;
use lockservice::Registry;
use mapreduce::{JobRegistry, Peers, WorkerOptions};
use monitor::Reporter;
use runtime::{
    control,
    directory::lock_dir,
    endpoint::Endpoint,
    parent,
    reporting::{self, Endpoints},
    session::ClientIdentity,
    signals::Shutdown,
};
use wire::{NodeId, Role, ServerHandle};
use world::{File, Task, World, background};

use self::{connection::OwnConnection, member::Member};
use crate::workers;

/// After user code has crashed with a signal, how long the process stays up to report the record
/// that caused it, and its own departure, to the job coordinators.
const CRASH_REPORT_GRACE: Duration = Duration::from_secs(1);

/// Runs a worker from a configuration file until a shutdown signal arrives. With `exposed`, it may
/// listen on any address without TLS.
#[world::compile_once]
pub async fn run(
    world: &World,
    file: &Path,
    programs: JobRegistry,
    exposed: bool,
    timeout: Duration,
) -> Outcome {
    let config: config::Worker = config::load(file)?;
    let endpoints = Endpoints::start(world, config.http.as_ref(), exposed).await?;
    let client = stored_in(&config.client, &config.scratch);
    let remote = Remote::new(world, &client, Role::Worker, config.node)?;
    let access = remote.access(world);
    let start = Worker::start(world, &config, &access, programs, exposed, timeout);
    let worker = diagnose::explain_failure(world, &config.client, start).await?;
    endpoints.attach(&worker.reporter);
    let mut shutdown = Shutdown::listen()?;
    parent::report_ready();
    let outcome = tokio::select! {
        biased;
        () = shutdown.requested() => Ok(()),
        failure = worker.failed() => Err(failure),
        failure = worker.too_many_hung_tasks() => Err(failure),
    };
    worker.stop().await.and(outcome)
}

/// A running worker.
pub struct Worker {
    serving: ServerHandle,
    member: Arc<Member>,
    /// `None` if the worker shares the file system of this process's mount.
    connection: Option<OwnConnection>,
    /// See [`Worker::follow_sessions`].
    follow_task: Option<Task>,
    reporter: Arc<dyn Reporter>,
    _lock: Arc<dyn File>,
}

impl Worker {
    /// Starts a worker with its own session, which it replaces when it is lost.
    #[world::compile_once]
    pub async fn start(
        world: &World,
        config: &config::Worker,
        access: &Access,
        programs: JobRegistry,
        exposed: bool,
        timeout: Duration,
    ) -> Outcome<Self> {
        let lock = lock_dir(world, &config.scratch)?;
        let host = Endpoint::of_worker(config).await?.advertise.host();
        let peers = Peers::new(world, Some(access.me));
        workers::check_not_running(world, access, &peers, config.node, timeout).await?;
        let identity = ClientIdentity::worker(config.node, Some(host));
        let connection = OwnConnection::open(world, access, identity, timeout).await?;
        let settings = Settings { programs, exposed, has_own_fs: true };
        let latest = connection.session_reader();
        let (fs, registry) = latest();
        let (member, serving, reporter) =
            serve(world, config, &access.volume, fs, &registry, peers, settings).await?;
        let connection = Some(connection);
        let mut worker =
            Self { serving, member, connection, follow_task: None, reporter, _lock: lock };
        worker.follow_sessions(move || Some(latest()));
        Ok(worker)
    }

    /// Starts a worker on the file system of this process's mount, so that both share one cache.
    /// Workers with the same `peers` call each other directly.
    #[world::compile_once]
    pub async fn start_on(
        world: &World,
        config: &config::Worker,
        volume: &str,
        fs: Arc<Fs>,
        registry: &Registry,
        peers: Peers,
    ) -> Outcome<Self> {
        let lock = lock_dir(world, &config.scratch)?;
        let settings =
            Settings { programs: JobRegistry::builtin(), exposed: false, has_own_fs: false };
        let (member, serving, reporter) =
            serve(world, config, volume, fs, registry, peers, settings).await?;
        Ok(Self { serving, member, connection: None, follow_task: None, reporter, _lock: lock })
    }

    /// Makes the worker continue whenever its session is replaced. `latest` returns the file system
    /// and the registry of the latest session.
    pub fn follow_sessions(
        &mut self,
        latest: impl Fn() -> Option<(Arc<Fs>, Registry)> + Send + Sync + 'static,
    ) {
        let follow = Arc::clone(&self.member).follow_sessions(latest);
        let task = background::spawn(&self.member.world, "follow sessions", follow);
        self.follow_task.replace(task).iter().for_each(Task::abort);
    }

    /// Waits until the worker has lost its session, and cannot get a new one.
    async fn failed(&self) -> Failure {
        match &self.connection {
            Some(connection) => connection.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until hung user code holds so many threads that the process should be restarted.
    async fn too_many_hung_tasks(&self) -> Failure {
        self.member.worker.wait_for_hung_threads().await;
        Failure::new(
            Kind::Failed,
            "too many job functions never return, and only exiting frees their memory: the \
             worker is exiting and must be restarted",
        )
    }

    /// Stops the worker. Its running tasks are abandoned and run again elsewhere.
    pub async fn stop(self) -> Outcome {
        self.follow_task.iter().for_each(Task::abort);
        self.member.worker.leave();
        self.serving.stop(self.member.world.clock.now() + Duration::from_millis(500)).await;
        match self.connection {
            Some(connection) => connection.close().await,
            None => Ok(()),
        }
    }
}

struct Settings {
    programs: JobRegistry,
    exposed: bool,
    /// The file system is not a mount's, so the worker reports its metrics.
    has_own_fs: bool,
}

async fn serve(
    world: &World,
    config: &config::Worker,
    volume: &str,
    fs: Arc<Fs>,
    registry: &Registry,
    peers: Peers,
    Settings { programs, exposed, has_own_fs }: Settings,
) -> Outcome<(Arc<Member>, ServerHandle, Arc<dyn Reporter>)> {
    let endpoint = Endpoint::of_worker(config).await?;
    endpoint.check_exposure(world, "worker", exposed)?;
    world::raise_descriptor_limit();
    let world = &world.with_private_files();
    let cannot = || format!("worker {} cannot start", config.node);
    let me = config.client.identity(NodeId(config.node), Role::Worker);
    let listener = wire::listen(world, &endpoint.listen).await.or_fail(Kind::Failed, cannot)?;
    let address = endpoint.advertised(&listener.address());
    let place = mapreduce::WorkerAddress::from(&address);
    let settings = mapreduce::Config {
        place,
        dir: config.scratch.join("maps"),
        slots: config.slots,
        memory: config.task_mib << 20,
        programs,
    };
    let cluster = workers::job_cluster(fs.clone(), registry.clone(), peers.clone(), volume);
    let options = options(world, config).await?;
    let worker = mapreduce::Worker::open(world, &cluster, settings, options)
        .await
        .or_fail(Kind::Failed, cannot)?;
    world.spawn("damage", abort_after_crash(world.clone(), worker.clone()));
    let server =
        wire::Server::new(world, me).service(mapreduce::server(&worker)).rules(mapreduce::rules());
    let member = Arc::new(Member {
        world: world.clone(),
        worker,
        node: config.node,
        address: address.clone(),
        volume: volume.to_owned(),
        peers,
        fs: fs.into(),
    });
    let reporter = reporter(Arc::clone(&member), has_own_fs);
    let serving = monitor::rpc::add_to(server, reporter.clone()).serve_on(listener);
    member.register(registry).await.or_fail(Kind::Unreachable, cannot)?;
    member.close_history();
    tracing::info!(node = config.node, %address, version = reporting::VERSION, "worker started");
    Ok((member, serving, reporter))
}

fn reporter(member: Arc<Member>, has_own_fs: bool) -> Arc<dyn Reporter> {
    reporting::reporter(move || {
        let fs = member.fs();
        let waiting = || fs.waiting().map(|(_, cause)| format!("waiting for {cause}"));
        reporting::report(
            &member.world,
            fs.failure().map(|error| error.to_string()).or_else(waiting),
            |into| {
                member.worker.collect_metrics(into);
                if has_own_fs {
                    fs.collect_metrics(into);
                }
            },
        )
    })
}

async fn options(world: &World, config: &config::Worker) -> Outcome<WorkerOptions> {
    let cluster = config.client.cluster;
    let volume = config.client.volume().to_owned();
    let mut options = WorkerOptions::default().with_volume(&volume).with_mounts(move || {
        let mounts = mount_table::all().unwrap_or_default().into_iter();
        let own = mounts.filter(|mount| {
            mount.is_of_cluster(cluster)
                && mount.origin().is_ok_and(|origin| origin.volume == volume)
                && shows_whole_volume(mount)
        });
        own.map(|mount| mount.mountpoint).collect()
    });
    if config.client.tls.is_some() {
        options = options.secured();
    }
    task_user::prepare(world, config, options).await
}

/// Whether a mount answers in time and shows the root of its volume.
fn shows_whole_volume(mount: &mount_table::MountEntry) -> bool {
    let answer = runtime::shows_whole_volume(mount, Duration::from_secs(2));
    // The task's user may be able to use a mount that the worker cannot ask.
    matches!(answer, Ok(true) | Err(control::Error::Denied))
}

/// Aborts the process after user code has crashed with a signal. Its memory may be corrupted, so
/// nothing in the cache may be written back.
async fn abort_after_crash(world: World, worker: Arc<mapreduce::Worker>) {
    worker.wait_for_crash().await;
    worker.leave();
    tracing::error!(
        "user code crashed with a signal: the worker is aborting and must be restarted"
    );
    world.clock.sleep_until(world.clock.now() + CRASH_REPORT_GRACE).await;
    std::process::abort();
}

//! The S3 gateway role: serves a volume over S3, and reconnects after a lost session.
//!
//! To the cluster a gateway is a mount. It has a cache, a journal and a session of that kind.
#![doc(hidden)]
#![expect(clippy::disallowed_methods, reason = "the certificate is in this machine's own files")]

mod certificate;
pub mod keys;
mod state;

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use client::{
    Connection, Connector, Frontend, OutagePolicy, config,
    failure::{Failure, Kind, OrFail as _, Outcome},
    identity,
    remote::{Access, Remote},
};
use fs::Fs;
use monitor::Reporter;
use parking_lot::Mutex;
use runtime::{
    parent,
    reporting::{self, Endpoints},
    session::{ClientIdentity, client_report},
    signals::Shutdown,
};
use s3::{Keys, Objects, Server, ServerOptions};
use tokio::sync::Notify;
use wire::Role;
use world::{Address, Task, World, background};

use self::{certificate::CertificateFiles, keys::Source, state::State};

/// The port on which a gateway listens by default.
pub const DEFAULT_PORT: u16 = 9000;
/// How long a stop waits for the requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of a gateway.
pub struct Settings {
    /// Needs `tls` unless it is a loopback address.
    pub listen: SocketAddr,
    /// The PEM files of the certificate chain and of its key.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// The settings of the HTTP server, except for its certificate.
    pub server: ServerOptions,
    /// The settings of buckets and objects.
    pub objects: s3::Options,
    /// `plumeria dev` manages this gateway.
    pub of_dev: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            listen: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), DEFAULT_PORT),
            tls: None,
            server: ServerOptions::default(),
            objects: s3::Options::default(),
            of_dev: false,
        }
    }
}

/// Runs a gateway until a shutdown signal arrives. `on_ready` gets its URL.
pub async fn run(
    world: &World,
    client: &config::Client,
    settings: Settings,
    endpoints: &Endpoints,
    timeout: Duration,
    on_ready: impl FnOnce(&str),
) -> Outcome {
    let access = Remote::new(world, client, Role::Tool, 0)?.access(world);
    let gateway = Gateway::start(world, client, &access, settings, timeout).await?;
    endpoints.attach(&gateway.reporter());
    let mut shutdown = Shutdown::listen()?;
    parent::report_ready();
    on_ready(&gateway.url);
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        failure = gateway.failed() => return Err(failure),
    }
    gateway.stop(timeout).await;
    Ok(())
}

/// A running gateway.
pub struct Gateway {
    world: World,
    url: String,
    server: Server,
    session: Arc<Session>,
    tasks: Vec<Task>,
}

/// The objects, and the connection that they currently use.
struct Session {
    state: State,
    /// `None` once closed.
    connection: Mutex<Option<Connection>>,
    /// Notified when the file system has failed in a way that a new session cannot repair.
    has_failed: Notify,
}

impl Gateway {
    /// Connects to the volume of `access`, and starts serving.
    #[world::compile_once]
    pub async fn start(
        world: &World,
        client: &config::Client,
        access: &Access,
        settings: Settings,
        timeout: Duration,
    ) -> Outcome<Self> {
        let Settings { listen, tls, server: mut options, objects, of_dev } = settings;
        if tls.is_none() && !listen.ip().is_loopback() {
            return Err(Failure::usage(format!(
                "other machines can reach {listen}, so the gateway needs --tls-cert and --tls-key"
            )));
        }
        let files = tls.map(|(chain, key)| CertificateFiles::load(chain, key)).transpose()?;
        options.certificate = files.as_ref().map(CertificateFiles::certificate);
        world::raise_descriptor_limit();
        let listener = wire::listen(world, &Address::Tcp(listen)).await;
        let listener = listener.or_fail(Kind::Failed, || "cannot serve S3".to_owned())?;
        let address = listener.address();
        let url = format!("http{}://{address}", if files.is_some() { "s" } else { "" });

        let identity = ClientIdentity::gateway(&url, network_id(), of_dev);
        let monitor = Arc::clone(&identity.kernel_monitor);
        let connector = identity.connector(world, access, false, timeout).await?;
        let policy = OutagePolicy::new(options.outage_timeout);
        let connector = connector.with_outage_policy(Some(policy));
        let mut source = Source::new(world, client, access, connector.volume());
        let keys = Keys::new(world);
        source.load(&keys, timeout).await?;
        let connection = connector.connect().await?;

        let objects = Objects::new(world.clone(), Arc::clone(connection.fs()), objects);
        let state = State::new(world, objects.clone(), &keys, options.certificate.clone());
        monitor.get_or_init(|| Box::new(state.clone()));
        let (served, stats) = (objects.clone(), Arc::clone(&state.stats));
        let server = Server::start(world, listener, served, Arc::clone(&keys), options, stats);
        let connection = Mutex::new(Some(connection));
        let session = Arc::new(Session { state, connection, has_failed: Notify::new() });
        let mut tasks = vec![
            background::spawn(world, "access keys", async move { keys.follow(&mut source).await }),
            background::spawn(world, "upload cleanup", async move { objects.run_cleanup().await }),
            background::spawn(world, "snapshot schedule", client::run_schedule(connector.clone())),
            background::spawn(world, "reconnect", Arc::clone(&session).keep_connected(connector)),
        ];
        tasks.extend(
            files.map(|files| {
                background::spawn(world, "S3 certificate", files.follow(world.clone()))
            }),
        );
        tracing::info!(url, version = reporting::VERSION, "S3 gateway started");
        Ok(Self { world: world.clone(), url, server, session, tasks })
    }

    fn reporter(&self) -> Arc<dyn Reporter> {
        let (world, session) = (self.world.clone(), Arc::clone(&self.session));
        reporting::reporter(move || client_report::of_mount(&world, &session.fs(), &session.state))
    }

    async fn failed(&self) -> Failure {
        self.session.has_failed.notified().await;
        let cause = self.session.failure();
        Failure::new(Kind::Failed, format!("the gateway is exiting and must be restarted: {cause}"))
    }

    /// Lets the requests in flight finish, and closes the session.
    pub async fn stop(self, timeout: Duration) {
        self.session.state.mark_stopping();
        self.server.drain(self.world.clock.now() + DRAIN_TIMEOUT.min(timeout)).await;
        self.tasks.iter().for_each(Task::abort);
        let connection = self.session.connection.lock().take();
        if let Some(connection) = connection {
            connection.fs().stop_waiting();
            // Every change that a client has seen succeed is durable already.
            if let Err(error) = connection.close(&self.world, timeout).await {
                tracing::warn!(
                    ?error,
                    "S3 gateway cannot close its session; it ends with its lease"
                );
            }
        }
        // A successor on this address ends the session, so the address is released last.
        drop(self.server);
        tracing::info!(url = self.url, "S3 gateway stopped");
    }
}

/// Identifies this boot of this machine, and the network namespace. Only one process there can
/// listen on an address, so a successful bind proves that the previous gateway is dead.
fn network_id() -> Option<u64> {
    let boot = world::procfs::boot_id()?.into_bytes();
    let namespace = world::procfs::Task::own().link("ns/net")?;
    let mut hasher = DefaultHasher::new();
    (boot, namespace, identity::host_name()).hash(&mut hasher);
    Some(hasher.finish())
}

impl Session {
    async fn keep_connected(self: Arc<Self>, connector: Connector) {
        client::keep_connected(&connector, &*self).await;
        self.state.set_refusal(Some(&self.failure()));
        self.has_failed.notify_one();
    }

    fn failure(&self) -> String {
        self.fs().failure().map(|error| error.to_string()).unwrap_or_default()
    }
}

#[async_trait]
impl Frontend for Session {
    fn fs(&self) -> Arc<Fs> {
        self.state.objects.fs()
    }

    async fn switch_to(&self, next: Arc<Fs>) -> Result<(), fs::Error> {
        self.state.objects.switch_to(next);
        Ok(())
    }

    fn replace_connection(&self, next: Connection) -> Option<Connection> {
        self.connection.lock().replace(next)
    }

    fn set_refusal(&self, reason: Option<&str>) {
        self.state.set_refusal(reason);
    }
}

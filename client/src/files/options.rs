//! Opens a [`Client`].

use std::{path::Path, sync::Arc, time::Duration};

use fs::mkfs::Root;
use lockservice::{clerk, message::Kind};
use wire::Role;
use world::World;

use super::session::Client;
use crate::{
    config,
    connect::{Config, Connector},
    diagnose,
    failure::Outcome,
    hooks::{Hooks, NoHooks},
    identity,
    outage::OutagePolicy,
    remote::{Access, Remote},
    tls,
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings with which a [`Client`] is opened.
///
/// ```no_run
/// # async fn example() -> std::io::Result<()> {
/// let client = client::ClientOptions::new().read_only(true).open("client.toml#archive").await?;
/// assert!(client.write("/new", "").await.is_err());
/// client.close().await
/// # }
/// ```
#[derive(Clone)]
pub struct ClientOptions {
    read_only: bool,
    timeout: Duration,
    session: clerk::Config,
    local_host: Option<String>,
    hooks: Arc<dyn Hooks>,
    closes_on_drop: bool,
    outage_policy: Option<OutagePolicy>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl ClientOptions {
    /// The settings of [`Client::open`].
    pub fn new() -> Self {
        Self {
            read_only: false,
            timeout: DEFAULT_TIMEOUT,
            session: clerk::Config {
                owner: identity::tool_owner("client"),
                host: identity::host_name(),
                kind: Kind::Tool,
                replace: false,
                patience: None,
            },
            local_host: None,
            hooks: Arc::new(NoHooks),
            closes_on_drop: true,
            outage_policy: None,
        }
    }

    /// Refuses all changes. A node whose certificate allows only reading needs this.
    pub const fn read_only(&mut self, read_only: bool) -> &mut Self {
        self.read_only = read_only;
        self
    }

    /// Limits each step of opening, and closing. Default: one minute.
    pub const fn timeout(&mut self, timeout: Duration) -> &mut Self {
        self.timeout = timeout;
        self
    }

    /// Sets the owner and the kind of the session. Default: a tool named `client PID`.
    pub fn session(&mut self, session: clerk::Config) -> &mut Self {
        self.session = session;
        self
    }

    /// Makes reads prefer the replicas on `host`, as it appears in the addresses of block servers.
    pub fn local_host(&mut self, host: Option<String>) -> &mut Self {
        self.local_host = host;
        self
    }

    /// Calls `hooks` while connecting.
    pub fn hooks(&mut self, hooks: Arc<dyn Hooks>) -> &mut Self {
        self.hooks = hooks;
        self
    }

    /// Whether a dropped client closes in the background, which is the default. Otherwise its session
    /// lasts until the runtime ends, and the cluster then sees a crash.
    pub const fn close_on_drop(&mut self, closes_on_drop: bool) -> &mut Self {
        self.closes_on_drop = closes_on_drop;
        self
    }

    /// Makes calls wait while the cluster is unreachable. By default they fail after a minute, and
    /// the client fails for good when its lease ends.
    pub const fn outage_policy(&mut self, policy: OutagePolicy) -> &mut Self {
        self.outage_policy = Some(policy);
        self
    }

    /// As [`Client::open`], with these settings.
    pub async fn open(&self, cluster: impl AsRef<Path>) -> Outcome<Client> {
        let world = wire::tls::deferred(&World::real());
        let read_files = {
            let world = world.clone();
            let name = cluster.as_ref().to_owned();
            move || {
                let config = config::Client::find(name)?;
                tls::enable(&world, &config).map(|()| config)
            }
        };
        let config = world.blocking(read_files).await?;
        self.open_config(&world, &config).await
    }

    /// Opens the volume of a configuration that is already loaded. `world` must come from
    /// [`wire::tls::deferred`].
    pub async fn open_config(&self, world: &World, config: &config::Client) -> Outcome<Client> {
        let access = Remote::new(world, config, Role::Tool, 0)?.access(world);
        diagnose::explain_failure(world, config, self.open_access(world, &access)).await
    }

    /// Opens the volume of `access`, for a process that has its own identity in the cluster.
    #[world::compile_once]
    pub async fn open_access(&self, world: &World, access: &Access) -> Outcome<Client> {
        let connector = self.main_connector(world, access).on_volume(&access.volume).await?;
        let connection = connector.connect().await?;
        Ok(Client::new(access.clone(), connector, connection, self.closes_on_drop))
    }

    /// A connector for the main volume, with these settings and the cache of `access`. If it formats
    /// the volume, the user of this process owns the root directory.
    pub fn main_connector(&self, world: &World, access: &Access) -> Connector {
        let uid = rustix::process::getuid().as_raw();
        let gid = rustix::process::getgid().as_raw();
        let config = Config {
            session: self.session.clone(),
            local_host: self.local_host.clone(),
            fs: fs::Config { read_only: self.read_only, ..access.cache.settings() },
            format_owner: identity::tool_owner("format"),
            root: Root { uid, gid, mode: 0o755 },
            timeout: self.timeout,
        };
        Connector::new(world.clone(), access.services.clone(), config)
            .with_loans(access.cache.loans)
            .with_journal_quorum(access.cache.journal.quorum())
            .with_outage_policy(self.outage_policy)
            .with_hooks(Arc::clone(&self.hooks))
    }
}

impl Client {
    /// Connects to a cluster as the user of this process, with the umask 022.
    ///
    /// `cluster` is a node directory, a data directory of `plumeria dev`, a client configuration
    /// file, or a path inside a mount. `PATH#NAME` selects the volume `NAME`. If the configuration
    /// has TLS, the certificate is renewed in the background until the runtime ends.
    ///
    /// # Errors
    /// The [kind](crate::failure::Kind) is `Usage` for an unusable configuration or certificate, and
    /// `Unreachable` if the cluster does not answer. The error converts to an [`std::io::Error`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn open(cluster: impl AsRef<Path>) -> Outcome<Self> {
        ClientOptions::new().open(cluster).await
    }
}

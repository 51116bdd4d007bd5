//! Opens and closes the session of a [`Client`].

use std::{io, path::Path, sync::Arc, time::Duration};

use fs::{Fs, permissions::User};
use lockservice::{clerk, message::Kind};
use parking_lot::Mutex;
use rustix::process;
use wire::Role;
use world::World;

use crate::{
    config,
    connect::Connection,
    diagnose,
    failure::Outcome,
    identity,
    remote::{Access, Remote},
    tls,
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_UMASK: u32 = 0o022;

/// A connection to one volume of a cluster, on behalf of one user.
///
/// A client runs the file system in this process, with its own cache and journal, and is coherent
/// with all mounts. Paths count from the root of the volume. Each operation checks modes, ACLs and
/// sticky bits for the client's user. Clones share the connection.
///
/// ```no_run
/// # async fn example() -> std::io::Result<()> {
/// let client = client::Client::open("/var/lib/plumeria").await?;
/// client.create_dir_all("/reports/daily").await?;
/// client.write("/reports/daily/total", "42\n").await?;
/// for entry in client.read_dir("/reports/daily").await? {
///     println!("{}", entry.path().display());
/// }
/// client.close().await
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    pub(super) session: Arc<Session>,
    pub(super) user: User,
}

/// The connection that clients and their open files share.
pub(super) struct Session {
    pub(super) fs: Arc<Fs>,
    world: World,
    timeout: Duration,
    /// `None` once closed.
    connection: Mutex<Option<Connection>>,
}

/// The settings with which a [`Client`] is opened.
///
/// ```no_run
/// # async fn example() -> std::io::Result<()> {
/// let client = client::ClientOptions::new().read_only(true).open("client.toml#archive").await?;
/// assert!(client.write("/new", "").await.is_err());
/// client.close().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ClientOptions {
    read_only: bool,
    timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl ClientOptions {
    /// The settings of [`Client::open`].
    pub const fn new() -> Self {
        Self { read_only: false, timeout: DEFAULT_TIMEOUT }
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

    /// As [`Client::open`], with these settings.
    pub async fn open(&self, cluster: impl AsRef<Path>) -> Outcome<Client> {
        let world = wire::tls::deferred(&World::real());
        let prepare = {
            let world = world.clone();
            let name = cluster.as_ref().to_owned();
            move || {
                let config = config::Client::find(name)?;
                tls::enable_as(&world, &config, Role::Tool, 0).map(|()| config)
            }
        };
        let config = world.blocking(prepare).await?;
        let access = Remote::with_tls_enabled(&world, &config, Role::Tool, 0).access(&world);
        let connect = self.connect(&world, &access);
        let connection = diagnose::explain_failure(&world, &config, connect).await?;
        let session = Session {
            fs: Arc::clone(connection.fs()),
            world,
            timeout: self.timeout,
            connection: Mutex::new(Some(connection)),
        };
        Ok(Client { session: Arc::new(session), user: process_user() })
    }

    async fn connect(&self, world: &World, access: &Access) -> Outcome<Connection> {
        let session = clerk::Config {
            owner: identity::tool_owner("client"),
            host: identity::host_name(),
            kind: Kind::Tool,
            replace: false,
            patience: None,
        };
        let connector = access.main_connector(world, session, None, self.read_only, self.timeout);
        Ok(connector.on_volume(&access.volume).await?.connect().await?)
    }
}

fn process_user() -> User {
    User {
        uid: process::geteuid().as_raw(),
        gid: process::getegid().as_raw(),
        groups: process::getgroups().unwrap_or_default().iter().map(|gid| gid.as_raw()).collect(),
        umask: DEFAULT_UMASK,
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
    /// `Unreachable` if the cluster does not answer. The error converts to an [`io::Error`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn open(cluster: impl AsRef<Path>) -> Outcome<Self> {
        ClientOptions::new().open(cluster).await
    }

    /// A client for `user` that shares this connection. User 0 passes all checks.
    ///
    /// This process makes the checks, so they protect a program's users from each other, and not the
    /// volume from the program.
    ///
    /// ```no_run
    /// # async fn example(client: client::Client) {
    /// let guest = client::User { uid: 1001, gid: 100, groups: Vec::new(), umask: 0o077 };
    /// let error = client.as_user(guest).read("/private/notes").await.unwrap_err();
    /// assert_eq!(error.kind(), std::io::ErrorKind::PermissionDenied);
    /// # }
    /// ```
    #[must_use]
    pub fn as_user(&self, user: User) -> Self {
        Self { session: Arc::clone(&self.session), user }
    }

    /// Makes all changes durable and ends the session, for all clones and open files too.
    ///
    /// A client that is only dropped closes in the background. If the program exits first, the
    /// cluster sees a crash: changes that were not synced may be lost, and other clients wait for the
    /// lease to end.
    pub async fn close(self) -> io::Result<()> {
        let Some(connection) = self.session.connection.lock().take() else { return Ok(()) };
        let closed = connection.close(&self.session.world, self.session.timeout).await;
        closed.map_err(|error| crate::failure::Failure::from(error).into())
    }

    pub(super) fn fs(&self) -> &Fs {
        &self.session.fs
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let Some(connection) = self.connection.get_mut().take() else { return };
        let world = self.world.clone();
        let timeout = self.timeout;
        self.world.spawn("close client", async move {
            if let Err(error) = connection.close(&world, timeout).await {
                tracing::warn!(
                    ?error,
                    "cannot close a dropped client; unsynced changes may be lost"
                );
            }
        });
    }
}

//! A [`Client`] and the life cycle of its session.

use std::{io, sync::Arc, time::Duration};

use fs::{Fs, permissions::User};
use lockservice::{Clerk, Registry};
use parking_lot::Mutex;
use rustix::process;

use crate::{
    connect::{Connection, Connector},
    failure::Outcome,
    remote::Access,
};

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
    clerk: Arc<Clerk>,
    access: Access,
    connector: Connector,
    closes_on_drop: bool,
    /// `None` once closed.
    connection: Mutex<Option<Connection>>,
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
    pub(super) fn new(
        access: Access,
        connector: Connector,
        connection: Connection,
        closes_on_drop: bool,
    ) -> Self {
        let session = Session {
            fs: Arc::clone(connection.fs()),
            clerk: Arc::clone(connection.clerk()),
            access,
            connector,
            closes_on_drop,
            connection: Mutex::new(Some(connection)),
        };
        Self { session: Arc::new(session), user: process_user() }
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
        Ok(self.disconnect().await?)
    }

    /// As [`Client::close`], with the error type of [`Client::open`].
    pub async fn disconnect(self) -> Outcome {
        let Some(connection) = self.session.connection.lock().take() else { return Ok(()) };
        let connector = self.connector();
        Ok(connection.close(&connector.world, connector.config.timeout).await?)
    }

    /// Waits until the lease is lost, or the volume is reverted or deleted. In the last two cases,
    /// the session gets up to `close_timeout` to close.
    pub async fn wait_until_failed(&self, close_timeout: Duration) {
        let Session { fs, clerk, connector, .. } = &*self.session;
        let connection = Connection::without_hook(Arc::clone(fs), Arc::clone(clerk));
        connection.wait_until_failed(&connector.world, close_timeout).await;
    }

    /// The file system below this client. It checks no permissions.
    pub fn fs(&self) -> &Arc<Fs> {
        &self.session.fs
    }

    /// The cluster's registry, under this client's session.
    pub fn registry(&self) -> Registry {
        self.session.clerk.registry()
    }

    /// The handles to the cluster's services.
    pub fn access(&self) -> &Access {
        &self.session.access
    }

    /// Opens further sessions on this volume, with the settings of this client.
    pub fn connector(&self) -> &Connector {
        &self.session.connector
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let connection = self.connection.get_mut().take();
        let Some(connection) = connection.filter(|_| self.closes_on_drop) else { return };
        let world = self.connector.world.clone();
        let timeout = self.connector.config.timeout;
        self.connector.world.spawn("close client", async move {
            if let Err(error) = connection.close(&world, timeout).await {
                tracing::warn!(
                    ?error,
                    "cannot close a dropped client; unsynced changes may be lost"
                );
            }
        });
    }
}

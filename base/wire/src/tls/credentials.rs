//! A node's certificate, key and trusted CA, which can be replaced while the process runs.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use world::{Clock, Disk, Task, Time, Wall, World, background};

use super::{config::Configs, live::LiveConnections, paths::Paths};
use crate::{
    auth::Principal,
    pki::{CertificateInfo, Error},
};

/// The file with the trusted CA certificates.
pub const CA_FILE: &str = "ca.pem";
/// The file with the node's certificate, followed by any intermediate certificates.
pub const CERTIFICATE_FILE: &str = "node.pem";
/// The file with the node's private key.
pub const KEY_FILE: &str = "node.key";

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Whether a process also uses plain TCP. A plain cluster moves through the modes in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Mode {
    /// Serve plain TCP and TLS, and connect with plain TCP.
    Accept,
    /// Serve plain TCP and TLS, and connect with TLS.
    Prefer,
    /// Use only TLS.
    #[default]
    Require,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Accept => "accept",
            Self::Prefer => "prefer",
            Self::Require => "require",
        })
    }
}

impl FromStr for Mode {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self, Error> {
        let mut modes = [Self::Accept, Self::Prefer, Self::Require].into_iter();
        modes.find(|mode| mode.to_string() == text).ok_or_else(|| {
            Error::new(format!("{text:?} is not a TLS mode: expected accept, prefer or require"))
        })
    }
}

/// The contents of the three credential files.
#[derive(Clone, PartialEq, Eq)]
pub struct Pems {
    /// The contents of [`CA_FILE`].
    pub ca: String,
    /// The contents of [`CERTIFICATE_FILE`].
    pub certificate: String,
    /// The contents of [`KEY_FILE`].
    pub key: String,
}

impl Pems {
    fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, Error> {
        let read = |name: &str| {
            let path = dir.join(name);
            let bytes = disk
                .read(&path)
                .map_err(|error| Error::new(format!("cannot read {}: {error}", path.display())))?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        Ok(Self { ca: read(CA_FILE)?, certificate: read(CERTIFICATE_FILE)?, key: read(KEY_FILE)? })
    }
}

/// The TLS state of a process. Cheap to clone; clones share the state.
#[derive(Clone)]
pub struct Credentials(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    dir: Option<PathBuf>,
    mode: Mode,
    current: Mutex<(Pems, Arc<Configs>)>,
    /// The files as they were last loaded. Locked during a reload.
    files: Mutex<Pems>,
    connections: Arc<LiveConnections>,
    paths: Paths,
    next_warning: Mutex<Time>,
}

impl Credentials {
    /// Creates credentials. An expired certificate is accepted here, and refused by peers.
    ///
    /// # Errors
    /// If a text is malformed, or key, certificate and CA do not belong together.
    pub fn new(world: &World, pems: &Pems, mode: Mode) -> Result<Self, Error> {
        Self::build(world, pems, mode, None)
    }

    /// Reads the credentials from the files in `dir`. Blocks.
    ///
    /// # Errors
    /// If a file cannot be read, or as for [`Credentials::new`].
    pub fn load(world: &World, dir: &Path, mode: Mode) -> Result<Self, Error> {
        Self::build(world, &Pems::read(&*world.disk, dir)?, mode, Some(dir.to_owned()))
    }

    fn build(world: &World, pems: &Pems, mode: Mode, dir: Option<PathBuf>) -> Result<Self, Error> {
        let configs = Configs::new(&world.clock, &pems.ca, &pems.certificate, &pems.key)?;
        Ok(Self(Arc::new(Shared {
            clock: world.clock.clone(),
            disk: world.disk.clone(),
            dir,
            mode,
            current: Mutex::new((pems.clone(), Arc::new(configs))),
            files: Mutex::new(pems.clone()),
            connections: Arc::default(),
            paths: Paths::default(),
            next_warning: Mutex::new(Time::ZERO),
        })))
    }

    /// Uses `pems` from now on. Open connections continue. They outlive the old certificate if the
    /// new one has the same node and all of its grants.
    ///
    /// # Errors
    /// As for [`Credentials::new`], or if the cluster differs. The old credentials then stay.
    pub fn replace(&self, pems: &Pems) -> Result<(), Error> {
        let configs = Configs::new(&self.0.clock, &pems.ca, &pems.certificate, &pems.key)?;
        let (old, new) = (self.principal().cluster, configs.certificate.principal.cluster);
        if old != new {
            return Err(Error::new(format!(
                "the new certificate is for cluster {new}, but this process belongs to {old}"
            )));
        }
        *self.0.current.lock() = (pems.clone(), Arc::new(configs));
        Ok(())
    }

    /// Reads the files again, and returns whether they had changed. Blocks.
    ///
    /// # Errors
    /// If a file cannot be read, or as for [`Credentials::replace`].
    pub fn reload(&self) -> Result<bool, Error> {
        let Some(dir) = self.dir() else { return Ok(false) };
        let mut files = self.0.files.lock();
        let pems = Pems::read(&*self.0.disk, dir)?;
        if pems == *files {
            return Ok(false);
        }
        self.replace(&pems)?;
        *files = pems;
        Ok(true)
    }

    /// Starts a task that calls [`Credentials::reload`] once a second.
    pub fn watch_files(&self, world: &World) -> Task {
        let (credentials, context) = (self.clone(), world.clone());
        background::spawn(world, "tls reload", async move {
            let mut failures: u64 = 0;
            loop {
                context.clock.sleep(RELOAD_INTERVAL).await;
                let credentials = credentials.clone();
                let reloaded = context.blocking(move || credentials.reload()).await;
                background::record(&reloaded);
                match reloaded {
                    Ok(changed) => {
                        failures = 0;
                        if changed {
                            tracing::info!("reloaded the TLS certificate");
                        }
                    }
                    Err(error) => {
                        failures += 1;
                        // A single failure is normal while key and certificate are being replaced.
                        if failures % 3600 == 2 {
                            tracing::warn!(%error, "cannot reload the TLS files; keeping the old");
                        }
                    }
                }
            }
        })
    }

    /// Replaces the set of revoked nodes, and closes all connections from and to them.
    pub fn set_revoked(&self, nodes: BTreeSet<u64>) {
        self.0.connections.set_revoked(nodes);
    }

    /// Returns the revoked nodes.
    #[must_use]
    pub fn revoked(&self) -> BTreeSet<u64> {
        self.0.connections.revoked()
    }

    /// Returns the contents of the current certificate.
    #[must_use]
    pub fn certificate(&self) -> CertificateInfo {
        self.configs().certificate.clone()
    }

    /// Returns the principal of the current certificate.
    #[must_use]
    pub fn principal(&self) -> Principal {
        self.certificate().principal
    }

    /// Returns the trusted CA certificates.
    #[must_use]
    pub fn ca_pem(&self) -> String {
        self.0.current.lock().0.ca.clone()
    }

    /// Returns the last second at which the CA is valid. Of several CAs, the first counts.
    #[must_use]
    pub fn ca_expires_at(&self) -> Wall {
        self.configs().ca_expires_at
    }

    /// Returns the mode.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.0.mode
    }

    /// Returns the directory that was given to [`Credentials::load`].
    #[must_use]
    pub fn dir(&self) -> Option<&Path> {
        self.0.dir.as_deref()
    }

    pub(super) fn configs(&self) -> Arc<Configs> {
        self.0.current.lock().1.clone()
    }

    pub(crate) fn paths(&self) -> &Paths {
        &self.0.paths
    }

    pub(super) fn connections(&self) -> &Arc<LiveConnections> {
        &self.0.connections
    }

    /// Logs a refused client at a limited rate, because clients decide how often that happens.
    pub(super) fn log_refusal(&self, reason: &str) {
        let (now, mut next) = (self.0.clock.now(), self.0.next_warning.lock());
        if now >= *next {
            *next = now + WARNING_INTERVAL;
            tracing::warn!(reason, "TLS client refused");
        }
    }
}

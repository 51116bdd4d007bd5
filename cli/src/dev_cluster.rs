//! Recognizes the cluster of `plumeria dev` by any name of it, and says how to start it.

use std::{
    os::unix::{ffi::OsStringExt as _, net::UnixStream},
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Kind},
};
use server::dev::datadir;
use world::shell::quoted;
use world::{Address, World};

/// The file in the data directory that has the path of the latest mount point.
pub(crate) const MOUNTPOINT_FILE: &str = "run/mountpoint";
/// How long a `plumeria dev` that was started at the same moment gets to lock its directory.
const START_GRACE: Duration = Duration::from_millis(500);

/// The data directory of a `dev` cluster.
pub(crate) struct DevCluster(pub(crate) PathBuf);

impl DevCluster {
    /// `name` is any form of CLUSTER.
    pub(crate) fn named(name: &Path) -> Option<Self> {
        Self::at(name).or_else(|| Self::of_config(&Client::locate(name).ok()?.0))
    }

    /// `config` is the data directory or its client configuration file.
    pub(crate) fn of_config(config: &Path) -> Option<Self> {
        let is_generated = config.ends_with("run/client.toml");
        Self::at(if is_generated { config.parent()?.parent()? } else { config })
    }

    fn at(dir: &Path) -> Option<Self> {
        dir.join("plumeria.toml").is_file().then(|| Self(dir.to_owned()))
    }

    /// Where `plumeria dev` has mounted the cluster last.
    pub(crate) fn mountpoint(&self) -> Option<PathBuf> {
        let bytes = std::fs::read(self.0.join(MOUNTPOINT_FILE)).ok()?;
        Some(std::ffi::OsString::from_vec(bytes).into())
    }

    pub(crate) fn start_command(&self) -> String {
        let mountpoint =
            self.mountpoint().map_or_else(|| "MOUNTPOINT".to_owned(), |it| quoted(&it));
        format!("plumeria dev {} {mountpoint} --detach", quoted(&self.0))
    }

    /// The error for a command that needs the cluster, if it is stopped.
    pub(crate) fn check_stopped(&self, world: &World) -> Option<Failure> {
        (!datadir::in_use(world, &self.0)).then(|| {
            let (dir, start) = (self.0.display(), self.start_command());
            let message = format!("the cluster in {dir} is not running: start it with `{start}`");
            Failure::new(Kind::Unreachable, message)
        })
    }

    /// As [`Self::check_stopped`], for a cluster that may be starting, or whose servers were started
    /// by hand.
    pub(crate) async fn confirm_stopped(&self, world: &World, client: &Client) -> Option<Failure> {
        let is_silent = || {
            client.coordinators.iter().all(|peer| match &peer.address {
                Address::Unix(socket) => refuses(socket),
                _ => false,
            })
        };
        if !is_silent() {
            return None;
        }
        world.clock.sleep(START_GRACE).await;
        is_silent().then(|| self.check_stopped(world)).flatten()
    }
}

/// Whether no process listens on `socket`.
fn refuses(socket: &Path) -> bool {
    use std::io::ErrorKind::{ConnectionRefused, NotFound};
    let socket = socket.to_owned();
    // A connection to a frozen server with a full backlog would wait.
    let error =
        client::mount_table::with_timeout(START_GRACE, || UnixStream::connect(socket).err());
    error.flatten().is_some_and(|error| matches!(error.kind(), ConnectionRefused | NotFound))
}

//! Requests to the daemon of a mount, sent through the mount itself. Each has a timeout.

pub(crate) mod cluster;
pub(crate) mod loss;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::mount_table::{self, Origin};
use fs::quota::Quota;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::mount_state::MountState;

/// Large enough for the layout of a file.
const MAX_VALUE_BYTES: usize = 4096;

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The daemon did not answer within this time.
    #[error(
        "no answer within {}: the daemon is stopped, the cluster is unreachable, or write-back needs a longer --timeout",
        humantime::format_duration(*.0)
    )]
    Timeout(Duration),
    /// The kernel connection has ended.
    #[error(
        "the daemon has died or was disconnected, and changes it had not written back are lost"
    )]
    Dead,
    /// The file system of the daemon has failed, or has lost changes with its session.
    #[error(
        "the mount has failed or lost its session (see its log), and changes it had not written back are lost from the volume; `plumeria doctor` names the copies that it has kept"
    )]
    Failed,
    /// The daemon does not know the request.
    #[error("the daemon is from a release before 0.6.0: unmount and mount again")]
    Unsupported,
    /// The kernel refused this user.
    #[error("the mount belongs to another user and was made without allow_other")]
    Denied,
    /// The root of a `subdir` mount cannot be found.
    #[error("the mounted directory was removed, or the cluster is unreachable")]
    SubdirGone,
    /// The mount has no session.
    #[error(
        "the mount shows a snapshot or is a read replica; use an ordinary mount, which has snapshots in .snapshots"
    )]
    Snapshot,
    /// The daemon returned this error.
    #[error("write-back failed: {0}")]
    WriteBack(Errno),
}

impl From<Errno> for Error {
    fn from(errno: Errno) -> Self {
        match errno {
            Errno::NOTCONN | Errno::CONNABORTED => Self::Dead,
            Errno::SHUTDOWN => Self::Failed,
            Errno::OPNOTSUPP | Errno::NODATA => Self::Unsupported,
            Errno::ACCESS => Self::Denied,
            other => Self::WriteBack(other),
        }
    }
}

/// What a daemon reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Daemon {
    pid: u32,
    pid_namespace: Option<PathBuf>,
    /// The mount has the `sync` option.
    pub synchronous: bool,
    /// The cluster and the volume. `MountEntry::origin` reads this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The abstract Unix socket on which users without the node's key submit jobs.
    #[serde(default)]
    pub job_proxy: Option<String>,
    /// The id of the cluster, in hexadecimal. A backup has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
}

impl Daemon {
    /// The process id, if the daemon runs in this PID namespace.
    pub fn local_pid(&self) -> Option<u32> {
        (self.pid_namespace == pid_namespace()).then_some(self.pid)
    }
}

fn pid_namespace() -> Option<PathBuf> {
    world::procfs::Task::own().link("ns/pid")
}

/// Asks the daemon of `mountpoint` to describe itself. Does not involve the cluster.
pub fn daemon(mountpoint: &Path, timeout: Duration) -> Result<Daemon, Error> {
    let value = read_attribute(mountpoint, fs::control::DAEMON, timeout).map_err(|error| {
        // An earlier release looks the name up as a stored attribute, which can fail with EIO.
        if matches!(error, Error::WriteBack(_)) { Error::Unsupported } else { error }
    })?;
    serde_json::from_slice(&value).map_err(|_| Error::Unsupported)
}

/// Asks the daemon of `mountpoint` whether it can serve. Does not involve the cluster.
pub fn state(mountpoint: &Path, timeout: Duration) -> Result<MountState, Error> {
    let value = read_attribute(mountpoint, fs::control::STATE, timeout)?;
    serde_json::from_slice(&value).map_err(|_| Error::Unsupported)
}

/// Makes the daemon of `mountpoint` write back its whole cache.
pub fn sync(mountpoint: &Path, timeout: Duration) -> Result<(), Error> {
    loss::write_back(mountpoint, timeout)
        .inspect_err(|error| loss::acknowledge(mountpoint, *error, timeout))
}

/// The directory of the volume that `mountpoint` shows, or `None` if it shows the whole volume.
pub fn subdir(mountpoint: &Path, timeout: Duration) -> Result<Option<String>, Error> {
    match read_attribute(mountpoint, fs::control::ROOT, timeout) {
        Ok(path) => Ok((path != b"/").then(|| String::from_utf8_lossy(&path).into_owned())),
        Err(Error::WriteBack(Errno::STALE)) => Err(Error::SubdirGone),
        Err(Error::WriteBack(Errno::ROFS)) => Err(Error::Snapshot),
        Err(error) => Err(error),
    }
}

/// Asks where the file `path` is stored. A symbolic link is not followed.
pub fn layout(path: &Path, timeout: Duration) -> Result<fs::FileLayout, Error> {
    let path = path.to_owned();
    let value = with_timeout(timeout, move || {
        let mut value = vec![0; MAX_VALUE_BYTES];
        let length = rustix::fs::lgetxattr(&path, fs::control::LAYOUT, &mut value[..])?;
        Ok::<_, Errno>(fs::control::decode_layout(&value[..length]))
    });
    value??.ok_or(Error::Unsupported)
}

/// The quota that `path` is charged to, and the path of its directory within the volume.
pub fn quota(path: &Path, timeout: Duration) -> Result<Option<(Quota, Option<String>)>, Error> {
    match read_attribute(path, fs::control::QUOTA, timeout)?.as_slice() {
        [] => Ok(None),
        value => fs::control::decode_quota(value).map(Some).ok_or(Error::Unsupported),
    }
}

pub(crate) fn read_attribute(
    path: &Path,
    name: &'static str,
    timeout: Duration,
) -> Result<Vec<u8>, Error> {
    Ok(mount_table::read_attribute(path, name, timeout).ok_or(Error::Timeout(timeout))??)
}

/// Runs a call that may block on a mount; see [`mount_table::with_timeout`].
pub fn with_timeout<T: Send + 'static>(
    timeout: Duration,
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    mount_table::with_timeout(timeout, call).ok_or(Error::Timeout(timeout))
}

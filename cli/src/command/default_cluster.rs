//! Finds the cluster of a command that was given none: that of the mount around the working
//! directory, or else this machine's node.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Outcome},
    mount_table::{self, MountEntry},
    tls::{self, renewal},
};
use nodes::TlsDir;
use runtime::is_of_other_cluster;
use world::World;

use crate::args::node::DefaultCluster;

/// The usual node directories of a server and of a client.
const DEFAULT_DIRS: [&str; 2] = ["/var/lib/plumeria", "/etc/plumeria"];

/// The default of CLUSTER. With `prefers_node`, a mount of the node's own cluster gives way to the
/// node, whose certificate may allow more than the mount's.
pub(crate) fn find(prefers_node: bool) -> Option<PathBuf> {
    let Some(mount) = working_mount() else {
        return node_dir();
    };
    let is_same = |dir: &PathBuf| Client::find(dir).is_ok_and(|it| mount.is_of_cluster(it.cluster));
    let node = node_dir().filter(|dir| prefers_node && is_same(dir));
    node.or(Some(mount.mountpoint))
}

fn working_mount() -> Option<MountEntry> {
    mount_table::containing(&std::env::current_dir().ok()?).ok()?
}

/// For a command that removes a disk or a machine, by default from the cluster of this machine's node.
/// Inside a mount of another cluster, the lists from which the user has chosen show that other one.
pub(super) fn require_unambiguous(cluster: &DefaultCluster, timeout: Duration) -> Outcome {
    if cluster.cluster.is_none()
        && let (Some(mount), Some(node)) = (working_mount(), node_dir())
        && is_of_other_cluster(&mount, Client::find(&node)?.cluster, timeout)
    {
        return Err(Failure::usage(format!(
            "CLUSTER is missing, and the working directory is in another cluster than this machine: \
             pass `.` or {}",
            node.display()
        )));
    }
    Ok(())
}

/// The first default directory that has a client configuration.
fn node_dir() -> Option<PathBuf> {
    let exists = |dir: &PathBuf| !matches!(dir.join("client.toml").try_exists(), Ok(false));
    DEFAULT_DIRS.iter().map(PathBuf::from).find(exists)
}

/// Returns `given`, or else this machine's node directory.
pub(crate) fn locate(given: Option<&Path>) -> Outcome<PathBuf> {
    given.map(Path::to_owned).or_else(node_dir).ok_or_else(|| {
        Failure::usage(format!(
            "there is no node directory in {}: pass one or the data directory of `plumeria dev`, set \
             PLUMERIA_CLUSTER, or create one with `plumeria init` or `plumeria join`",
            DEFAULT_DIRS.join(" or ")
        ))
    })
}

/// Reads the client configuration and enables TLS. Refuses a cluster without TLS.
pub(super) fn connect(world: &World, cluster: &DefaultCluster) -> Outcome<(Client, TlsDir)> {
    let client = Client::find(locate(cluster.cluster.as_deref())?)?;
    tls::enable(world, &client)?;
    renewal::agent()?;
    let dir = client.tls.as_ref().map(|tls| tls.dir.clone()).unwrap_or_default();
    Ok((client, TlsDir::new(world, &dir)))
}

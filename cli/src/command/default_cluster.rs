//! Finds the cluster of a command that was given none: that of the mount around the working
//! directory, or else this machine's node.

use std::path::{Path, PathBuf};

use client::{
    config::Client,
    failure::{Failure, Outcome},
    mount_table,
    tls::{self, renewal},
};
use nodes::TlsDir;
use world::World;

use crate::args::node::DefaultCluster;

/// The usual node directories of a server and of a client.
const DEFAULT_DIRS: [&str; 2] = ["/var/lib/plumeria", "/etc/plumeria"];

/// The default of CLUSTER. With `prefers_node`, a mount of the node's own cluster gives way to the
/// node, whose certificate may allow more than the mount's.
pub(crate) fn find(prefers_node: bool) -> Option<PathBuf> {
    let working_dir = std::env::current_dir().ok();
    let Some(mount) = working_dir.and_then(|dir| mount_table::containing(&dir).ok()?) else {
        return node_dir();
    };
    let is_same = |dir: &PathBuf| Client::find(dir).is_ok_and(|it| mount.is_of_cluster(it.cluster));
    let node = node_dir().filter(|dir| prefers_node && is_same(dir));
    node.or(Some(mount.mountpoint))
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
            "there is no node directory in {}: pass one, set PLUMERIA_CLUSTER, or create one with \
             `plumeria init` or `plumeria join`",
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

//! Finds the secured cluster of a command whose CLUSTER is optional.

use std::path::{Path, PathBuf};

use client::{
    config::Client,
    failure::{Failure, Outcome},
    tls::{self, renewal},
};
use nodes::TlsDir;
use world::World;

use crate::args::node::DefaultCluster;

/// The usual node directories of a server and of a client.
const DEFAULT_DIRS: [&str; 2] = ["/var/lib/plumeria", "/etc/plumeria"];

/// Returns `given`, or else the first default directory that has a client configuration.
pub(crate) fn locate(given: Option<&Path>) -> Outcome<PathBuf> {
    let exists = |dir: &&Path| !matches!(dir.join("client.toml").try_exists(), Ok(false));
    let found = given.or_else(|| DEFAULT_DIRS.iter().map(Path::new).find(exists));
    found.map(Path::to_owned).ok_or_else(|| {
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

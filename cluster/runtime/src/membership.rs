//! Client membership in the registry. Mounts and workers register for the lifetime of their
//! session, `plumeria status` lists them, and jobs find their workers there.

use std::time::Duration;

use bytes::Bytes;
use client::{
    config::Client,
    failure::{Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::{
    Registry,
    registry::{NodePath, Query, QueryKind, QueryResults, Revision, Tree, recipes::Members},
};
use serde_json::{Value, json};
use wire::Role;
use world::{Address, Time, World};

/// The parent node of mounts, which register under their session ID.
pub(crate) const MOUNTS: &str = "/mounts";
/// The parent node of workers, which register under their node ID.
pub const WORKERS: &str = "/workers";

/// The maximum number of nodes to read in one request.
const MAX_READ_BATCH: usize = 64;

/// Registers a client below `group` until the session of `registry` ends. A failure is only logged,
/// because a mount's registration serves only `plumeria status`.
pub(crate) async fn register(
    world: &World,
    registry: &Registry,
    group: &str,
    name: &str,
    info: Value,
) {
    if let Err(error) = try_register(world, registry, group, name, info).await {
        tracing::warn!(%error, group, name, "cannot register this client; `plumeria status` will not list it as registered");
    }
}

/// Registers a client below `group` until the session of `registry` ends.
pub async fn try_register(
    world: &World,
    registry: &Registry,
    group: &str,
    name: &str,
    mut info: Value,
) -> Result<(), lockservice::Error> {
    info["host"] = Value::from(rustix::system::uname().nodename().to_string_lossy());
    info["pid"] = Value::from(std::process::id());
    info["since"] = Value::from(world.clock.wall().seconds);
    Members::new(registry, NodePath::new(group)?).join(name, info.to_string()).await
}

/// A client's entry in the registry.
pub struct Registration {
    /// The path of the registry node.
    pub node: String,
    /// The node's data.
    pub info: Value,
}

impl Registration {
    /// The node ID and address, if this is a worker.
    pub fn worker(&self) -> Option<(u64, Address)> {
        let node = self.node.strip_prefix(WORKERS)?.strip_prefix('/')?.parse().ok()?;
        Some((node, self.info["what"].as_str()?.parse().ok()?))
    }

    /// The volume of a worker.
    pub fn volume(&self) -> &str {
        self.info["volume"].as_str().unwrap_or(wire::rights::MAIN_VOLUME)
    }

    /// The registration as JSON.
    pub fn json(&self) -> Value {
        json!({ "node": self.node, "about": self.info })
    }
}

/// Lists all registered clients.
pub async fn registered(
    world: &World,
    client: &Client,
    timeout: Duration,
) -> Outcome<Vec<Registration>> {
    let locks = Remote::new(world, client, Role::Tool, 0)?.access(world).services.locks;
    let deadline = world.clock.now() + timeout;
    let read = read(&*locks, deadline);
    read.await.or_fail(Kind::Unreachable, || "the registry is unreachable".to_owned())
}

/// The workers in one coordinator's copy of the registry, which may be out of date.
pub fn workers_in(tree: &Tree) -> Vec<(u64, Address)> {
    let read = |node: &str, what| {
        tree.read(&Query { path: NodePath::new(node).ok()?, what, version: None }).ok()
    };
    let worker = |name: String| {
        let node = format!("{WORKERS}/{name}");
        let info = serde_json::from_slice(&read(&node, QueryKind::Data)?.data).ok()?;
        Registration { node, info }.worker()
    };
    let names = read(WORKERS, QueryKind::Children).into_iter().flat_map(|node| node.children);
    names.filter_map(worker).collect()
}

/// The address under which worker `node` is registered, if it is.
pub async fn worker_address(
    store: &dyn lockservice::Service,
    node: u64,
    deadline: Time,
) -> Outcome<Option<Address>> {
    let node = format!("{WORKERS}/{node}");
    let read = async {
        let mut revision = store.sync(deadline).await?;
        let query = [(NodePath::new(&node)?, QueryKind::Data)];
        read_nodes(store, &query, &mut revision, deadline).await
    };
    let found =
        read.await.or_fail(Kind::Unreachable, || "the registry is unreachable".to_owned())?;
    let Some(Ok(found)) = found.results.into_iter().next() else { return Ok(None) };
    let info = serde_json::from_slice(&found.data).unwrap_or_default();
    Ok(Registration { node, info }.worker().map(|(_, address)| address))
}

/// Lists all registered clients in `store`.
pub async fn read(
    store: &dyn lockservice::Service,
    deadline: Time,
) -> Result<Vec<Registration>, lockservice::Error> {
    let nodes = read_children(store, &[MOUNTS, WORKERS], deadline).await?.into_iter();
    let registration = |(path, data): (NodePath, Bytes)| Registration {
        node: path.to_string(),
        info: serde_json::from_slice(&data).unwrap_or_default(),
    };
    Ok(nodes.map(registration).collect())
}

/// Reads the children of the nodes `groups` with their data. Needs no session.
async fn read_children(
    store: &dyn lockservice::Service,
    groups: &[&str],
    deadline: Time,
) -> Result<Vec<(NodePath, Bytes)>, lockservice::Error> {
    // Make all changes that completed before this call visible.
    let mut revision = store.sync(deadline).await?;
    let mut paths = Vec::new();
    for group in groups {
        let group = NodePath::new(*group)?;
        let replies =
            read_nodes(store, &[(group.clone(), QueryKind::Children)], &mut revision, deadline)
                .await?;
        for name in replies.results.into_iter().flatten().flat_map(|node| node.children) {
            paths.push(group.child(&name)?);
        }
    }
    let mut children = Vec::new();
    for batch in paths.chunks(MAX_READ_BATCH) {
        let data: Vec<_> = batch.iter().map(|path| (path.clone(), QueryKind::Data)).collect();
        let replies = read_nodes(store, &data, &mut revision, deadline).await?;
        for (path, node) in batch.iter().zip(replies.results) {
            // The node may have been deleted since its parent was listed.
            children.extend(node.ok().map(|node| (path.clone(), node.data)));
        }
    }
    Ok(children)
}

async fn read_nodes(
    store: &dyn lockservice::Service,
    what: &[(NodePath, QueryKind)],
    revision: &mut Revision,
    deadline: Time,
) -> Result<QueryResults, lockservice::Error> {
    let to_query = |(path, what): &(NodePath, QueryKind)| Query {
        path: path.clone(),
        what: *what,
        version: None,
    };
    let queries: Vec<Query> = what.iter().map(to_query).collect();
    let replies = store.read(&queries, *revision, deadline).await?;
    *revision = replies.revision;
    Ok(replies)
}

//! The cluster's nodes, tokens and revocations, stored as JSON in the registry.
//!
//! The registry has no transactions, so each change is one compare-and-swap, and a sequence of
//! changes can be repeated from its start.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use lockservice::{
    Clerk, Locks as _, Service, clerk,
    message::Kind,
    registry::{CreateOptions, Node, NodeError, NodePath, Query, QueryKind},
};
use serde::{Serialize, de::DeserializeOwned};
use world::World;

use crate::{error::Error, record::NodeRecord, token::TokenRecord};

/// One [`NodeRecord`] for each node number.
pub(crate) const NODES: &str = "/cluster/nodes";
/// The node number for each key fingerprint.
pub(crate) const KEYS: &str = "/cluster/keys";
/// One [`TokenRecord`] for each token ID.
pub(crate) const TOKENS: &str = "/cluster/tokens";
/// The last number that was assigned, in the child `node`.
pub(crate) const COUNTERS: &str = "/cluster/counters";
/// The time of revocation for each revoked node number.
const REVOKED: &str = "/cluster/revoked";

/// The maximum number of records to read in one request.
pub(crate) const MAX_READ_BATCH: usize = 128;
/// How often a compare-and-swap is tried.
const MAX_ATTEMPTS: usize = 1000;
/// How long the record of an expired token is kept, in seconds.
const EXPIRED_TOKEN_RETENTION: i64 = 24 * 3600;
/// The pause before a read is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Reads and changes the records. Reads are linearizable and need no session.
#[derive(Clone)]
pub struct Catalog {
    pub(crate) world: World,
    locks: Arc<dyn Service>,
    timeout: Duration,
}

impl Catalog {
    /// Uses the registry of `locks`, and waits for each request at most `timeout`.
    #[must_use]
    pub fn new(world: &World, locks: Arc<dyn Service>, timeout: Duration) -> Self {
        Self { world: world.clone(), locks, timeout }
    }

    /// Lists the nodes by number, including removed ones.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn nodes(&self) -> Result<Vec<NodeRecord>, Error> {
        let mut nodes: Vec<NodeRecord> = self.all(NODES).await?;
        nodes.sort_by_key(|record| record.node);
        Ok(nodes)
    }

    /// Lists the tokens by expiry.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn tokens(&self) -> Result<Vec<TokenRecord>, Error> {
        let mut tokens: Vec<TokenRecord> = self.all(TOKENS).await?;
        tokens.sort_by_key(|record| record.expires_at);
        Ok(tokens)
    }

    /// Lists the revoked nodes.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn revoked(&self) -> Result<BTreeSet<u64>, Error> {
        Ok(self.children(REVOKED).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// The revoked nodes, each with the time of its revocation in seconds since 1970.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn revocation_times(&self) -> Result<BTreeMap<u64, i64>, Error> {
        let records = self.named(REVOKED).await?.into_iter();
        Ok(records.filter_map(|(name, since)| Some((name.parse().ok()?, since))).collect())
    }

    /// Stores a new token, and deletes those that expired more than a day ago.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn add_token(&self, record: &TokenRecord) -> Result<(), Error> {
        let horizon = self.world.clock.wall().seconds - EXPIRED_TOKEN_RETENTION;
        let tokens = self.tokens().await?;
        let writer = self.writer().await?;
        let result = async {
            for old in tokens.iter().filter(|token| token.expires_at < horizon) {
                writer.delete(TOKENS, &old.id).await?;
            }
            writer.update(TOKENS, &record.id, |_| Ok(record.clone())).await.map(drop)
        };
        let result = result.await;
        writer.close().await;
        result
    }

    /// Deletes a token. Returns whether it existed.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn revoke_token(&self, id: &str) -> Result<bool, Error> {
        let writer = self.writer().await?;
        let result = writer.delete(TOKENS, id).await;
        writer.close().await;
        result
    }

    /// Revokes a node permanently.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn revoke(&self, node: u64) -> Result<(), Error> {
        let now = self.world.clock.wall().seconds;
        self.update(REVOKED, &node.to_string(), |since: Option<i64>| Ok(since.unwrap_or(now))).await
    }

    /// Revokes a node and marks it as removed.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    #[world::compile_once]
    pub async fn remove(&self, record: &NodeRecord) -> Result<(), Error> {
        self.revoke(record.node).await?;
        let mark = |stored: Option<NodeRecord>| {
            Ok(NodeRecord { removed: true, ..stored.unwrap_or_else(|| record.clone()) })
        };
        self.update(NODES, &record.node.to_string(), mark).await
    }

    /// Reads one record.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        parent: &str,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let path = path_of(parent, name)?;
        let found = self.read(std::slice::from_ref(&path), QueryKind::Data).await?.pop().flatten();
        found.map(|node| decode(&path, &node)).transpose()
    }

    /// Like [`Writer::update`], in a session of its own.
    pub(crate) async fn update<T: Serialize + DeserializeOwned + Send>(
        &self,
        parent: &str,
        name: &str,
        change: impl Fn(Option<T>) -> Result<T, Error> + Send,
    ) -> Result<(), Error> {
        let writer = self.writer().await?;
        let result = writer.update(parent, name, change).await.map(drop);
        writer.close().await;
        result
    }

    /// Opens a session for changes.
    pub(crate) async fn writer(&self) -> Result<Writer, Error> {
        let config = clerk::Config {
            owner: format!("node records {:016x}", self.world.rng().next_u64()),
            host: String::new(),
            kind: Kind::Tool,
            replace: false,
            patience: Some(self.timeout),
        };
        let clerk = Clerk::open(self.world.clone(), self.locks.clone(), config).await?;
        clerk.attach(Arc::new(clerk::NoopHolder), None);
        Ok(Writer { world: self.world.clone(), clerk, closed: false })
    }

    pub(crate) async fn children(&self, parent: &str) -> Result<Vec<String>, Error> {
        let path = NodePath::new(parent).map_err(lockservice::Error::from)?;
        let found = self.read(&[path], QueryKind::Children).await?.pop().flatten();
        Ok(found.map(|node| node.children).unwrap_or_default())
    }

    async fn all<T: DeserializeOwned>(&self, parent: &str) -> Result<Vec<T>, Error> {
        Ok(self.named(parent).await?.into_iter().map(|(_, record)| record).collect())
    }

    /// Reads the records below `parent`, each with its name.
    pub(crate) async fn named<T: DeserializeOwned>(
        &self,
        parent: &str,
    ) -> Result<Vec<(String, T)>, Error> {
        let (names, mut records) = (self.children(parent).await?, Vec::new());
        for batch in names.chunks(MAX_READ_BATCH) {
            let paths: Result<Vec<_>, _> = batch.iter().map(|name| path_of(parent, name)).collect();
            let paths = paths?;
            let nodes = self.read(&paths, QueryKind::Data).await?;
            for ((name, path), node) in batch.iter().zip(&paths).zip(nodes) {
                // A record may have been deleted since its parent was listed.
                if let Some(node) = node {
                    records.push((name.clone(), decode(path, &node)?));
                }
            }
        }
        Ok(records)
    }

    pub(crate) async fn read(
        &self,
        paths: &[NodePath],
        what: QueryKind,
    ) -> Result<Vec<Option<Node>>, Error> {
        let deadline = self.world.clock.now() + self.timeout;
        let queries: Vec<Query> =
            paths.iter().map(|path| Query { path: path.clone(), what, version: None }).collect();
        let replies = loop {
            let read = async {
                let revision = self.locks.sync(deadline).await?;
                self.locks.read(&queries, revision, deadline).await
            };
            match read.await.map_err(Error::from) {
                Err(Error::Unreachable(_)) if self.world.clock.now() < deadline => {
                    self.world.clock.sleep(RETRY_INTERVAL).await;
                }
                result => break result?,
            }
        };
        let found = |(path, result): (&NodePath, Result<Node, NodeError>)| match result {
            Ok(node) => Ok(Some(node)),
            Err(NodeError::NoNode) => Ok(None),
            Err(why) => Err(lockservice::Error::Node { path: path.clone(), why }.into()),
        };
        paths.iter().zip(replies.results).map(found).collect()
    }
}

/// A session that changes records.
pub(crate) struct Writer {
    world: World,
    pub(crate) clerk: Arc<Clerk>,
    closed: bool,
}

impl Writer {
    /// Atomically replaces a record, or its absence, with the result of `change`.
    pub(crate) async fn update<T: Serialize + DeserializeOwned + Send>(
        &self,
        parent: &str,
        name: &str,
        change: impl Fn(Option<T>) -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        let (registry, path) = (self.clerk.registry(), path_of(parent, name)?);
        for _ in 0..MAX_ATTEMPTS {
            registry.sync().await?;
            let stored = registry.get(&path).await?;
            let record = change(stored.as_ref().map(|node| decode(&path, node)).transpose()?)?;
            let data = serde_json::to_vec(&record)
                .map_err(|error| Error::Invalid(format!("cannot encode {path}: {error}")))?;
            let written = match stored {
                Some(node) if node.data == data => Ok(()),
                Some(node) => registry.set(&path, data, Some(node.stat.version)).await.map(drop),
                None => registry.create(&path, data, CreateOptions::default()).await.map(drop),
            };
            match written {
                Ok(()) => return Ok(record),
                Err(lockservice::Error::Node { why: NodeError::NoParent, .. }) => {
                    registry.ensure(&path.parent().unwrap_or_else(NodePath::root)).await?;
                }
                Err(lockservice::Error::Node {
                    why: NodeError::Exists | NodeError::Version(_) | NodeError::NoNode,
                    ..
                }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Error::Unreachable(format!("{path} is changing too often; try again")))
    }

    pub(crate) async fn delete(&self, parent: &str, name: &str) -> Result<bool, Error> {
        match self.clerk.registry().delete(&path_of(parent, name)?, None).await {
            Ok(()) => Ok(true),
            Err(lockservice::Error::Node { why: NodeError::NoNode, .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Closes the session. If that fails, the session expires with its lease.
    pub(crate) async fn close(mut self) {
        close(&self.clerk).await;
        self.closed = true;
    }
}

impl Drop for Writer {
    /// Closes the session of a cancelled request.
    fn drop(&mut self) {
        if !self.closed {
            let clerk = self.clerk.clone();
            self.world.spawn("close session", async move { close(&clerk).await });
        }
    }
}

async fn close(clerk: &Clerk) {
    if clerk.close().await.is_err() {
        clerk.abandon();
    }
}

pub(crate) fn path_of(parent: &str, name: &str) -> Result<NodePath, Error> {
    let path = NodePath::new(parent).and_then(|parent| parent.child(name));
    path.map_err(|error| Error::Invalid(format!("{name:?} is not a valid name: {error}")))
}

fn decode<T: DeserializeOwned>(path: &NodePath, node: &Node) -> Result<T, Error> {
    serde_json::from_slice(&node.data).map_err(|error| {
        Error::Refused(format!(
            "registry node {path} is damaged ({error}): delete it with `plumeria registry delete`"
        ))
    })
}

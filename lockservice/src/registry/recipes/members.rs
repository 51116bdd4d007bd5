//! Group membership: each live member is an ephemeral node with a name and data.

use bytes::Bytes;

use crate::{
    protocol::error::Error,
    registry::{CreateOptions, NodeError, NodePath, Registry, Scope, Watch},
};

/// The members of a group at a node.
pub struct Members {
    registry: Registry,
    node: NodePath,
}

impl Members {
    /// The group at `node`.
    #[must_use]
    pub fn new(registry: &Registry, node: NodePath) -> Self {
        Self { registry: registry.clone(), node }
    }

    /// Joins until the session ends. Replaces a node that an older session left under the same
    /// name.
    ///
    /// # Errors
    /// If a registry call fails, or another client joins under the same name concurrently.
    pub async fn join(&self, name: &str, data: impl Into<Bytes>) -> Result<(), Error> {
        self.registry.ensure(&self.node).await?;
        let (path, data) = (self.node.child(name)?, data.into());
        let make = CreateOptions { ephemeral: true, sequential: false };
        let older = match self.registry.create(&path, data.clone(), make).await {
            Err(error @ Error::Node { why: NodeError::Exists, .. }) => error,
            result => return result.map(|_| ()),
        };
        match self.registry.exists(&path).await? {
            Some(stat) if stat.owner == Some(self.registry.session()) => {
                return self.registry.set(&path, data, None).await.map(|_| ());
            }
            Some(_) => self.leave(name).await?,
            None => tracing::debug!(%older, "the previous member node is already gone"),
        }
        self.registry.create(&path, data, make).await.map(|_| ())
    }

    /// Removes the member `name`.
    ///
    /// # Errors
    /// If a registry call fails.
    pub async fn leave(&self, name: &str) -> Result<(), Error> {
        match self.registry.delete(&self.node.child(name)?, None).await {
            Err(Error::Node { why: NodeError::NoNode, .. }) => Ok(()),
            result => result,
        }
    }

    /// Lists the current members and their data, sorted by name.
    ///
    /// # Errors
    /// If a registry call fails.
    pub async fn list(&self) -> Result<Vec<(String, Bytes)>, Error> {
        let mut members = Vec::new();
        for name in self.registry.children(&self.node).await? {
            if let Some(node) = self.registry.get(&self.node.child(&name)?).await? {
                members.push((name, node.data));
            }
        }
        Ok(members)
    }

    /// Watches for members that join or leave.
    ///
    /// # Errors
    /// If a registry call fails.
    pub async fn watch(&self) -> Result<Watch, Error> {
        self.registry.watch(&self.node, Scope::Children).await
    }
}

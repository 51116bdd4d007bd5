//! A FIFO queue of clients, stored as ephemeral sequential children. Elections and locks build on
//! it.

use bytes::Bytes;
use world::Time;

use crate::{
    bug::Bug,
    protocol::error::Error,
    registry::{CreateOptions, NodeError, NodePath, Registry, Scope},
};

/// A position in a queue. Removed by [`QueueEntry::leave`] or when the session ends.
pub struct QueueEntry {
    pub(super) registry: Registry,
    pub(super) path: NodePath,
}

/// The sequence number at the end of an entry's name. Names do not sort by it, because it can outgrow
/// its ten digits.
pub(super) fn sequence_of(name: &str) -> u64 {
    if Bug::TenDigitSequence.is_enabled() {
        return name[name.len().saturating_sub(10)..].parse().unwrap_or_default();
    }
    name.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or_default()
}

impl QueueEntry {
    /// Joins the queue at `node` with a name that starts with `prefix`. Creates `node` if
    /// necessary.
    pub(super) async fn join(
        registry: &Registry,
        node: &NodePath,
        prefix: &str,
        data: Bytes,
    ) -> Result<Self, Error> {
        registry.ensure(node).await?;
        let make = CreateOptions { ephemeral: true, sequential: true };
        let path = registry.create(&node.child(prefix)?, data, make).await?;
        Ok(Self { registry: registry.clone(), path })
    }

    /// The path of the entry's node.
    #[must_use]
    pub fn path(&self) -> &NodePath {
        &self.path
    }

    /// Waits until no earlier entry satisfies `waits_for`.
    pub(super) async fn first(
        &self,
        deadline: Time,
        waits_for: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        let node = self.path.parent().unwrap_or_else(NodePath::root);
        loop {
            let names = self.registry.children(&node).await?;
            let mine = self.path.name();
            if !names.iter().any(|name| name == mine) {
                return Err(Error::Node { path: self.path.clone(), why: NodeError::NoNode });
            }
            let predecessor = names
                .iter()
                .filter(|name| sequence_of(name) < sequence_of(mine) && waits_for(name))
                .max_by_key(|name| sequence_of(name));
            let Some(predecessor) = predecessor else { return Ok(()) };
            let predecessor = node.child(predecessor)?;
            let watch = self.registry.watch(&predecessor, Scope::Node).await?;
            // The predecessor may have left before the watch started.
            if self.registry.exists(&predecessor).await?.is_some() {
                watch.next(deadline).await?;
            }
        }
    }

    /// Leaves the queue.
    ///
    /// # Errors
    /// If a registry call fails. The entry then stays until the session ends.
    pub async fn leave(self) -> Result<(), Error> {
        match self.registry.delete(&self.path, None).await {
            Err(Error::Node { why: NodeError::NoNode, .. }) | Ok(()) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

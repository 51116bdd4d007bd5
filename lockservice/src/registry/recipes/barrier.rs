//! A double barrier: a fixed number of clients start together and finish together.

use bytes::Bytes;
use world::Time;

use crate::{
    protocol::error::Error,
    registry::{CreateOptions, NodeError, NodePath, Registry, Scope},
};

/// A single-use barrier. Use a new node for each round.
pub struct DoubleBarrier {
    registry: Registry,
    node: NodePath,
    size: usize,
}

impl DoubleBarrier {
    /// The barrier at `node` for `size` clients.
    #[must_use]
    pub fn new(registry: &Registry, node: NodePath, size: usize) -> Self {
        Self { registry: registry.clone(), node, size }
    }

    fn members(&self) -> Result<NodePath, Error> {
        Ok(self.node.child("members")?)
    }

    /// Enters as `name` and waits until all clients have entered.
    ///
    /// # Errors
    /// [`Error::Deadline`] if some have not entered by `deadline`.
    pub async fn enter(&self, name: &str, deadline: Time) -> Result<(), Error> {
        let (members, ready) = (self.members()?, self.node.child("ready")?);
        self.registry.ensure(&members).await?;
        let watch = self.registry.watch(&ready, Scope::Node).await?;
        let make = CreateOptions { ephemeral: true, sequential: false };
        self.registry.create(&members.child(name)?, Bytes::new(), make).await?;
        if self.registry.children(&members).await?.len() >= self.size {
            match self.registry.create(&ready, Bytes::new(), CreateOptions::default()).await {
                Err(Error::Node { why: NodeError::Exists, .. }) | Ok(_) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        while self.registry.exists(&ready).await?.is_none() {
            watch.next(deadline).await?;
        }
        Ok(())
    }

    /// Leaves, and waits until all clients have left.
    ///
    /// # Errors
    /// [`Error::Deadline`] if some have not left by `deadline`.
    pub async fn leave(&self, name: &str, deadline: Time) -> Result<(), Error> {
        let members = self.members()?;
        self.registry.delete(&members.child(name)?, None).await?;
        loop {
            // Watch the first remaining member until it leaves, then the next.
            let names = self.registry.children(&members).await?;
            let Some(other) = names.first() else { return Ok(()) };
            let other = members.child(other)?;
            let watch = self.registry.watch(&other, Scope::Node).await?;
            if self.registry.exists(&other).await?.is_some() {
                watch.next(deadline).await?;
            }
        }
    }
}

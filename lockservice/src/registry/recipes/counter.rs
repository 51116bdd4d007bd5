//! A shared counter that uses compare-and-set with exponential backoff.

use std::time::Duration;

use world::{Backoff, Time};

use crate::{
    protocol::error::Error,
    registry::{CreateOptions, NodeError, NodePath, Registry},
};

/// An integer stored in a node.
pub struct Counter {
    registry: Registry,
    node: NodePath,
}

/// The pauses after conflicting updates.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(256));

impl Counter {
    /// The counter at `node`.
    #[must_use]
    pub fn new(registry: &Registry, node: NodePath) -> Self {
        Self { registry: registry.clone(), node }
    }

    /// Returns the value, or 0 if the node does not exist.
    ///
    /// # Errors
    /// If a registry call fails or the node does not hold an integer.
    pub async fn get(&self) -> Result<i64, Error> {
        Ok(self.read_versioned().await?.1)
    }

    async fn read_versioned(&self) -> Result<(Option<u64>, i64), Error> {
        let Some(node) = self.registry.get(&self.node).await? else { return Ok((None, 0)) };
        let text = std::str::from_utf8(&node.data).ok();
        let value = text.and_then(|text| text.parse().ok());
        let value = value
            .ok_or_else(|| Error::Protocol(format!("{} does not hold an integer", self.node)))?;
        Ok((Some(node.stat.version), value))
    }

    /// Adds `by` exactly once and returns the new value.
    ///
    /// # Errors
    /// [`Error::Deadline`] if every attempt until `deadline` conflicts with another update.
    pub async fn add(&self, by: i64, deadline: Time) -> Result<i64, Error> {
        if let Some(parent) = self.node.parent() {
            self.registry.ensure(&parent).await?;
        }
        let world = self.registry.world().clone();
        let mut backoff = BACKOFF;
        loop {
            let (version, value) = self.read_versioned().await?;
            let next = value.wrapping_add(by);
            let data = next.to_string();
            let written = match version {
                Some(version) => {
                    self.registry.set(&self.node, data, Some(version)).await.map(|_| ())
                }
                None => self
                    .registry
                    .create(&self.node, data, CreateOptions::default())
                    .await
                    .map(|_| ()),
            };
            match written {
                Ok(()) => return Ok(next),
                Err(Error::Node {
                    why: NodeError::Version(_) | NodeError::Exists | NodeError::NoNode,
                    ..
                }) => {}
                Err(error) => return Err(error),
            }
            if world.clock.now() >= deadline {
                return Err(Error::Deadline);
            }
            backoff.wait(&world).await;
        }
    }
}

//! Multi-node configuration with consistent reads. A `ready` node is absent during updates.

use bytes::Bytes;
use world::Time;

use crate::{
    protocol::error::Error,
    registry::{CreateOptions, NodeError, NodePath, Registry, Scope},
};

/// Named settings under a node. Only one client may write at a time, such as an elected leader.
pub struct Configuration {
    registry: Registry,
    node: NodePath,
}

impl Configuration {
    /// The settings at `node`.
    #[must_use]
    pub fn new(registry: &Registry, node: NodePath) -> Self {
        Self { registry: registry.clone(), node }
    }

    /// Replaces all settings. No reader can see the new `ready` node together with an old setting.
    ///
    /// # Errors
    /// If a registry call fails. The settings then stay unreadable until a write succeeds.
    pub async fn write(&self, settings: &[(String, Bytes)]) -> Result<(), Error> {
        let values = self.node.child("values")?;
        let ready = self.node.child("ready")?;
        self.registry.ensure(&values).await?;
        match self.registry.delete(&ready, None).await {
            Err(Error::Node { why: NodeError::NoNode, .. }) | Ok(()) => {}
            Err(error) => return Err(error),
        }
        let mut calls = Vec::new();
        for name in self.registry.children(&values).await? {
            if !settings.iter().any(|(wanted, _)| *wanted == name) {
                self.registry.delete(&values.child(&name)?, None).await?;
            }
        }
        for (name, value) in settings {
            let path = values.child(name)?;
            let created = self.registry.create(&path, value.clone(), CreateOptions::default());
            calls.push((created, self.registry.set(&path, value.clone(), None)));
        }
        for (created, set) in calls {
            match created.await {
                Ok(_) | Err(Error::Node { why: NodeError::Exists, .. }) => {}
                Err(error) => return Err(error),
            }
            set.await?;
        }
        self.registry.create(&ready, Bytes::new(), CreateOptions::default()).await.map(|_| ())
    }

    /// Waits until a complete set of settings exists, and reads it.
    ///
    /// # Errors
    /// [`Error::Deadline`] if there is none by `deadline`.
    pub async fn read(&self, deadline: Time) -> Result<Vec<(String, Bytes)>, Error> {
        let values = self.node.child("values")?;
        let ready = self.node.child("ready")?;
        let watch = self.registry.watch(&ready, Scope::Node).await?;
        loop {
            while watch.try_next().is_some() {}
            let Some(begun) = self.registry.exists(&ready).await? else {
                watch.next(deadline).await?;
                continue;
            };
            let mut settings = Vec::new();
            for name in self.registry.children(&values).await? {
                if let Some(node) = self.registry.get(&values.child(&name)?).await? {
                    settings.push((name, node.data));
                }
            }
            // The read is consistent if the same `ready` node still exists, because a writer
            // deletes that node before changing any value.
            let ended = self.registry.exists(&ready).await?;
            if ended.is_some_and(|ended| ended.created == begun.created) {
                return Ok(settings);
            }
        }
    }
}

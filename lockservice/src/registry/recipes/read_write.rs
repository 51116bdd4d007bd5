//! A fair reader/writer lock: a reader waits for earlier writers, a writer for all earlier clients.

use bytes::Bytes;
use world::Time;

use super::queue::QueueEntry;
use crate::{
    protocol::error::Error,
    registry::{NodePath, Registry},
};

/// A distributed reader/writer lock.
pub struct ReadWriteLock {
    registry: Registry,
    node: NodePath,
}

impl ReadWriteLock {
    /// The lock at `node`.
    #[must_use]
    pub fn new(registry: &Registry, node: NodePath) -> Self {
        Self { registry: registry.clone(), node }
    }

    /// Waits for shared access.
    ///
    /// # Errors
    /// [`Error::Deadline`] if an earlier writer still holds or awaits the lock at `deadline`.
    pub async fn read(&self, deadline: Time) -> Result<QueueEntry, Error> {
        self.lock("read-", deadline, |name| name.starts_with("write-")).await
    }

    /// Waits for exclusive access.
    ///
    /// # Errors
    /// [`Error::Deadline`] if the lock is not acquired by `deadline`.
    pub async fn write(&self, deadline: Time) -> Result<QueueEntry, Error> {
        self.lock("write-", deadline, |_| true).await
    }

    async fn lock(
        &self,
        prefix: &str,
        deadline: Time,
        waits_for: impl Fn(&str) -> bool,
    ) -> Result<QueueEntry, Error> {
        let place = QueueEntry::join(&self.registry, &self.node, prefix, Bytes::new()).await?;
        match place.first(deadline, waits_for).await {
            Ok(()) => Ok(place),
            Err(error) => {
                place.leave().await?;
                Err(error)
            }
        }
    }
}

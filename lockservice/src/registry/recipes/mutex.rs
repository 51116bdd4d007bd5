//! A fair mutex: the first client in the queue holds it.

use bytes::Bytes;
use world::Time;

use super::queue::QueueEntry;
use crate::{
    protocol::error::Error,
    registry::{NodePath, Registry},
};

/// A distributed mutex.
pub struct Mutex {
    registry: Registry,
    node: NodePath,
}

impl Mutex {
    /// The lock at `node`.
    #[must_use]
    pub fn new(registry: &Registry, node: NodePath) -> Self {
        Self { registry: registry.clone(), node }
    }

    /// Waits for the lock, which is held until [`QueueEntry::leave`] or the end of the session.
    ///
    /// # Errors
    /// [`Error::Deadline`] if the lock is not acquired by `deadline`.
    pub async fn lock(&self, deadline: Time) -> Result<QueueEntry, Error> {
        let place = QueueEntry::join(&self.registry, &self.node, "lock-", Bytes::new()).await?;
        match place.first(deadline, |_| true).await {
            Ok(()) => Ok(place),
            Err(error) => {
                place.leave().await?;
                Err(error)
            }
        }
    }
}

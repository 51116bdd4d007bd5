//! What every part of a block server works on, and how any of them stops the server.

use std::sync::Arc;

use world::{World, watch};

use super::{deletions::Deletions, lease::Lease, monitoring::ServerMetrics, replicas::Replicas};
use crate::{
    ids::ServerId,
    protocol::message::Refusal,
    store::{Store, StoreError, lookups},
};

/// The store, the lease and the replicas of one server. State that only some parts use does not
/// belong here.
pub(super) struct Context {
    pub(super) world: World,
    pub(super) server: ServerId,
    pub(super) store: Arc<dyn Store>,
    pub(super) lease: Lease,
    pub(super) replicas: Replicas,
    pub(super) metrics: ServerMetrics,
    pub(super) deletions: Deletions,
    /// Set to the reason when the server fails.
    failed: watch::Sender<Option<String>>,
}

impl Context {
    pub(super) fn new(world: &World, server: ServerId, store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            server,
            store,
            lease: Lease::new(world, server),
            replicas: Replicas::new(),
            metrics: ServerMetrics::default(),
            deletions: Deletions::default(),
            failed: watch::channel(None).0,
        })
    }

    /// Stops serving, and wakes all waiters.
    pub(super) fn stop_serving(&self, reason: &str) {
        self.lease.stop(reason);
        for replica in self.replicas.read().values() {
            replica.wake_all();
        }
    }

    /// Stops serving, and completes [`Self::failure`].
    pub(super) fn fail(&self, reason: &str) {
        tracing::error!(server = self.server.0, reason, "block server failed and is stopping");
        self.stop_serving(reason);
        self.failed.send_replace(Some(reason.to_owned()));
    }

    /// Completes with the reason when the server fails.
    pub(super) async fn failure(&self) -> String {
        let mut failed = self.failed.subscribe();
        match failed.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "the server was dropped".to_owned(),
        }
    }

    /// Runs `work`, which only looks blocks up. If the index needs its disk, `work` runs again on a
    /// blocking thread, so that other requests do not wait.
    pub(super) async fn look_up<T: Send + 'static>(
        &self,
        work: impl Fn(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let found = if let Some(found) = lookups::from_cache(|| work(&*self.store)) {
            found
        } else {
            let store = Arc::clone(&self.store);
            self.world.blocking(move || work(&*store)).await
        };
        found.map_err(|error| self.refuse(&error))
    }

    /// Converts a store error into a refusal. If the store has stopped, the server fails too.
    pub(super) fn refuse(&self, error: &StoreError) -> Refusal {
        match error {
            StoreError::Damaged { offset } => {
                self.metrics.note_checksum_error();
                Refusal::Damaged { offset: *offset }
            }
            StoreError::Stopped(reason) | StoreError::Unusable(reason) => {
                if !self.lease.is_stopped() {
                    self.fail(reason);
                }
                Refusal::Stopped(self.server)
            }
        }
    }
}

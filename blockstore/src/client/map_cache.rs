//! The client's cached view of the volume map.
//!
//! Waiters are woken in FIFO order, which tokio's `watch` channel does not guarantee. Simulations
//! need that order to be deterministic.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::{Notify, futures::Notified};

use crate::map::{MapView, ViewUpdate};

/// The newest known [`MapView`].
pub(super) struct MapCache {
    newest: RwLock<Arc<MapView>>,
    changed: Notify,
}

impl MapCache {
    pub(super) fn new(view: MapView) -> Self {
        Self { newest: RwLock::new(Arc::new(view)), changed: Notify::new() }
    }

    pub(super) fn newest(&self) -> Arc<MapView> {
        Arc::clone(&self.newest.read())
    }

    /// Copies the view only if a request is using it.
    pub(super) fn update(&self, update: ViewUpdate) {
        update.apply_to(Arc::make_mut(&mut self.newest.write()));
        self.wake();
    }

    /// Wakes all waiters.
    pub(super) fn wake(&self) {
        self.changed.notify_waiters();
    }

    /// Completes at the next change after this call.
    pub(super) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Waits until the newest view satisfies `condition`.
    pub(super) async fn until(&self, condition: impl Fn(&MapView) -> bool) {
        loop {
            let changed = self.changed();
            if condition(&self.newest()) {
                return;
            }
            changed.await;
        }
    }
}

//! The client's cached view of the volume map.
//!
//! Waiters are woken in FIFO order, which tokio's `watch` channel does not guarantee. Simulations
//! need that order to be deterministic.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::{Notify, futures::Notified};

use crate::map::MapView;

/// The newest known [`MapView`].
pub(super) struct Charts {
    newest: RwLock<Arc<MapView>>,
    moved: Notify,
}

impl Charts {
    pub(super) fn new(chart: MapView) -> Self {
        Self { newest: RwLock::new(Arc::new(chart)), moved: Notify::new() }
    }

    pub(super) fn newest(&self) -> Arc<MapView> {
        Arc::clone(&self.newest.read())
    }

    pub(super) fn replace(&self, chart: MapView) {
        *self.newest.write() = Arc::new(chart);
        self.wake();
    }

    /// Wakes all waiters.
    pub(super) fn wake(&self) {
        self.moved.notify_waiters();
    }

    /// Completes at the next change after this call.
    pub(super) fn moved(&self) -> Notified<'_> {
        self.moved.notified()
    }

    /// Waits until the newest view satisfies `condition`.
    pub(super) async fn until(&self, holds: impl Fn(&MapView) -> bool) {
        loop {
            let moved = self.moved();
            if holds(&self.newest()) {
                return;
            }
            moved.await;
        }
    }
}

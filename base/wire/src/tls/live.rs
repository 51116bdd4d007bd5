//! The open TLS connections of a process, which revocation and expiry close.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use world::Clock;

use super::protocol::ConnectionId;
use crate::{
    auth::Principal,
    pki::{CertificateInfo, format_time},
};

/// The wall clock can jump, so waits for a wall time check it at this interval.
const WALL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Which end of a connection this process is. A process may connect to itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Client,
    Server,
}

/// One end of an open connection.
pub(super) struct LiveConnection {
    pub(super) id: ConnectionId,
    side: Side,
    pub(super) peer: Arc<Principal>,
    /// The last second at which the peer's newest known certificate is valid.
    expires_at: AtomicI64,
    close_reason: OnceLock<String>,
    pub(super) reader: AtomicWaker,
    pub(super) writer: AtomicWaker,
}

impl LiveConnection {
    pub(super) fn close_reason(&self) -> Option<&str> {
        self.close_reason.get().map(String::as_str)
    }

    fn close(&self, reason: String) {
        let _ = self.close_reason.set(reason);
        self.reader.wake();
        self.writer.wake();
    }

    pub(super) fn expires_at(&self) -> i64 {
        self.expires_at.load(Relaxed)
    }

    /// Extends the connection to the expiry of `renewed`, if that has all rights of the old
    /// certificate. Returns whether it has.
    pub(super) fn renew(&self, renewed: &CertificateInfo) -> bool {
        let (old, new) = (&*self.peer, &renewed.principal);
        let equivalent =
            (old.cluster, old.node) == (new.cluster, new.node) && old.grants.is_subset(&new.grants);
        if equivalent {
            self.expires_at.fetch_max(renewed.expires_at.seconds, Relaxed);
        }
        equivalent
    }

    /// Waits until the peer's certificate has expired without a renewal, and closes the connection.
    pub(super) async fn close_at_expiry(&self, clock: &dyn Clock) {
        while clock.wall().seconds <= self.expires_at() {
            sleep_until_wall(clock, seconds(self.expires_at() + 1)).await;
        }
        let expired_at = format_time(self.expires_at());
        let reason = format!("the certificate of {} expired at {expired_at}", self.peer);
        tracing::warn!("closing a connection: {reason}");
        self.close(reason);
    }
}

/// Converts a timestamp to the time since the Unix epoch.
pub(super) fn seconds(timestamp: i64) -> Duration {
    Duration::from_secs(timestamp.max(0) as u64)
}

/// Returns the wall time since the Unix epoch.
pub(super) fn wall_time(clock: &dyn Clock) -> Duration {
    let wall = clock.wall();
    seconds(wall.seconds) + Duration::from_nanos(u64::from(wall.nanos))
}

/// Completes when [`wall_time`] has reached `time`.
pub(super) async fn sleep_until_wall(clock: &dyn Clock, time: Duration) {
    while let Some(left) = time.checked_sub(wall_time(clock)).filter(|left| !left.is_zero()) {
        clock.sleep(left.min(WALL_CHECK_INTERVAL)).await;
    }
}

/// The revoked nodes and the open connections. One lock covers both, so that no connection can
/// open between a revocation and the scan that follows.
#[derive(Default)]
pub(super) struct LiveConnections(Mutex<Table>);

#[derive(Default)]
struct Table {
    revoked: BTreeSet<u64>,
    open: BTreeMap<(ConnectionId, Side), Arc<LiveConnection>>,
}

/// An entry of [`LiveConnections`], which is removed on drop.
pub(super) struct Registration {
    table: Arc<LiveConnections>,
    pub(super) connection: Arc<LiveConnection>,
}

impl LiveConnections {
    /// Adds a connection to the holder of `peer`. Returns `None` if that node is revoked.
    pub(super) fn register(
        self: &Arc<Self>,
        id: ConnectionId,
        side: Side,
        peer: &CertificateInfo,
    ) -> Option<Registration> {
        let mut table = self.0.lock();
        if table.revoked.contains(&peer.principal.node) {
            return None;
        }
        let connection = Arc::new(LiveConnection {
            id,
            side,
            peer: Arc::new(peer.principal.clone()),
            expires_at: AtomicI64::new(peer.expires_at.seconds),
            close_reason: OnceLock::new(),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        table.open.insert((id, side), connection.clone());
        Some(Registration { table: self.clone(), connection })
    }

    pub(super) fn get(&self, id: ConnectionId, side: Side) -> Option<Arc<LiveConnection>> {
        self.0.lock().open.get(&(id, side)).cloned()
    }

    pub(super) fn revoked(&self) -> BTreeSet<u64> {
        self.0.lock().revoked.clone()
    }

    pub(super) fn set_revoked(&self, nodes: BTreeSet<u64>) {
        let mut table = self.0.lock();
        let affected = table.open.values().filter(|open| nodes.contains(&open.peer.node));
        let affected: Vec<_> = affected.cloned().collect();
        table.revoked = nodes;
        // A waker may drop its task, and with it a registration, which takes the lock.
        drop(table);
        for connection in affected {
            connection.close(format!("the certificate of {} is revoked", connection.peer));
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.table.0.lock().open.remove(&(self.connection.id, self.connection.side));
    }
}

//! The lock service on a coordinator.
//!
//! The server keeps leases in the leader's memory, sends each session its events, and commits
//! commands to the lock table through an [`Engine`].

mod crash;
pub mod engine;
mod events;
mod expiry;
mod forfeiture;
mod groups;
pub mod leases;
mod marks;
mod monitoring;
mod nodes;
mod read_only;
mod registry;
mod relay;
mod requests;
mod retention;
mod session_ends;
mod slow_holders;
#[cfg(test)]
mod tests;
mod transfer;
mod watchers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::StreamExt;
use metrics::{Counter, Histogram};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use world::{Task, Time, World, background};

use crate::{
    protocol::{
        error::Error,
        group::{LockGroup, Shard},
        message::{Command, Event, Reply},
        name::SessionId,
    },
    server::{engine::Engine, watchers::Watchers},
    table::Table,
};
pub use groups::Peers;
use leases::Leases;
use marks::Marks;
pub use read_only::ReadOnlyLocks;
pub use session_ends::SessionEnd;

/// The server's configuration.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The lease duration that each renewal gives.
    pub lease: Duration,
}

impl Config {
    /// How long a holder that reports a flush in progress may take before it is fenced. Exceeds
    /// both the data path's deadline and a clerk's wait for one lock while it pins another.
    #[must_use]
    pub(crate) fn revocation_timeout(&self) -> Duration {
        self.lease * 4 + Duration::from_secs(60)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self { lease: Duration::from_secs(30) }
    }
}

/// One shard of the lock service on one coordinator. Stops when dropped or on [`Server::stop`].
pub struct Server {
    world: World,
    engine: Arc<dyn Engine>,
    config: Config,
    inner: Mutex<Inner>,
    /// Notified after each lease renewal.
    renewed: Notify,
    /// Notified when the registry may have changed.
    changed: Notify,
    /// The task that runs `monitor`.
    monitor: Mutex<Option<Task>>,
    shard: Shard,
    /// This coordinator's servers for all shards, indexed by shard number.
    siblings: OnceLock<Vec<Weak<Self>>>,
    peers: Mutex<Peers>,
    /// Request counts in the current term, indexed by lock group.
    request_counts: Vec<AtomicU64>,
    read_only_locks: OnceLock<ReadOnlyLocks>,
    revoked_nodes: Mutex<BTreeSet<u64>>,
    relays: Arc<Mutex<relay::Relays>>,
    end_observer: Mutex<Option<session_ends::Observer>>,
    /// The time to commit each batch of lock requests.
    request_durations: Histogram,
    /// The sessions that this server has ended because their lease expired.
    expirations: Counter,
}

#[derive(Default)]
struct Inner {
    /// The Raft term, if this replica is the leader. Leases, marks and streams are reset when it
    /// changes.
    term: Option<u64>,
    leases: Leases,
    /// Sessions whose lease has ended, and whose expiry waits for that of their possible recoverers.
    postponed: BTreeSet<SessionId>,
    review: retention::Review,
    marks: Marks,
    /// When a revocation was resent to each holder that appeared to have missed it.
    resent_at: BTreeMap<SessionId, Time>,
    /// When `check_slow_holders` last ran.
    last_holder_check: Option<Time>,
    /// See [`Server::report_storage_outage`].
    last_storage_outage: Option<Time>,
    watchers: Watchers,
    streams: BTreeMap<SessionId, Stream>,
}

type Stream = mpsc::Sender<Vec<Event>>;

/// The maximum number of waiters, oldest first, that one check for slow holders examines.
const MAX_WAITERS_CHECKED: usize = 10_000;

impl Server {
    /// Serves the table behind `engine`.
    #[must_use]
    pub fn start(world: World, engine: Arc<dyn Engine>, config: Config) -> Arc<Self> {
        let mut shard = Shard::HOME;
        engine.look(&mut |table| shard = table.shard());
        let server = Arc::new(Self {
            world,
            engine,
            config,
            inner: Mutex::default(),
            renewed: Notify::new(),
            changed: Notify::new(),
            monitor: Mutex::default(),
            shard,
            siblings: OnceLock::new(),
            peers: Mutex::default(),
            request_counts: LockGroup::all().map(|_| AtomicU64::new(0)).collect(),
            read_only_locks: OnceLock::new(),
            revoked_nodes: Mutex::default(),
            relays: Arc::default(),
            end_observer: Mutex::default(),
            request_durations: Histogram::default(),
            expirations: Counter::default(),
        });
        let monitor = Self::monitor(Arc::downgrade(&server), server.world.clone());
        *server.monitor.lock() = Some(background::spawn(&server.world, "session expiry", monitor));
        server
    }

    /// Closes all streams and stops expiring sessions.
    pub fn stop(&self) {
        if let Some(monitor) = self.monitor.lock().take() {
            monitor.abort();
        }
        self.peers.lock().end();
        let mut inner = self.inner.lock();
        inner.streams.clear();
        *self.relays.lock() = relay::Relays::default();
        self.engine.look(&mut |table| inner.watchers.clear(table.tree_mut()));
    }

    /// The background loop: forwards the table's events, and periodically checks leases.
    async fn monitor(server: Weak<Self>, world: World) {
        let Some(mut moves) = server.upgrade().map(|server| server.engine.moves()) else { return };
        let mut next = Time::ZERO;
        loop {
            let Some(server) = server.upgrade() else { return };
            let now = world.clock.now();
            server.poll_table(now, now >= next);
            if now >= next {
                next = now
                    + (server.config.lease / 20)
                        .clamp(Duration::from_millis(5), Duration::from_millis(200));
            }
            drop(server);
            // A tick and a table change are handled the same way.
            let _ = world.until(next, moves.next()).await;
        }
    }

    /// Handles leadership changes and forwards events. With `is_tick`, also checks leases and
    /// holders.
    fn poll_table(self: &Arc<Self>, now: Time, is_tick: bool) {
        let mut inner = self.inner.lock();
        let term = self.engine.leading();
        let is_tick = is_tick || term != inner.term;
        if term != inner.term {
            inner.term = term;
            inner.leases.clear();
            inner.postponed.clear();
            inner.review.kept.clear();
            inner.marks.clear();
            inner.resent_at.clear();
            self.request_counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
            // Even if this replica leads again, it produced no events for the terms in between.
            self.end_streams(&mut inner);
            *self.relays.lock() = relay::Relays::default();
        }
        self.flush_events(&mut inner);
        if !is_tick || term.is_none() {
            return self.take_awaited_locks(&mut inner, now);
        }
        self.extend_leases_after_pause(&mut inner, now);
        let mut live = Vec::new();
        self.look(|table| {
            live = table.live_sessions().collect();
            inner.marks.push(now, table.mark());
        });
        self.check_slow_holders(&mut inner, now);
        if self.shard != Shard::HOME {
            // Only the home shard tracks leases.
            return;
        }
        let (newest, listed) = self.look(|table| {
            let (newest, listed) = table.known_sessions();
            (newest, listed.collect::<Vec<_>>())
        });
        self.relays.lock().forget_ended(newest, &listed);
        self.relays.lock().sweep(&live);
        self.expire_sessions(&mut inner, now, &live);
    }

    async fn propose(&self, command: Command, deadline: Time) -> Result<Reply, Error> {
        let reply = self.engine.propose(command, deadline).await?;
        self.flush_events(&mut self.inner.lock());
        let reply = Reply::decode(&reply).map_err(|error| Error::Protocol(error.to_string()))?;
        match reply {
            Reply::Expired => Err(Error::Expired),
            Reply::Malformed => Err(Error::Protocol("a malformed command".to_owned())),
            Reply::Moved { group, by } => Err(Error::Moved { group, by }),
            Reply::Unmet => Err(Error::Unmet),
            Reply::Opened(_) | Reply::Done | Reply::Refused | Reply::Tree(_) | Reply::Group(_) => {
                Ok(reply)
            }
        }
    }

    fn look<R>(&self, mut look: impl FnMut(&mut Table) -> R) -> R {
        let mut result = None;
        self.engine.look(&mut |table| result = Some(look(table)));
        result.expect("the engine calls the closure exactly once")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(monitor) = self.monitor.get_mut().take() {
            monitor.abort();
        }
        self.peers.get_mut().end();
    }
}

//! The lock service on a coordinator.
//!
//! The server keeps leases in the leader's memory, sends each session its events, and commits
//! commands to the lock table through an [`Engine`].

mod crash;
pub mod engine;
mod events;
mod expiry;
mod groups;
pub mod leases;
mod marks;
mod monitoring;
mod nodes;
mod read_only;
mod registry;
mod relay;
mod retention;
mod session_ends;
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

use async_trait::async_trait;
use futures_util::StreamExt;
use metrics::{Counter, Histogram};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use wire::rights::SessionOwner;
use world::{Task, Time, World};

use crate::{
    bug::{self, Bug},
    protocol::{
        error::Error,
        group::{LockGroup, MoveId, Shard},
        message::{
            Assignment, Client, Command, Event, GroupCommand, GroupPart, GroupReply, LoadRow,
            LockOp, LockRows, LocksToRecover, Opened, Renewal, Reply, Seq, SessionRow,
        },
        name::{Grant, Name, SessionId},
        namespace::Namespace,
        profile::ClassRefusal,
        relay::Relay,
        service::{Events, Service},
        session_codec,
        transfer::{Transfer, Transferred},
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
    pub fn revocation_timeout(&self) -> Duration {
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
    watchers: Watchers,
    streams: BTreeMap<SessionId, Stream>,
}

type Stream = mpsc::Sender<Vec<Event>>;

/// A client's stream is closed when this many event batches are unsent.
const MAX_STREAM_BACKLOG: usize = 1024;
/// The maximum number of waiters, oldest first, that one check for slow holders examines.
const MAX_WAITERS_CHECKED: usize = 10_000;
/// The maximum size of the stats in a renewal, in bytes.
const MAX_REPORT_BYTES: usize = 64 << 10;
/// How long [`Service::sessions`] waits for fresh stats.
const STATS_TIMEOUT: Duration = Duration::from_millis(300);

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
        *server.monitor.lock() = Some(server.world.spawn("lock-server", monitor));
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
            inner.marks.clear();
            inner.resent_at.clear();
            self.request_counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
            // Even if this replica leads again, it produced no events for the terms in between.
            self.end_streams(&mut inner);
            *self.relays.lock() = relay::Relays::default();
        }
        self.flush_events(&mut inner);
        if !is_tick || term.is_none() {
            return;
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

    /// Handles holders that have blocked a waiter for a whole lease. A holder that reports no
    /// revocation gets a new stream, which resends it, and is fenced a lease later if nothing
    /// changes. Any holder is fenced after [`Config::revocation_timeout`].
    fn check_slow_holders(self: &Arc<Self>, inner: &mut Inner, now: Time) {
        let lease = self.config.lease;
        if inner
            .last_holder_check
            .is_some_and(|last_holder_check| now.since(last_holder_check) < lease / 10)
        {
            return;
        }
        inner.last_holder_check = Some(now);
        self.fence_slow_readers(inner, now);
        let since = |marks: &Marks, age: Duration| {
            let mark = marks.at(now - age)?;
            Some(self.look(|table| table.unresponsive_holders(mark, MAX_WAITERS_CHECKED)))
        };
        let slow = since(&inner.marks, lease).unwrap_or_default();
        inner.resent_at.retain(|session, _| slow.contains(session));
        if slow.is_empty() {
            return;
        }
        for session in since(&inner.marks, self.config.revocation_timeout()).unwrap_or_default() {
            tracing::error!(session = session.0, "revocation timed out; fencing the client");
            self.fence(inner, session, true, now);
        }
        for session in slow {
            match inner.resent_at.get(&session).copied() {
                _ if self.shard == Shard::HOME
                    && !inner.leases.reports_no_revocation(session, now - lease / 2) =>
                {
                    inner.resent_at.remove(&session);
                }
                None => {
                    tracing::warn!(
                        session = session.0,
                        "client may have missed a revocation; resending it"
                    );
                    inner.resent_at.insert(session, now);
                    inner.streams.remove(&session);
                    self.look(|table| table.unlisten(session));
                }
                Some(resent_at) if now.since(resent_at) > lease => {
                    tracing::error!(
                        session = session.0,
                        "client did not acknowledge a revocation; fencing it"
                    );
                    self.fence(inner, session, false, now);
                }
                Some(_) => {}
            }
        }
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

    /// Commits a command that opens a session, and starts the lease.
    async fn commit_open(&self, command: Command, deadline: Time) -> Result<Opened, Error> {
        match self.propose(command, deadline).await? {
            Reply::Opened(session) => {
                let until = self.world.clock.now() + self.config.lease;
                self.inner.lock().leases.begin(session, until);
                self.relays.lock().on_opened(session);
                monitoring::log_session(session, self.client_of(session), "client joined");
                Ok(Opened { session, lease: self.config.lease })
            }
            other => {
                Err(Error::Protocol(format!("unexpected reply to an open request: {other:?}")))
            }
        }
    }

    fn look<R>(&self, mut look: impl FnMut(&mut Table) -> R) -> R {
        let mut result = None;
        self.engine.look(&mut |table| result = Some(look(table)));
        result.expect("the engine calls the closure exactly once")
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults are for outside implementations")]
impl Service for Server {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        let profile = client.profile();
        if self.look(|table| table.has_unfit_recoverer(&profile)) {
            self.engine.barrier(deadline).await?;
            return Err(session_codec::encode_refusal(ClassRefusal::Version4IsConnected));
        }
        self.commit_open(Command::Open { client, replace }, deadline).await
    }

    async fn open_owned(
        &self,
        client: Client,
        replace: bool,
        owner: SessionOwner,
        deadline: Time,
    ) -> Result<Opened, Error> {
        self.open_for_node(client, replace, owner, deadline).await
    }

    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        asks: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        self.count_requests(asks)?;
        let asks = self.admit(session, asks)?;
        self.expire_advisory_blockers(session, &asks, deadline).await?;
        self.revoke_early((session, seq), &asks);
        let command = Command::Batch { session, seq, asks };
        let started = self.world.clock.now();
        self.propose(command, deadline).await?;
        self.request_durations.record(self.world.clock.now().since(started));
        Ok(())
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        if !bug::is_enabled(Bug::ListenAtDeposed) {
            self.engine.barrier(deadline).await?;
        }
        let mut inner = self.inner.lock();
        if inner.term.is_none() || inner.term != self.engine.leading() {
            return Err(Error::NotLeader { leader: None });
        }
        self.flush_events(&mut inner);
        // Read both under one lock. If the session were announced in between, it would appear
        // expired.
        let (first, unannounced) =
            self.look(|table| (table.listen(session), table.is_unannounced(session)));
        if first.contains(&Event::Ended) {
            return Err(if unannounced { Error::Unmet } else { Error::Expired });
        }
        let (sender, receiver) = mpsc::channel(MAX_STREAM_BACKLOG);
        if sender.try_send(first).is_err() {
            return Err(Error::Unreachable);
        }
        inner.streams.insert(session, sender);
        Ok(ReceiverStream::new(receiver).boxed())
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        if renewal.report.len() > MAX_REPORT_BYTES {
            return Err(Error::Protocol(format!(
                "renewal stats are too large: {} bytes",
                renewal.report.len()
            )));
        }
        if !bug::is_enabled(Bug::RenewalByDeposed) {
            self.engine.barrier(deadline).await?;
        }
        let mut inner = self.inner.lock();
        if inner.term.is_none() || inner.term != self.engine.leading() {
            return Err(Error::NotLeader { leader: None });
        }
        if self.is_revoked(session) || !self.look(|table| table.is_live(session)) {
            return Err(Error::Expired);
        }
        let now = self.world.clock.now();
        if !inner.leases.renew(session, now, self.config.lease, renewal) {
            return Err(Error::Expired);
        }
        drop(inner);
        self.relays.lock().on_renewed(session);
        self.renewed.notify_waiters();
        Ok(())
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        let client = self.client_of(session);
        self.report_end(client.as_ref(), SessionEnd::Closed);
        if self.propose(Command::Close(session), deadline).await? == Reply::Refused {
            return Err(Error::Recovering);
        }
        self.relays.lock().remove(session);
        monitoring::log_session(session, client, "client left");
        Ok(())
    }

    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error> {
        let client = self.client_of(dead);
        self.wait_for_relayed_replies(dead).await?;
        self.report_end(client.as_ref(), SessionEnd::Recovered);
        if self.propose(Command::Recovered { dead, by, seen }, deadline).await? == Reply::Refused {
            return Err(Error::Protocol(format!("{by:?} is not the recoverer of {dead:?}")));
        }
        self.relays.lock().remove(dead);
        monitoring::log_session(dead, client, "dead client was recovered; its locks are free");
        Ok(())
    }

    async fn sessions(&self, deadline: Time) -> Result<Vec<SessionRow>, Error> {
        self.engine.barrier(deadline).await?;
        let began = self.world.clock.now();
        let asked: Vec<SessionId> = {
            let inner = self.inner.lock();
            let ask = |stream: &Stream| stream.try_send(vec![Event::Report]).is_ok();
            inner.streams.iter().filter(|(_, stream)| ask(stream)).map(|(&s, _)| s).collect()
        };
        let fresh = async {
            loop {
                let renewed = self.renewed.notified();
                if self.inner.lock().leases.all_renewed(&asked, began) {
                    return;
                }
                renewed.await;
            }
        };
        // Sessions that do not renew in time are listed with their previous stats.
        let _ = self.world.until(deadline.min(began + STATS_TIMEOUT), fresh).await;
        let mut rows = self.look(|table| table.list_sessions());
        self.inner.lock().leases.fill_rows(&mut rows, self.world.clock.now());
        Ok(rows)
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.engine.barrier(deadline).await?;
        let inner = self.inner.lock();
        let now = self.world.clock.now();
        let waited = |place| inner.marks.waited(place, now);
        let held = |grant| inner.marks.held(grant, now);
        Ok(self.look(|table| table.list_locks(&waited, &held)))
    }

    async fn relay(
        &self,
        session: SessionId,
        namespace: Namespace,
        deadline: Time,
    ) -> Result<Relay, Error> {
        self.open_relay(session, namespace, deadline).await
    }

    async fn retain(
        &self,
        session: SessionId,
        retention: Duration,
        deadline: Time,
    ) -> Result<(), Error> {
        self.set_retention(session, retention, deadline).await
    }

    async fn report_crash(
        &self,
        session: SessionId,
        nonce: u64,
        is_cache_gone: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.end_crashed_session(session, nonce, is_cache_gone, deadline).await
    }

    async fn expire_silent(
        &self,
        namespace: Namespace,
        only: Option<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        self.expire_silent_in(namespace, only, deadline).await
    }

    async fn transfer(&self, transfer: Transfer, deadline: Time) -> Result<Transferred, Error> {
        self.commit_transfer(&transfer, deadline).await
    }

    fn shard(&self, shard: Shard) -> Option<Arc<dyn Service>> {
        let sibling = self.siblings.get()?.get(shard.0 as usize)?.upgrade()?;
        Some(sibling)
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        self.engine.barrier(deadline).await?;
        Ok(self.look(|table| table.assignment()))
    }

    async fn load(&self, deadline: Time) -> Result<Vec<LoadRow>, Error> {
        self.engine.barrier(deadline).await?;
        Ok(self.loads())
    }

    async fn estate(&self, dead: SessionId, deadline: Time) -> Result<LocksToRecover, Error> {
        self.engine.barrier(deadline).await?;
        self.look(|table| table.locks_to_recover(dead)).ok_or(Error::Unmet)
    }

    async fn direct(&self, command: GroupCommand, deadline: Time) -> Result<GroupReply, Error> {
        match self.propose(Command::Group(command), deadline).await? {
            Reply::Group(reply) => Ok(reply),
            other => {
                Err(Error::Protocol(format!("unexpected reply to a lock group command: {other:?}")))
            }
        }
    }

    async fn export(
        &self,
        group: LockGroup,
        by: MoveId,
        from: Name,
        deadline: Time,
    ) -> Result<GroupPart, Error> {
        self.engine.barrier(deadline).await?;
        let part = self.look(|table| table.export(group, by, from, groups::MAX_PAGE_PIECES));
        part.ok_or_else(|| Error::Protocol(format!("{group:?} is not frozen for {by:?} here")))
    }

    async fn accuse(&self, session: SessionId, hopeless: bool, _: Time) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        if inner.term.is_none() || inner.term != self.engine.leading() {
            return Err(Error::NotLeader { leader: None });
        }
        let now = self.world.clock.now();
        if hopeless
            || inner.leases.reports_no_revocation(session, now - self.config.lease / 2)
            || inner.leases.silent_for(session, now).is_some()
        {
            inner.leases.stop_renewing(session, now);
        }
        Ok(())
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

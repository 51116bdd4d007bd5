//! The clerk: the lock service client in a mount, worker or tool.
//!
//! The clerk caches grants until they are revoked, lets the [`Holder`] flush before each release,
//! and renews the lease. The pure state machine in [`machine`] makes the decisions. This file has
//! the public API and executes the machine's effects; `tasks` has the background tasks.

mod acquire;
mod advisory;
pub(crate) mod api;
mod cancel;
mod closing;
mod held;
#[cfg(test)]
mod lease_tests;
mod links;
pub mod machine;
#[cfg(test)]
mod machine_tests;
mod outage;
#[cfg(test)]
mod outage_tests;
mod recovery;
mod relay;
mod sessions;
mod tasks;
mod transfer;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use world::{Task, Time, World, watch};

use crate::{
    bug::{self, Bug, InternalBug},
    clerk::api::{Holder, Locks, Pin, Recoverer},
    protocol::{
        advisory::{LockOutcome, LockRequest, WaitMode},
        error::Error,
        group::Shard,
        message::{Client, Kind, Opened, Renewal, SessionRow, Ticket},
        name::{Grant, Held, Mode, Name, SessionId, Span},
        namespace::Namespace,
        profile::{ClassRefusal, RecoveryClass},
        relay::{Recipient, RelayError},
        service::Service,
        session_codec,
    },
    registry::{Registry, Store},
};
use cancel::CancelOnDrop;
use links::ShardLink;
use machine::{Completion, Effect, Machine, PinId};

pub use transfer::Predecessor;

#[doc(hidden)]
pub use crate::compat::clerk::*;

/// A clerk's identity and timeout.
#[derive(Clone, Debug)]
pub struct Config {
    /// An identity that survives restarts of the client. See also [`Namespace::owner`].
    pub owner: String,
    /// The host name.
    pub host: String,
    /// The kind of client.
    pub kind: Kind,
    /// Expires the owner's older sessions at once. The caller must know that they are dead.
    pub replace: bool,
    /// The timeout of an acquire. Defaults to three leases plus 30 s, which is longer than the
    /// recovery of a dead holder.
    pub patience: Option<Duration>,
}

/// The client's clock may run slower than the leader's by at most 1 part in this many.
const DRIFT_DIVISOR: u32 = 50;
/// The timeout of a registry call.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);
/// One part in this many of the lease is reserved, so that an operation that starts under the lease
/// also finishes under it.
const MARGIN_DIVISOR: u32 = 10;
/// The pause before retrying a failed call.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of one attempt of a call.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// How long, by the client's clock, locks may be used after sending a successful renewal.
#[must_use]
pub fn usable_lease(lease: Duration) -> Duration {
    lease - lease / DRIFT_DIVISOR - lease / MARGIN_DIVISOR
}

/// A session with the lock service.
pub struct Clerk {
    shared: Arc<Shared>,
    idle_release_task: Mutex<Option<Task>>,
    registry: Registry,
}

/// The state that the clerk shares with its tasks and pins.
struct Shared {
    world: World,
    service: Arc<dyn Service>,
    session: SessionId,
    nonce: u64,
    /// The machine has the service's names, and the API has the user's.
    namespace: Namespace,
    lease: Duration,
    /// The acquire timeout; see [`Config::patience`].
    acquire_timeout: Duration,
    /// The end of the usable lease as a [`Time`]. Zero once the session has ended.
    valid_until: AtomicU64,
    /// The number of calls made, excluding renewals.
    messages: AtomicU64,
    /// Set by [`Clerk::abandon`].
    abandoned: AtomicBool,
    /// Set by [`Clerk::outlast_outages`].
    outlasts_outages: AtomicBool,
    state: Mutex<State>,
    /// The stats to send with the next renewal.
    report: Mutex<String>,
    /// Wakes the renewal task.
    renew: Notify,
    /// One link per shard, indexed by shard number.
    links: Mutex<Vec<Arc<ShardLink>>>,
    relay: Mutex<relay::RelayLink>,
    tasks: Mutex<Vec<Task>>,
    /// Wakes callers that wait for the machine's state to change.
    changed: Notify,
    attached: watch::Sender<Option<Attached>>,
}

#[derive(Default)]
struct State {
    machine: Machine,
    /// Callers that wait for an acquire or a hint.
    acquire_waiters: BTreeMap<Ticket, oneshot::Sender<Delivery>>,
    /// Callers that wait for an advisory lock request.
    advisory_waiters: BTreeMap<Ticket, oneshot::Sender<Result<LockOutcome, Error>>>,
    /// Dead sessions for which a recovery task is running.
    recovering: BTreeSet<SessionId>,
}

/// A result on its way to a caller. A grant carries its [`Pin`], which unpins on drop if the caller
/// has gone.
enum Delivery {
    Granted(Pin),
    Refused,
    Full,
    Hinted,
    Over(Error),
}

#[derive(Clone)]
struct Attached {
    holder: Arc<dyn Holder>,
    recoverer: Option<Arc<dyn Recoverer>>,
}

/// A holder that caches nothing under its locks. For tools.
pub struct NoopHolder;

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults are for outside implementations")]
impl Holder for NoopHolder {
    async fn revoke(&self, _: Span, _: Option<Mode>) {}
    fn expired(&self) {}

    fn uses_relay(&self) -> bool {
        false
    }

    async fn answer(&self, _from: SessionId, _request: Bytes) -> Option<Bytes> {
        None
    }
}

impl Clerk {
    /// Opens a session. Revocations and recoveries wait until [`Clerk::attach`] is called.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no leader replies within [`Config::patience`] (30 s by default).
    pub async fn open(
        world: World,
        service: Arc<dyn Service>,
        config: Config,
    ) -> Result<Arc<Self>, Error> {
        let main_service = Arc::clone(&service);
        Self::open_with_renewal_service(world, service, config, move |_| main_service).await
    }

    /// Like [`Clerk::open`], with separate connections for lease renewal.
    ///
    /// Renewals run on a dedicated thread, which calls `renewal_service` to create its connections.
    /// The lease is therefore renewed even if the client's main runtime is too busy to serve its
    /// own.
    ///
    /// # Errors
    /// See [`Clerk::open`].
    pub async fn open_with_renewal_service(
        world: World,
        service: Arc<dyn Service>,
        config: Config,
        renewal_service: impl FnOnce(&World) -> Arc<dyn Service> + Send + 'static,
    ) -> Result<Arc<Self>, Error> {
        let class = RecoveryClass::Unrestricted;
        Ok(Self::open_in_class(world, service, config, class, renewal_service).await?.0)
    }

    /// Like [`Clerk::open_with_renewal_service`], in a recovery class. A restricted session needs
    /// all coordinators to run version 5. While a client of version 4 is connected, the session is
    /// opened unrestricted instead. Also returns the class that the session has.
    ///
    /// # Errors
    /// See [`Clerk::open`].
    pub async fn open_in_class(
        world: World,
        service: Arc<dyn Service>,
        config: Config,
        mut class: RecoveryClass,
        renewal_service: impl FnOnce(&World) -> Arc<dyn Service> + Send + 'static,
    ) -> Result<(Arc<Self>, RecoveryClass), Error> {
        let random = world.rng().next_u64();
        let mut client = Client {
            owner: config.owner,
            host: config.host,
            kind: config.kind,
            able: false,
            nonce: session_codec::encode_nonce(random, class),
        };
        let acquire_timeout = config.patience.unwrap_or(Duration::from_secs(30));
        let deadline = world.clock.now() + acquire_timeout;
        loop {
            let sent = world.clock.now();
            let open = service.open(client.clone(), config.replace, deadline);
            match world.until(deadline, open).await {
                Ok(Ok(opened)) => {
                    let acquire_timeout =
                        config.patience.unwrap_or(opened.lease * 3 + Duration::from_secs(30));
                    let clerk = Self::begin(
                        world,
                        service,
                        opened,
                        &client,
                        sent,
                        acquire_timeout,
                        renewal_service,
                    );
                    return Ok((clerk, class));
                }
                Ok(Err(error))
                    if class == RecoveryClass::Restricted
                        && session_codec::decode_refusal(&error)
                            == Some(ClassRefusal::Version4IsConnected) =>
                {
                    class = RecoveryClass::Unrestricted;
                    client.nonce = session_codec::encode_nonce(random, class);
                }
                Ok(Err(error @ (Error::Protocol(_) | Error::Denied(_)))) => return Err(error),
                Ok(Err(_)) if world.clock.now() < deadline => {
                    world.clock.sleep(RETRY_INTERVAL).await;
                }
                Ok(Err(_)) | Err(_) => return Err(Error::Unreachable),
            }
        }
    }

    fn begin(
        world: World,
        service: Arc<dyn Service>,
        opened: Opened,
        client: &Client,
        sent: Time,
        acquire_timeout: Duration,
        renewal_service: impl FnOnce(&World) -> Arc<dyn Service> + Send + 'static,
    ) -> Arc<Self> {
        let valid_until = sent + usable_lease(opened.lease);
        let shared = Arc::new(Shared {
            world,
            service,
            session: opened.session,
            nonce: client.nonce,
            namespace: client.profile().namespace(),
            lease: opened.lease,
            acquire_timeout,
            valid_until: AtomicU64::new(valid_until.0),
            messages: AtomicU64::new(1),
            abandoned: AtomicBool::new(false),
            outlasts_outages: AtomicBool::new(false),
            state: Mutex::default(),
            report: Mutex::default(),
            renew: Notify::new(),
            links: Mutex::default(),
            relay: Mutex::default(),
            tasks: Mutex::default(),
            changed: Notify::new(),
            attached: watch::Sender::new(None),
        });
        let world = &shared.world;
        let renewing = Arc::clone(&shared);
        world.spawn_dedicated("lock-renew", move |world| {
            let service = renewal_service(&world);
            tasks::renew(renewing, world, service, sent)
        });
        shared.open_link(Shard::HOME, Arc::clone(&shared.service));
        let store: Arc<dyn Store> = Arc::clone(&shared.service) as _;
        let registry = Registry::new(world.clone(), store, shared.session, REGISTRY_TIMEOUT);
        Arc::new(Self { shared, idle_release_task: Mutex::default(), registry })
    }

    /// The random number with which the session was opened; see [`Service::report_crash`].
    #[must_use]
    pub fn nonce(&self) -> u64 {
        self.shared.nonce
    }

    /// Attaches the holder and an optional recoverer. Call this once.
    ///
    /// The service assigns recoveries to the session only after a recoverer is attached, and
    /// never to a [read-only](SessionId::is_read_only) session.
    pub fn attach(&self, holder: Arc<dyn Holder>, recoverer: Option<Arc<dyn Recoverer>>) {
        let able = recoverer.is_some() && !self.shared.session.is_read_only();
        let uses_relay = holder.uses_relay();
        self.shared.attached.send_replace(Some(Attached { holder, recoverer }));
        if uses_relay {
            let task = self.shared.world.spawn("lock-relay", relay::run(Arc::clone(&self.shared)));
            self.shared.tasks.lock().push(task);
        }
        if able {
            let effects = self.shared.state.lock().machine.enable_recovery();
            self.shared.run(effects);
        }
    }

    /// Returns the session's registry client. Its ephemeral nodes are deleted when the session
    /// ends.
    #[must_use]
    pub fn registry(&self) -> Registry {
        self.registry.clone()
    }

    /// The lease duration.
    #[must_use]
    pub fn lease(&self) -> Duration {
        self.shared.lease
    }

    /// Starts a task that releases locks in `within` that have been unused for `idle`. Near the
    /// per-session span limit, the task also releases the least recently used ones.
    ///
    /// [`Locks::held`] and the acquire methods count as uses, so this is only suitable for locks
    /// that are checked before every use.
    pub fn release_idle_locks(&self, idle: Duration, within: Span) {
        let Some(within) = self.shared.namespace.to_service(within) else { return };
        let task = tasks::release_idle(Arc::clone(&self.shared), idle, within);
        let task = self.shared.world.spawn("lock-tidy", task);
        if let Some(before) = self.idle_release_task.lock().replace(task) {
            before.abort();
        }
    }

    /// Like [`Locks::acquire`], with an explicit deadline.
    ///
    /// # Errors
    /// [`Error::Deadline`] if the deadline passes. The request is then cancelled.
    pub async fn acquire_by(
        &self,
        need: Span,
        wish: Span,
        mode: Mode,
        deadline: Time,
    ) -> Result<Pin, Error> {
        let (need, wish) = (self.shared.to_service(need)?, self.shared.to_service(wish)?);
        self.shared.acquire((need, wish, mode), true, deadline).await?.ok_or(Error::Deadline)
    }

    /// Stops without notifying the service, as a crash would. The session expires later.
    pub fn abandon(&self) {
        self.shared.abandoned.store(true, Ordering::Release);
        self.shared.stop_outlasting_outages();
        self.shared.renew.notify_one();
        let tasks = self.shared.tasks.lock();
        tasks.iter().chain(self.idle_release_task.lock().as_ref()).for_each(Task::abort);
    }
}

impl Drop for Clerk {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl Shared {
    fn end_reason(&self) -> Option<Error> {
        self.state.lock().machine.end_reason.clone()
    }

    fn to_service(&self, span: Span) -> Result<Span, Error> {
        let outside = || Error::Protocol(format!("{span:?} is outside the session's namespace"));
        self.namespace.to_service(span).ok_or_else(outside)
    }

    fn end(self: &Arc<Self>, error: Error) {
        let effects = self.state.lock().machine.end(error);
        self.run(effects);
    }

    fn pinned(self: &Arc<Self>, pin: PinId, held: Held) -> Pin {
        let shared = Arc::clone(self);
        Pin::new(
            self.namespace.held_to_user(held),
            Box::new(move || {
                let effects = shared.state.lock().machine.unpin(pin);
                shared.run(effects);
            }),
        )
    }

    /// Executes effects. The caller must not hold the `state` lock.
    fn run(self: &Arc<Self>, effects: Vec<Effect>) {
        {
            for effect in effects {
                match effect {
                    Effect::Answer(ticket, completion) => self.deliver(ticket, completion),
                    Effect::Send => self.wake_senders(),
                    Effect::Shards(shards) => self.open_links(shards),
                    Effect::Changed => self.changed.notify_waiters(),
                    Effect::Revoke(id, span, keep) => {
                        let task = tasks::revoke(Arc::clone(self), id, span, keep);
                        self.world.spawn("lock-revoke", task);
                    }
                    Effect::Recover(dead, held) => {
                        if self.state.lock().recovering.insert(dead) {
                            let task = tasks::recover(Arc::clone(self), dead, held);
                            self.world.spawn("lock-recover", task);
                        }
                    }
                    Effect::Claimed(ticket, claimed) => {
                        let sender = self.state.lock().advisory_waiters.remove(&ticket);
                        if let Some(sender) = sender {
                            // The caller may have gone.
                            let _ = sender.send(claimed);
                        }
                    }
                    Effect::Renew => self.renew.notify_one(),
                    Effect::Stale(shard) => self.reopen_stream(shard),
                    Effect::Over(error) => self.on_session_end(&error),
                }
            }
        }
    }

    fn deliver(self: &Arc<Self>, ticket: Ticket, completion: Completion) {
        let delivery = match completion {
            Completion::Granted(pin, held) => Delivery::Granted(self.pinned(pin, held)),
            Completion::Refused => Delivery::Refused,
            Completion::Full => Delivery::Full,
            Completion::Hinted => Delivery::Hinted,
            Completion::Over(error) => Delivery::Over(error),
        };
        let sender = self.state.lock().acquire_waiters.remove(&ticket);
        if let Some(sender) = sender {
            // If the caller has gone, this drops the pin.
            let _ = sender.send(delivery);
        }
    }

    fn on_session_end(&self, error: &Error) {
        self.valid_until.store(0, Ordering::Release);
        self.renew.notify_one();
        for link in self.links.lock().iter() {
            link.send.notify_one();
            link.relisten.notify_one();
        }
        if *error == Error::Expired {
            tracing::error!(session = self.session.0, "the lease is lost");
            if let Some(attached) = self.attached.borrow().clone() {
                attached.holder.expired();
            }
        }
    }

    /// Returns whether the session continues, and ends it if the lease has lapsed and the clerk does
    /// not outlast outages. Called before using, sending or accepting anything, so that a paused
    /// process notices the expiry first.
    fn check_lease(self: &Arc<Self>) -> bool {
        if self.end_reason().is_some() {
            return false;
        }
        let continues = self.valid() || self.outlasts_outages();
        if !continues {
            self.end(Error::Expired);
        }
        continues
    }

    /// Builds the payload of the next renewal.
    fn renewal(&self) -> Renewal {
        let flushing = self.state.lock().machine.pending_revocations();
        let report = self.report.lock().clone();
        Renewal { report, flushing: u32::try_from(flushing).unwrap_or(u32::MAX) }
    }

    /// Whether the usable part of the lease is still running.
    fn valid(&self) -> bool {
        self.world.clock.now().0 < self.valid_until.load(Ordering::Acquire)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults are for outside implementations")]
impl Locks for Clerk {
    fn abandon(&self) {
        Self::abandon(self);
    }

    fn session(&self) -> SessionId {
        self.shared.session
    }

    fn valid_until(&self) -> Time {
        Time(self.shared.valid_until.load(Ordering::Acquire))
    }

    fn held(&self, name: Name, mode: Mode) -> Option<Held> {
        let (now, namespace) = (self.shared.world.clock.now(), self.shared.namespace);
        let held = self.shared.state.lock().machine.held.touch(namespace.translate(name), now)?;
        let valid = self.shared.valid()
            || bug::is_enabled(Bug::PausedUsesGrant)
            || (InternalBug::JeopardyUsesLocks.is_enabled() && self.shared.outlasts_outages());
        (held.mode >= mode && valid).then(|| namespace.held_to_user(held))
    }

    fn granted(&self, name: Name, mode: Mode) -> Option<Held> {
        let (now, namespace) = (self.shared.world.clock.now(), self.shared.namespace);
        let held = self.shared.state.lock().machine.held.touch(namespace.translate(name), now)?;
        (held.mode >= mode).then(|| namespace.held_to_user(held))
    }

    async fn wait_for_lease(&self) -> Result<(), Error> {
        self.shared.wait_for_lease(Time::NEVER).await
    }

    async fn expire_silent_sessions(&self) -> Result<(), Error> {
        self.shared.expire_silent_sessions().await
    }

    fn all_held(&self) -> Vec<Held> {
        let all = self.shared.state.lock().machine.held.all();
        all.into_iter().map(|held| self.shared.namespace.held_to_user(held)).collect()
    }

    fn newest(&self) -> Grant {
        self.shared.state.lock().machine.newest
    }

    async fn acquire(&self, need: Span, wish: Span, mode: Mode) -> Result<Pin, Error> {
        let (need, wish) = (self.shared.to_service(need)?, self.shared.to_service(wish)?);
        self.shared.acquire_with_retries((need, wish, mode), true).await?.ok_or(Error::Deadline)
    }

    async fn try_acquire(&self, need: Span, mode: Mode) -> Result<Option<Pin>, Error> {
        let need = self.shared.to_service(need)?;
        self.shared.acquire_with_retries((need, need, mode), false).await
    }

    async fn hint(&self, names: &[Name], mode: Mode) -> Result<(), Error> {
        let shared = &self.shared;
        shared.check_mode(mode)?;
        if !shared.check_lease() {
            return Err(shared.end_reason().unwrap_or(Error::Expired));
        }
        let names: Vec<Name> = names.iter().map(|name| shared.namespace.translate(*name)).collect();
        let pending: Vec<_> = {
            let mut state = shared.state.lock();
            if let Some(error) = &state.machine.end_reason {
                return Err(error.clone());
            }
            let tickets = state.machine.hint(&names, mode);
            let open = |ticket| {
                let (sender, receiver) = oneshot::channel();
                state.acquire_waiters.insert(ticket, sender);
                (CancelOnDrop { shared, ticket, cancel: State::cancel }, receiver)
            };
            tickets.into_iter().map(open).collect()
        };
        shared.wake_senders();
        let delivered = async {
            for (_cancel_on_drop, receiver) in pending {
                if let Delivery::Over(error) = receiver.await.map_err(|_| Error::Closed)? {
                    return Err(error);
                }
            }
            Ok(())
        };
        shared.with_timeout(delivered).await.unwrap_or(Err(Error::Unreachable))
    }

    async fn give_up(&self, span: Span) -> Result<(), Error> {
        self.shared.give_up(self.shared.to_service(span)?).await
    }

    async fn claim(
        &self,
        claim: LockRequest,
        wait_mode: WaitMode,
        cancel: BoxFuture<'_, ()>,
    ) -> Result<LockOutcome, Error> {
        let file = self.shared.namespace.translate(Name(claim.file)).0;
        self.shared.claim(LockRequest { file, ..claim }, wait_mode, cancel).await
    }

    async fn sessions_without(&self, name: Name) -> Result<Vec<SessionRow>, Error> {
        self.shared.sessions_without(self.shared.namespace.translate(name)).await
    }

    async fn call_peer(
        &self,
        to: Recipient,
        request: Bytes,
        deadline: Time,
    ) -> Result<(SessionId, Bytes), RelayError> {
        self.shared.call_peer(to, request, deadline).await
    }

    fn report(&self, stats: String) {
        *self.shared.report.lock() = stats;
    }

    fn messages(&self) -> u64 {
        self.shared.messages.load(Ordering::Relaxed)
    }

    async fn close(&self) -> Result<(), Error> {
        self.shared.close().await
    }
}

//! The clerk: the lock service client in a mount, worker or tool.
//!
//! The clerk caches grants until they are revoked, lets the [`Holder`] flush before each release,
//! and renews the lease. The pure state machine in [`machine`] makes the decisions. This file has
//! the clerk's state. `effects` executes the decisions, and `tasks` has the background tasks.

mod acquire;
mod advisory;
pub(crate) mod api;
mod attachment;
mod cancel;
mod closing;
mod effects;
pub(crate) mod forfeiture;
mod held;
#[cfg(test)]
pub(crate) mod lease_tests;
mod links;
mod locks;
pub mod machine;
#[cfg(test)]
mod machine_tests;
mod opening;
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
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use world::{Task, Time, World, background};

use crate::{
    clerk::api::{Holder, Pin, Recoverer},
    protocol::{
        advisory::LockOutcome,
        error::Error,
        message::{Kind, Renewal, Ticket},
        name::{Held, Mode, SessionId, Span},
        namespace::Namespace,
        service::Service,
    },
    registry::Registry,
};
use attachment::{Attached, Attachment};
use links::ShardLink;
use machine::{Machine, PinId};

pub use transfer::Predecessor;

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
    /// Wakes the task that resumes the session.
    renewal_refused: Notify,
    /// One link per shard, indexed by shard number.
    links: Mutex<Vec<Arc<ShardLink>>>,
    relay: Mutex<relay::RelayLink>,
    tasks: Mutex<Vec<Task>>,
    /// Wakes callers that wait for the machine's state to change.
    changed: Notify,
    attachment: Attachment,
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
    /// How often forfeited locks were dropped. An older stream may still report them as granted.
    forfeitures: u64,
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

/// A holder that caches nothing under its locks. For tools.
pub struct NoopHolder;

#[async_trait]
impl Holder for NoopHolder {
    async fn revoke(&self, _: Span, _: Option<Mode>) {}
    fn expired(&self) {}

    async fn forfeit(&self, _: Span) -> bool {
        true
    }
}

impl Clerk {
    /// The random number with which the session was opened; see [`Service::report_crash`].
    #[must_use]
    pub fn nonce(&self) -> u64 {
        self.shared.nonce
    }

    /// Attaches the holder and an optional recoverer. Call this once. The clerk keeps them until
    /// the session ends or is abandoned.
    ///
    /// The service assigns recoveries to the session only after a recoverer is attached, and
    /// never to a [read-only](SessionId::is_read_only) session.
    pub fn attach(&self, holder: Arc<dyn Holder>, recoverer: Option<Arc<dyn Recoverer>>) {
        let able = recoverer.is_some() && !self.shared.session.is_read_only();
        let uses_relay = holder.uses_relay();
        self.shared.attachment.set(Attached { holder, recoverer });
        if uses_relay {
            let task = background::spawn(
                &self.shared.world,
                "peer requests",
                relay::run(Arc::clone(&self.shared)),
            );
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
    /// [`Locks::held`](crate::Locks::held) and the acquire methods count as uses, so this is only
    /// suitable for locks that are checked before every use.
    pub fn release_idle_locks(&self, idle: Duration, within: Span) {
        let Some(within) = self.shared.namespace.to_service(within) else { return };
        let task = tasks::release_idle(Arc::clone(&self.shared), idle, within);
        let task = background::spawn(&self.shared.world, "idle locks", task);
        if let Some(before) = self.idle_release_task.lock().replace(task) {
            before.abort();
        }
    }

    /// Like [`Locks::acquire`](crate::Locks::acquire), with an explicit deadline.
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
        self.shared.tasks.lock().iter().for_each(Task::abort);
        self.idle_release_task.lock().iter().for_each(Task::abort);
        self.shared.attachment.release();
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

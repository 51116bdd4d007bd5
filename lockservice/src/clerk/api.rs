//! The client-side traits. The clerk implements [`Locks`]; the file system implements [`Holder`]
//! and [`Recoverer`].

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use world::Time;

use crate::protocol::{
    advisory::{LockOutcome, LockRequest, WaitMode},
    error::Error,
    message::SessionRow,
    name::{Grant, Held, Mode, Name, SessionId, Span},
    relay::{Recipient, RelayError},
};

/// Delays revocation of an acquired range until dropped, so that the operation that waited for the
/// lock gets to use it. Hold a pin for one operation only, and acquire further locks in name order.
pub struct Pin {
    /// The granted lock: `need`, possibly extended into `wish`.
    pub held: Held,
    unpin: Option<Box<dyn FnOnce() + Send + Sync>>,
}

impl Pin {
    /// A pin on `held` that calls `unpin` when it is dropped.
    #[must_use]
    pub fn new(held: Held, unpin: Box<dyn FnOnce() + Send + Sync>) -> Self {
        Self { held, unpin: Some(unpin) }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        if let Some(unpin) = self.unpin.take() {
            unpin();
        }
    }
}

/// The locks of one session.
#[async_trait]
pub trait Locks: Send + Sync {
    /// The session.
    fn session(&self) -> SessionId;

    /// The local time until which held locks may be used: the end of the lease minus a safety
    /// margin. Each renewal advances it, in [jeopardy](crate::Clerk::outlast_outages) also from the
    /// past.
    fn valid_until(&self) -> Time;

    /// Returns the lock on `name` if it is held in at least `mode` and the lease is valid. Cheap
    /// and non-blocking: call it before every use.
    fn held(&self, name: Name, mode: Mode) -> Option<Held>;

    /// As [`Locks::held`], but also while the lease has lapsed and the session may still resume. For
    /// bookkeeping: the lock must not be used on this evidence.
    fn granted(&self, name: Name, mode: Mode) -> Option<Held>;

    /// Waits while the lease has lapsed and the session may still resume. Fails once the session
    /// has ended.
    async fn wait_for_lease(&self) -> Result<(), Error>;

    /// Expires the [silent](SessionRow::is_silent) sessions of this namespace, for a caller that
    /// needs what they hold but cannot wait for a lock.
    async fn expire_silent_sessions(&self) -> Result<(), Error>;

    /// Returns all held locks.
    fn all_held(&self) -> Vec<Held>;

    /// The highest exclusive grant number that this session has received.
    fn newest(&self) -> Grant;

    /// Waits until all of `need` is held in `mode`. The service also grants the free part of `wish`
    /// around it; `wish` must cover `need`.
    ///
    /// An upgrade keeps the shared lock while waiting, unless another session's exclusive request
    /// comes first. Revalidate cached state afterwards.
    async fn acquire(&self, need: Span, wish: Span, mode: Mode) -> Result<Pin, Error>;

    /// Like [`Locks::acquire`], but returns `None` instead of waiting for other holders.
    async fn try_acquire(&self, need: Span, mode: Mode) -> Result<Option<Pin>, Error>;

    /// Acquires those of `names` that are free, with one message per shard, and never waits for a
    /// holder. Use [`Locks::held`] to see what was granted.
    async fn hint(&self, names: &[Name], mode: Mode) -> Result<(), Error>;

    /// Releases `span` voluntarily. Calls [`Holder::revoke`] like any other revocation.
    async fn give_up(&self, span: Span) -> Result<(), Error>;

    /// As [`Locks::give_up`], but keeps `span` shared.
    async fn downgrade(&self, span: Span) -> Result<(), Error>;

    /// Sets or releases an advisory lock.
    ///
    /// A waiting request is cancelled when `cancel` completes. It then returns
    /// [`LockOutcome::Cancelled`], unless it had already been decided. Dropping the future releases
    /// any lock that the request obtains.
    async fn claim(
        &self,
        claim: LockRequest,
        wait_mode: WaitMode,
        cancel: BoxFuture<'_, ()>,
    ) -> Result<LockOutcome, Error>;

    /// The live sessions of this namespace that do not hold `name`. Includes every such session that
    /// was opened before the call. The service lists only the lowest
    /// `crate::Table::MAX_LISTED_ROWS` locks of a shard, so for a higher name the result may
    /// include holders.
    async fn sessions_without(&self, name: Name) -> Result<Vec<SessionRow>, Error>;

    /// Sends `request` to the [`Holder::answer`] of another session, at most once. Returns that
    /// session and its reply. Both holders must [use the relay](Holder::uses_relay).
    async fn call_peer(
        &self,
        to: Recipient,
        request: Bytes,
        deadline: Time,
    ) -> Result<(SessionId, Bytes), RelayError>;

    /// Whether `peer` may have stopped renewing its lease. A [request](Locks::call_peer) to it can
    /// then end its session.
    async fn may_be_silent(&self, peer: SessionId) -> bool;

    /// Those of `spans` for which no request in `mode` would wait for a holder that may be silent or
    /// dead. Such a request can end the holder's session. Returns all if the service cannot tell.
    async fn without_silent_holders(&self, spans: Vec<Span>, mode: Mode) -> Vec<Span>;

    /// Sets the stats (a small JSON object) that the next renewal sends for `plumeria status`.
    fn report(&self, stats: String);

    /// The number of calls that this clerk has made, excluding renewals.
    fn messages(&self) -> u64;

    /// Approximate bytes of memory for the record of held locks.
    fn memory(&self) -> u64;

    /// Stops renewing the lease and releases no further lock, so that the session expires and
    /// another client recovers it. A holder calls this when it cannot flush.
    fn abandon(&self);

    /// Releases all locks through [`Holder::revoke`] and closes the session.
    async fn close(&self) -> Result<(), Error>;
}

/// The owner of the state that is cached under locks.
#[async_trait]
pub trait Holder: Send + Sync {
    /// Flushes and invalidates cached state before the locks in `span` are released or downgraded.
    ///
    /// On return, nothing under `span` is dirty. Clean state may stay only if `keep` is shared. No
    /// pin overlaps `span` at the time of the call. [`Locks::held`] reports the lock until the call
    /// returns, so the holder must block new operations itself.
    ///
    /// Returns only when every write under the locks has a known outcome, which may take as long as
    /// the data path's deadline.
    async fn revoke(&self, span: Span, keep: Option<Mode>);

    /// Called when the lease expires or the service ends the session. Cached state is then invalid,
    /// and dirty state cannot be written.
    fn expired(&self);

    /// Drops what is cached under shared locks that the service has already taken from the silent
    /// session. Must not wait for the lease. With `false`, the session ends instead.
    async fn forfeit(&self, _span: Span) -> bool {
        false
    }

    /// Whether the holder exchanges requests with other sessions; see [`crate::relay`].
    fn uses_relay(&self) -> bool {
        false
    }

    /// Answers a request of the session `from`. With `None`, the request times out.
    async fn answer(&self, _from: SessionId, _request: Bytes) -> Option<Bytes> {
        None
    }
}

/// Recovers dead sessions.
#[async_trait]
pub trait Recoverer: Send + Sync {
    /// Fences `dead` and replays its journal. `held` lists all of its locks with their grant
    /// numbers.
    ///
    /// The locks are released only after this returns `Ok`. Until then the call may be repeated, by
    /// this client or another.
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError>;
}

/// A recovery failed. The clerk retries it.
#[derive(Debug, thiserror::Error)]
#[error("recovery failed: {0}")]
pub struct RecoverError(pub Arc<dyn std::error::Error + Send + Sync>);

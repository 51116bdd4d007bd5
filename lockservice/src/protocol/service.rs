//! The lock service interface, implemented by the server, the gRPC client and the router.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use wire::rights::SessionOwner;
use world::Time;

use crate::protocol::{
    error::Error,
    forfeiture::{Forfeited, Resume},
    group::{LockGroup, MoveId, Shard},
    message::{
        Assignment, Client, Event, GroupCommand, GroupPart, GroupReply, LoadRow, LockOp, LockRows,
        LocksToRecover, Opened, Renewal, Seq, SessionRow,
    },
    name::{Grant, Mode, Name, SessionId, Span},
    namespace::Namespace,
    relay::Relay,
    store::Store,
    transfer::{Transfer, Transferred},
};

/// The reports in a list of sessions. Each has up to 64 KiB. Release 0.6.0 always answers with
/// fresh ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reports {
    /// None.
    Omitted,
    /// Those that came with the latest renewals of these sessions. The list has no other session.
    Of(Vec<SessionId>),
    /// New ones, which every client must send first. These are for a person who is waiting.
    Fresh,
}

/// A session's events in log order, starting with a snapshot. The stream ends when the coordinator
/// loses leadership or the client falls behind; the client then listens again.
pub type Events = BoxStream<'static, Vec<Event>>;

/// The lock service. Any call may fail with [`Error::NotLeader`], or with [`Error::Unreachable`]
/// and an unknown outcome. All calls are safe to retry.
#[async_trait]
pub trait Service: Store {
    /// Opens a session. With `replace`, older sessions of the same owner expire at once.
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error>;

    /// Like [`Service::open`], on behalf of the node whose certificate a server has verified.
    /// Clients do not call this.
    async fn open_owned(
        &self,
        _: Client,
        replace: bool,
        _: SessionOwner,
        _: Time,
    ) -> Result<Opened, Error>;

    /// Commits a batch of operations, once per `seq`. The results arrive as events.
    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error>;

    /// Opens the session's event stream, replacing any previous one.
    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error>;

    /// Renews the lease. The client must count the new lease from when it sent the call.
    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error>;

    /// Closes a session that has flushed its state. Fails with [`Error::Recovering`] while the
    /// session is recovering another.
    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error>;

    /// Reports that `by` has recovered `dead`, which releases the dead session's locks. Later grant
    /// numbers exceed `seen`.
    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error>;

    /// Lists the sessions, with the given kind of reports.
    async fn list_sessions(&self, _: Reports, deadline: Time) -> Result<Vec<SessionRow>, Error>;

    /// Lists the holders and waiters.
    async fn locks(&self, deadline: Time) -> Result<LockRows, Error>;

    /// Opens the session's [relay](crate::relay) stream, replacing any previous one.
    async fn relay(&self, _: SessionId, _: Namespace, _: Time) -> Result<Relay, Error>;

    /// Keeps `session` for up to `retention` after its lease has ended, so that it can still renew.
    /// The service expires such a *silent* session as soon as another one needs what it holds. Zero
    /// restores the default, expiry with the lease.
    async fn retain(&self, _: SessionId, retention: Duration, _: Time) -> Result<(), Error>;

    /// Lets the service take shared locks from a silent session instead of expiring it. After any
    /// silence, the session can then renew only once this call has returned an empty list.
    async fn resume(&self, _: Resume, _: Time) -> Result<Forfeited, Error>;

    /// Expires the silent sessions of a namespace, or `only` one of them. A session whose lease is
    /// still running is not affected.
    async fn expire_silent(
        &self,
        _: Namespace,
        only: Option<SessionId>,
        _: Time,
    ) -> Result<(), Error>;

    /// For each of `spans`, whether a request of `session` would wait for a holder that is dead or has
    /// missed a renewal. The answer is only a hint, for requests that the caller can do without.
    async fn find_silent_blockers(
        &self,
        _: SessionId,
        spans: &[Span],
        _: Mode,
        _: Time,
    ) -> Result<Vec<bool>, Error>;

    /// Reports that the process of a session is dead. The session then expires with its lease,
    /// whatever its retention. With `is_cache_gone`, it expires at once: the caller has proved that
    /// nothing on its machine still uses what was cached under the session's locks.
    ///
    /// Fails with [`Error::Expired`] unless the session is live and was opened with `nonce`.
    async fn report_crash(
        &self,
        _: SessionId,
        nonce: u64,
        is_cache_gone: bool,
        _: Time,
    ) -> Result<(), Error>;

    /// Moves this shard's locks from one session to another, which learns of them from its event
    /// stream. Fails with [`Error::Expired`] unless both sessions are live afterwards.
    async fn transfer(&self, _: Transfer, _: Time) -> Result<Transferred, Error>;

    // The remaining methods are for services with several shards. Shards other than home serve only
    // these, `request`, `listen` and `transfer`.

    /// Returns another shard of the same service, reached the same way, if that shard exists.
    fn shard(&self, _: Shard) -> Option<Arc<dyn Service>>;

    /// Returns the placement of every group. Home shard only.
    async fn groups(&self, _: Time) -> Result<Assignment, Error>;

    /// Returns the load of each group that this shard serves.
    async fn load(&self, _: Time) -> Result<Vec<LoadRow>, Error>;

    /// Returns a dead session's locks on this shard. Fails with [`Error::Unmet`] until the shard
    /// knows that the session is dead.
    async fn estate(&self, dead: SessionId, _: Time) -> Result<LocksToRecover, Error>;

    /// Commits a [`GroupCommand`].
    async fn direct(&self, _: GroupCommand, _: Time) -> Result<GroupReply, Error>;

    /// Returns one page of a frozen group's state, starting at the given name.
    async fn export(&self, _: LockGroup, _: MoveId, _: Name, _: Time) -> Result<GroupPart, Error>;

    /// Asks the home shard to fence a session that has not completed a revocation. `hopeless` means
    /// that the revocation timed out; otherwise the session ignored a resent revocation.
    async fn accuse(&self, _: SessionId, hopeless: bool, _: Time) -> Result<(), Error>;
}

/// The reply to [`Service::open_owned`] from anything but a server.
pub(super) fn no_owned_sessions_error() -> Error {
    Error::Denied("this service opens no sessions over TLS".to_owned())
}

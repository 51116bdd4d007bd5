//! Deprecated names of methods and associated constants.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use world::{Time, World};

use crate::{
    Clerk, Error, LockGroup, Member, Mode, MoveId, Name, Namespace, RecoveryClass, Registry,
    Router, Service, SessionId, Shard, Span, Table,
    advisory::{Conflict, FileLocks, LockRequest, WaitMode},
    clerk::{
        Config,
        machine::{AcquireStatus, Effect, Machine, RevocationId},
    },
    message::{Client, GroupPart, LocksToRecover, Seq, SessionRow, SessionUpdate, Ticket},
    protocol::{profile::Release, session_codec},
    registry::{
        Change, NodePath, Tree, Watch, WatchSpec,
        recipes::{Candidate, Election, Members},
    },
    server::{self, leases::Leases},
    table::Mark,
};

impl Name {
    #[doc(hidden)]
    #[deprecated(note = "unused; a segment number is a `u32`")]
    pub const SEGMENT_BITS: u32 = 32;
}

impl<W: Copy + Ord> FileLocks<W> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `conflicts`")]
    pub fn in_the_way(&self, who: W, claim: &LockRequest) -> impl Iterator<Item = (W, Conflict)> {
        self.conflicts(who, claim)
    }
}

impl GroupPart {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `probe`")]
    #[must_use]
    pub const fn nothing() -> Self {
        Self::probe()
    }
}

impl NodePath {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_LEN`")]
    pub const MOST_BYTES: usize = Self::MAX_LEN;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_COMPONENT_LEN`")]
    pub const MOST_PART: usize = Self::MAX_COMPONENT_LEN;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `contains`")]
    #[must_use]
    pub fn holds(&self, other: &Self) -> bool {
        self.contains(other)
    }
}

impl WatchSpec {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `matches`")]
    #[must_use]
    pub fn wants(&self, change: &Change) -> bool {
        self.matches(change)
    }
}

impl Shard {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_COUNT`")]
    pub const MOST: u32 = Self::MAX_COUNT;
}

impl Router {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_shared_leader`")]
    #[must_use]
    pub fn apart(&self, world: World, members: Vec<Member>) -> Arc<Self> {
        self.with_shared_leader(world, members)
    }
}

impl Registry {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `timeout`")]
    #[must_use]
    pub fn patience(&self) -> Duration {
        self.timeout()
    }
}

impl Watch {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `try_next`")]
    #[must_use]
    pub fn ready(&self) -> Option<Change> {
        self.try_next()
    }
}

impl Tree {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_DATA_LEN`")]
    pub const MOST_DATA: usize = Self::MAX_DATA_LEN;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_NODES`")]
    pub const MOST_NODES: usize = Self::MAX_NODES;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_TOTAL_BYTES`")]
    pub const MOST_BYTES: usize = Self::MAX_TOTAL_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `start_recording`")]
    pub fn hear(&mut self) {
        self.start_recording();
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `stop_recording`")]
    pub fn deafen(&mut self) {
        self.stop_recording();
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_recording`")]
    #[must_use]
    pub fn heard(&self) -> bool {
        self.is_recording()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `remove_ephemeral_nodes`")]
    pub fn end(&mut self, session: SessionId) {
        self.remove_ephemeral_nodes(session);
    }
}

impl Election {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `campaign`")]
    pub async fn stand(&self, data: impl Into<Bytes>) -> Result<Candidate, Error> {
        self.campaign(data).await
    }
}

impl Members {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `list`")]
    pub async fn now(&self) -> Result<Vec<(String, Bytes)>, Error> {
        self.list().await
    }
}

impl Client {
    #[doc(hidden)]
    #[deprecated(note = "use `profile`")]
    #[must_use]
    pub fn namespace(&self) -> Namespace {
        self.profile().namespace()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `profile`")]
    #[must_use]
    pub fn split_owner(&self) -> Option<(Namespace, &str, &str)> {
        session_codec::decode_owner(&self.owner)
    }

    #[doc(hidden)]
    #[deprecated(note = "unused; the lock table compares the releases")]
    #[must_use]
    pub const fn is_version_4(&self) -> bool {
        matches!(session_codec::decode_nonce(self.nonce), (Release::Version4, _))
    }
}

impl Clerk {
    #[doc(hidden)]
    #[deprecated(note = "use `open_in_class`")]
    pub async fn open_restricted(
        world: World,
        service: Arc<dyn Service>,
        (config, is_restricted): (Config, bool),
        renewal_service: impl FnOnce(&World) -> Arc<dyn Service> + Send + 'static,
    ) -> Result<(Arc<Self>, bool), Error> {
        let class =
            if is_restricted { RecoveryClass::Restricted } else { RecoveryClass::Unrestricted };
        let (clerk, class) =
            Self::open_in_class(world, service, config, class, renewal_service).await?;
        Ok((clerk, class == RecoveryClass::Restricted))
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `open_with_renewal_service`")]
    pub async fn open_apart(
        world: World,
        service: Arc<dyn Service>,
        config: Config,
        apart: impl FnOnce(&World) -> Arc<dyn Service> + Send + 'static,
    ) -> Result<Arc<Self>, Error> {
        Self::open_with_renewal_service(world, service, config, apart).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `release_idle_locks`")]
    pub fn give_back_after(&self, idle: Duration, within: Span) {
        self.release_idle_locks(idle, within);
    }
}

impl Machine {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `acquire`")]
    pub fn want(&mut self, ask: (Span, Span, Mode), wait: bool) -> (AcquireStatus, Vec<Effect>) {
        self.acquire(ask, wait)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `enable_recovery`")]
    pub fn able(&mut self) -> Vec<Effect> {
        self.enable_recovery()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `pending_revocations`")]
    pub fn flushing(&self) -> usize {
        self.pending_revocations()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_revoking`")]
    pub fn giving_up(&self, span: Span) -> bool {
        self.is_revoking(span)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `abandon_advisory`")]
    pub fn leave(&mut self, ticket: Ticket) -> Vec<Effect> {
        self.abandon_advisory(ticket)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `cancel_advisory`")]
    pub fn take_back(&mut self, ticket: Ticket) -> Vec<Effect> {
        self.cancel_advisory(ticket)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `request_advisory`")]
    pub fn claim(
        &mut self,
        claim: LockRequest,
        patience: WaitMode,
    ) -> Result<(Ticket, Vec<Effect>), Error> {
        self.request_advisory(claim, patience)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `release_idle`")]
    pub fn tidy(&mut self, within: Span, idle: Duration, most: usize) -> Vec<Effect> {
        self.release_idle(within, idle, most)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_ended`")]
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.has_ended()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `begin_listen`")]
    pub fn listening(&mut self, shard: Shard) {
        self.begin_listen(shard);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `batch_rejected`")]
    pub fn refused_batch(
        &mut self,
        shard: Shard,
        seq: Seq,
        moved: (LockGroup, MoveId),
    ) -> Vec<Effect> {
        self.batch_rejected(shard, seq, moved)
    }

    #[doc(hidden)]
    #[deprecated(note = "unused; `Effect::Revoke` carries the span and the mode")]
    #[must_use]
    pub fn revoking_span(&self, id: RevocationId) -> Option<(Span, Option<Mode>)> {
        self.revocations.get(&id).map(|revocation| (revocation.span, revocation.keep))
    }
}

impl server::Config {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `revocation_timeout`")]
    #[must_use]
    pub fn patience(&self) -> Duration {
        self.revocation_timeout()
    }
}

impl Leases {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `reports_no_revocation`")]
    pub fn deaf(&self, session: SessionId, since: Time) -> bool {
        self.reports_no_revocation(session, since)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `stop_renewing`")]
    pub fn doom(&mut self, session: SessionId, now: Time) {
        self.stop_renewing(session, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `fill_rows`")]
    pub fn show(&self, rows: &mut [SessionRow], now: Time) {
        self.fill_rows(rows, now);
    }
}

impl Table {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_LISTED_ROWS`")]
    pub const MOST_ROWS: usize = Self::MAX_LISTED_ROWS;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_SPANS_PER_SESSION`")]
    pub const MOST_SPANS: u64 = Self::MAX_SPANS_PER_SESSION;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_WAITERS_PER_SESSION`")]
    pub const MOST_WAITS: usize = Self::MAX_WAITERS_PER_SESSION;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `unlisten`")]
    pub fn deafen(&mut self, session: SessionId) {
        self.unlisten(session);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `locks_to_recover`")]
    #[must_use]
    pub fn estate(&self, session: SessionId) -> Option<LocksToRecover> {
        self.locks_to_recover(session)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_unannounced`")]
    #[must_use]
    pub fn is_unmet(&self, session: SessionId) -> bool {
        self.is_unannounced(session)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_live`")]
    #[must_use]
    pub fn lives(&self, session: SessionId) -> bool {
        self.is_live(session)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `live_sessions`")]
    pub fn living(&self) -> impl Iterator<Item = SessionId> {
        self.live_sessions()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `session_update`")]
    #[must_use]
    pub fn news_for(&self, after: SessionId) -> SessionUpdate {
        self.session_update(after)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `control_version`")]
    #[must_use]
    pub fn stirred(&self) -> u64 {
        self.control_version()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `for_shard`")]
    #[must_use]
    pub fn of(shard: Shard) -> Self {
        Self::for_shard(shard)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `unresponsive_holders`")]
    #[must_use]
    pub fn unanswered(&self, mark: Mark, most: usize) -> BTreeSet<SessionId> {
        self.unresponsive_holders(mark, most)
    }
}

//! The locks of a file system on a snapshot, which involve no lock service.
//!
//! On a fixed snapshot, every lock is always held. A read replica moves from snapshot to snapshot, so
//! its locks record what may be cached, and the bound on its lag acts as their lease.

use std::collections::BTreeSet;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use lockservice::{
    Error, Grant, Held, Locks, Mode, Name, Pin, SessionId, Span,
    advisory::{LockOutcome, LockRequest, WaitMode},
    message::SessionRow,
    relay::{Recipient, RelayError},
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::{Time, World};

use crate::layout::geometry::{LOCK_OPENS, LOCK_VOLUME};

pub(crate) struct SnapshotLocks {
    world: World,
    is_revocable: bool,
    table: Mutex<Table>,
    /// Notified when a waiting request may succeed.
    changed: Notify,
}

struct Table {
    granted: BTreeSet<Name>,
    /// During a step: the granted locks that are being revoked.
    revoking: Option<BTreeSet<Name>>,
    valid_until: Time,
    /// The file system has failed, so no step will follow.
    is_abandoned: bool,
}

fn pin(span: Span, mode: Mode) -> Pin {
    Pin::new(Held { span, mode, grant: Grant(0) }, Box::new(|| ()))
}

impl SnapshotLocks {
    pub(crate) fn revocable(world: World, valid_until: Time) -> Self {
        let table =
            Table { granted: BTreeSet::new(), revoking: None, valid_until, is_abandoned: false };
        Self { world, is_revocable: true, table: Mutex::new(table), changed: Notify::new() }
    }

    pub(crate) fn always_held(world: World) -> Self {
        Self { is_revocable: false, ..Self::revocable(world, Time::NEVER) }
    }

    /// Whether a lock protects cached data that may change. All others are always held.
    const fn is_recorded(&self, name: Name) -> bool {
        self.is_revocable && !matches!(name.kind(), LOCK_VOLUME | LOCK_OPENS)
    }

    fn names_in(&self, span: Span) -> impl Iterator<Item = Name> + Clone {
        (span.start().0..span.end().0).map(Name).take_while(|name| self.is_recorded(*name))
    }

    pub(crate) fn renew(&self, valid_until: Time) {
        let mut table = self.table.lock();
        table.valid_until = table.valid_until.max(valid_until);
        self.changed.notify_waiters();
    }

    /// Continues the locks and the lease of another process.
    pub(crate) fn restore(&self, granted: impl Iterator<Item = Name>, valid_until: Time) {
        let mut table = self.table.lock();
        table.granted.extend(granted);
        table.valid_until = valid_until;
    }

    /// The granted locks, sorted.
    pub(crate) fn granted_names(&self) -> Vec<Name> {
        self.table.lock().granted.iter().copied().collect()
    }

    /// Makes requests for further locks wait, and returns the granted ones.
    pub(crate) fn stop_granting(&self) -> Vec<Name> {
        self.table.lock().revoking = Some(BTreeSet::new());
        self.granted_names()
    }

    /// Makes requests for `names` wait. The locks count as held until [`Self::release`].
    pub(crate) fn begin_revocation(&self, names: &[Name]) {
        self.table.lock().revoking = Some(names.iter().copied().collect());
    }

    pub(crate) fn release(&self, span: Span) {
        let mut table = self.table.lock();
        for name in self.names_in(span) {
            table.granted.remove(&name);
        }
    }

    pub(crate) fn resume_granting(&self) {
        self.table.lock().revoking = None;
        self.changed.notify_waiters();
    }

    /// Grants all of `names`, or none.
    fn try_grant(&self, mut names: impl Iterator<Item = Name> + Clone) -> bool {
        let table = &mut *self.table.lock();
        if self.world.clock.now() >= table.valid_until {
            return names.next().is_none();
        }
        let Some(revoking) = &table.revoking else {
            table.granted.extend(names);
            return true;
        };
        names.all(|name| table.granted.contains(&name) && !revoking.contains(&name))
    }
}

#[async_trait]
impl Locks for SnapshotLocks {
    fn session(&self) -> SessionId {
        SessionId(0)
    }

    fn valid_until(&self) -> Time {
        self.table.lock().valid_until
    }

    fn held(&self, name: Name, mode: Mode) -> Option<Held> {
        let is_held = !self.is_recorded(name) || {
            let table = self.table.lock();
            self.world.clock.now() < table.valid_until && table.granted.contains(&name)
        };
        is_held.then(|| Held { span: Span::one(name), mode, grant: Grant(0) })
    }

    fn granted(&self, name: Name, mode: Mode) -> Option<Held> {
        self.held(name, mode)
    }

    /// Requests for locks wait for the next step themselves.
    async fn wait_for_lease(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn expire_silent_sessions(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Lists only the locks that are being revoked. The caller looks for gates to remove, and the
    /// other locks have none.
    fn all_held(&self) -> Vec<Held> {
        let table = self.table.lock();
        let held =
            |name: &Name| Held { span: Span::one(*name), mode: Mode::Shared, grant: Grant(0) };
        table.revoking.iter().flatten().filter(|it| table.granted.contains(it)).map(held).collect()
    }

    fn newest(&self) -> Grant {
        Grant(0)
    }

    async fn acquire(&self, need: Span, _: Span, mode: Mode) -> Result<Pin, Error> {
        loop {
            let changed = self.changed.notified();
            if self.try_grant(self.names_in(need)) {
                return Ok(pin(need, mode));
            }
            if self.table.lock().is_abandoned {
                return Err(Error::Closed);
            }
            changed.await;
        }
    }

    async fn try_acquire(&self, need: Span, mode: Mode) -> Result<Option<Pin>, Error> {
        Ok(self.try_grant(self.names_in(need)).then(|| pin(need, mode)))
    }

    async fn hint(&self, names: &[Name], _: Mode) -> Result<(), Error> {
        self.try_grant(names.iter().copied().filter(|name| self.is_recorded(*name)));
        Ok(())
    }

    /// The next step revokes the locks that are not used.
    async fn give_up(&self, _: Span) -> Result<(), Error> {
        Ok(())
    }

    async fn downgrade(&self, _: Span) -> Result<(), Error> {
        Ok(())
    }

    async fn claim(
        &self,
        _: LockRequest,
        _: WaitMode,
        _: BoxFuture<'_, ()>,
    ) -> Result<LockOutcome, Error> {
        Ok(LockOutcome::Done)
    }

    async fn sessions_without(&self, _: Name) -> Result<Vec<SessionRow>, Error> {
        Err(Error::Protocol("this client cannot list sessions".to_owned()))
    }

    async fn without_silent_holders(&self, spans: Vec<Span>, _: Mode) -> Vec<Span> {
        spans
    }

    async fn may_be_silent(&self, _: SessionId) -> bool {
        false
    }

    async fn call_peer(
        &self,
        _: Recipient,
        _: Bytes,
        _: Time,
    ) -> Result<(SessionId, Bytes), RelayError> {
        Err(RelayError::Unreachable)
    }

    fn report(&self, _: String) {}

    fn memory(&self) -> u64 {
        (2 * self.table.lock().granted.len() * size_of::<Name>()) as u64
    }

    fn messages(&self) -> u64 {
        0
    }

    fn abandon(&self) {
        self.table.lock().is_abandoned = true;
        self.changed.notify_waiters();
    }

    async fn close(&self) -> Result<(), Error> {
        Ok(())
    }
}

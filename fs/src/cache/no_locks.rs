//! The locks of a file system on a snapshot. Nothing changes a snapshot, so every lock counts as
//! held, and no lock service is involved.

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lockservice::{
    Error, Grant, Held, Locks, Mode, Name, Pin, SessionId, Span,
    advisory::{LockOutcome, LockRequest, WaitMode},
};
use world::Time;

pub(super) struct NoLocks;

fn pin(span: Span, mode: Mode) -> Pin {
    Pin::new(Held { span, mode, grant: Grant(0) }, Box::new(|| ()))
}

#[async_trait]
impl Locks for NoLocks {
    fn session(&self) -> SessionId {
        SessionId(0)
    }

    fn valid_until(&self) -> Time {
        Time::NEVER
    }

    fn held(&self, name: Name, mode: Mode) -> Option<Held> {
        Some(Held { span: Span::one(name), mode, grant: Grant(0) })
    }

    fn all_held(&self) -> Vec<Held> {
        Vec::new()
    }

    fn newest(&self) -> Grant {
        Grant(0)
    }

    async fn acquire(&self, need: Span, _: Span, mode: Mode) -> Result<Pin, Error> {
        Ok(pin(need, mode))
    }

    async fn try_acquire(&self, need: Span, mode: Mode) -> Result<Option<Pin>, Error> {
        Ok(Some(pin(need, mode)))
    }

    async fn hint(&self, _: &[Name], _: Mode) -> Result<(), Error> {
        Ok(())
    }

    async fn give_up(&self, _: Span) -> Result<(), Error> {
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

    fn report(&self, _: String) {}

    fn messages(&self) -> u64 {
        0
    }

    async fn close(&self) -> Result<(), Error> {
        Ok(())
    }
}

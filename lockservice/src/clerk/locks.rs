//! The clerk's implementation of [`Locks`]. It translates between the user's names and the
//! service's.

use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use world::Time;

use super::{
    Clerk, Delivery, State,
    api::{Locks, Pin},
    cancel::CancelOnDrop,
};
use crate::{
    bug::Bug,
    protocol::{
        advisory::{LockOutcome, LockRequest, WaitMode},
        error::Error,
        message::SessionRow,
        name::{Grant, Held, Mode, Name, SessionId, Span},
        relay::{Recipient, RelayError},
    },
};

#[async_trait]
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
            || Bug::PausedUsesGrant.is_enabled()
            || (Bug::JeopardyUsesLocks.is_enabled() && self.shared.outlasts_outages());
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
        self.shared.give_up(self.shared.to_service(span)?, None).await
    }

    async fn downgrade(&self, span: Span) -> Result<(), Error> {
        self.shared.give_up(self.shared.to_service(span)?, Some(Mode::Shared)).await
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

    async fn may_be_silent(&self, peer: SessionId) -> bool {
        self.shared.may_be_silent(peer).await
    }

    async fn without_silent_holders(&self, spans: Vec<Span>, mode: Mode) -> Vec<Span> {
        self.shared.without_silent_holders(spans, mode).await
    }

    fn report(&self, stats: String) {
        *self.shared.report.lock() = stats;
    }

    fn memory(&self) -> u64 {
        self.shared.state.lock().machine.held.memory()
    }

    fn messages(&self) -> u64 {
        self.shared.messages.load(Ordering::Relaxed)
    }

    async fn close(&self) -> Result<(), Error> {
        self.shared.close().await
    }
}

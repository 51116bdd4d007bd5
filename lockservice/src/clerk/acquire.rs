//! The clerk's async side of acquiring and releasing locks: drives the machine and waits for it.

use std::sync::Arc;

use tokio::sync::oneshot;
use world::Time;

use super::{Delivery, Shared, State, api::Pin, cancel::CancelOnDrop, machine::AcquireStatus};
use crate::protocol::{
    error::Error,
    name::{Mode, Span},
};

impl Shared {
    /// Fails if the service would deny a lock in `mode`, and with it the rest of the batch.
    pub(super) fn check_mode(&self, mode: Mode) -> Result<(), Error> {
        if mode == Mode::Exclusive && self.session.is_read_only() {
            return Err(Error::Denied("this node's certificate allows only reading".to_owned()));
        }
        Ok(())
    }

    async fn wait_for_delivery(
        &self,
        receiver: oneshot::Receiver<Delivery>,
        deadline: Time,
    ) -> Option<Delivery> {
        match self.world.until(deadline, receiver).await {
            Ok(Ok(completion)) => Some(completion),
            Ok(Err(_)) => Some(Delivery::Over(Error::Closed)),
            Err(_) => None,
        }
    }

    /// As [`Self::acquire`], with the acquire timeout. A clerk that outlasts outages then repeats
    /// the request. It does not leave the first one waiting, because that would get a holder fenced
    /// that only waits for the block servers.
    pub(super) async fn acquire_with_retries(
        self: &Arc<Self>,
        request: (Span, Span, Mode),
        wait: bool,
    ) -> Result<Option<Pin>, Error> {
        loop {
            let deadline = self.world.clock.now() + self.acquire_timeout;
            match self.acquire(request, wait, deadline).await {
                Err(Error::Deadline) if self.outlasts_outages() => {}
                result => return result,
            }
        }
    }

    /// Acquires and pins `(need, wish, mode)`. Returns `None` only if `wait` is false.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        request: (Span, Span, Mode),
        wait: bool,
        deadline: Time,
    ) -> Result<Option<Pin>, Error> {
        self.check_mode(request.2)?;
        loop {
            self.wait_for_lease(deadline).await?;
            let changed = self.changed.notified();
            let (sender, receiver) = oneshot::channel();
            let (status, effects) = {
                let mut state = self.state.lock();
                state.machine.now = self.world.clock.now();
                let (status, effects) = state.machine.acquire(request, wait);
                if let AcquireStatus::Asked(ticket) = status {
                    state.acquire_waiters.insert(ticket, sender);
                }
                (status, effects)
            };
            self.run(effects);
            match status {
                AcquireStatus::Have(pin, held) if self.valid() => {
                    return Ok(Some(self.pinned(pin, held)));
                }
                AcquireStatus::Have(pin, held) => drop(self.pinned(pin, held)),
                AcquireStatus::Over(error) => return Err(error),
                AcquireStatus::Straddles => return Err(Error::Straddles),
                AcquireStatus::Revoking if !wait => return Ok(None),
                AcquireStatus::Revoking | AcquireStatus::Asking => {
                    if self.world.until(deadline, changed).await.is_err() {
                        return Err(Error::Deadline);
                    }
                }
                AcquireStatus::Asked(ticket) => {
                    let pending = CancelOnDrop { shared: self, ticket, cancel: State::cancel };
                    let completion = self.wait_for_delivery(receiver, deadline).await;
                    drop(pending);
                    match completion {
                        Some(Delivery::Granted(pin)) => {
                            return self.wait_for_lease(deadline).await.map(|()| Some(pin));
                        }
                        Some(Delivery::Full) => return Err(Error::Full),
                        Some(Delivery::Over(error)) => return Err(error),
                        Some(Delivery::Refused | Delivery::Hinted) if !wait => return Ok(None),
                        Some(Delivery::Refused | Delivery::Hinted) => {}
                        None => return Err(Error::Deadline),
                    }
                }
            }
        }
    }

    pub(super) async fn give_up(
        self: &Arc<Self>,
        span: Span,
        keep: Option<Mode>,
    ) -> Result<(), Error> {
        let effects = self.state.lock().machine.revoke(span, keep);
        self.run(effects);
        self.with_timeout(self.wait_for_revocations(span)).await.unwrap_or(Err(Error::Deadline))
    }

    async fn wait_for_revocations(&self, span: Span) -> Result<(), Error> {
        loop {
            let changed = self.changed.notified();
            {
                let state = self.state.lock();
                if let Some(error) = &state.machine.end_reason {
                    return Err(error.clone());
                }
                if !state.machine.is_revoking(span) {
                    return Ok(());
                }
            }
            changed.await;
        }
    }
}

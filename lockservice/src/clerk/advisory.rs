//! The clerk's async side of advisory locks: waits for the reply and handles cancellation.

use std::{future::Future, pin::pin, sync::Arc};

use futures_util::future::{Either, select};
use tokio::sync::oneshot;

use super::{Shared, State, cancel::CancelOnDrop, machine::Effect};
use crate::protocol::{
    advisory::{LockOutcome, LockRequest, WaitMode},
    error::Error,
    message::Ticket,
};

impl State {
    fn abandon_advisory(&mut self, ticket: Ticket) -> Vec<Effect> {
        self.advisory_waiters.remove(&ticket);
        self.machine.abandon_advisory(ticket)
    }
}

impl Shared {
    /// Sends an advisory lock request and waits for the outcome. With [`WaitMode::Wait`] there is
    /// no timeout until `cancel` completes. In all other cases the acquire timeout applies.
    pub(super) async fn claim(
        self: &Arc<Self>,
        claim: LockRequest,
        wait_mode: WaitMode,
        cancel: impl Future<Output = ()> + Send,
    ) -> Result<LockOutcome, Error> {
        if wait_mode != WaitMode::Test {
            claim.mode.map_or(Ok(()), |mode| self.check_mode(mode))?;
        }
        if !self.check_lease() {
            return Err(self.end_reason().unwrap_or(Error::Expired));
        }
        let (sender, mut receiver) = oneshot::channel();
        let (ticket, effects) = {
            let mut state = self.state.lock();
            let (ticket, effects) = state.machine.request_advisory(claim, wait_mode)?;
            state.advisory_waiters.insert(ticket, sender);
            (ticket, effects)
        };
        self.run(effects);
        let _guard = CancelOnDrop { shared: self, ticket, cancel: State::abandon_advisory };
        let closed = |_| Err(Error::Closed);
        if wait_mode == WaitMode::Wait {
            match select(&mut receiver, pin!(cancel)).await {
                Either::Left((answer, _)) => return answer.unwrap_or_else(closed),
                Either::Right(((), _)) => {
                    let effects = self.state.lock().machine.cancel_advisory(ticket);
                    self.run(effects);
                }
            }
        }
        match self.with_timeout(receiver).await {
            Some(answer) => answer.unwrap_or_else(closed),
            None => Err(Error::Unreachable),
        }
    }
}

//! Cancels a pending request when the caller's future is dropped.

use std::sync::Arc;

use super::{Shared, State, machine::Effect};
use crate::protocol::message::Ticket;

/// Calls `cancel` for `ticket` on drop. Cancelling a completed request has no effect.
pub(super) struct CancelOnDrop<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) ticket: Ticket,
    pub(super) cancel: fn(&mut State, Ticket) -> Vec<Effect>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let effects = (self.cancel)(&mut self.shared.state.lock(), self.ticket);
        self.shared.run(effects);
    }
}

impl State {
    pub(super) fn cancel(&mut self, ticket: Ticket) -> Vec<Effect> {
        self.acquire_waiters.remove(&ticket);
        self.machine.cancel(ticket)
    }
}

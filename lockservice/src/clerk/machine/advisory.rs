//! Pending advisory lock requests. Only the service tracks which advisory locks are held.

use std::collections::BTreeMap;

use super::{Effect, Machine};
use crate::protocol::{
    advisory::{LockOutcome, LockRequest, WaitMode},
    error::Error,
    message::{LockOp, Ticket},
};

/// A request that has no reply yet.
struct PendingRequest {
    claim: LockRequest,
    wait_mode: WaitMode,
    /// The wait was cancelled. The reply shows whether the grant came first.
    cancelled: bool,
    /// The caller has gone.
    abandoned: bool,
}

/// The pending requests by ticket.
#[derive(Default)]
pub(super) struct PendingRequests(BTreeMap<Ticket, PendingRequest>);

impl Machine {
    /// Queues an advisory lock request.
    ///
    /// # Errors
    /// If the session is closing or has ended.
    pub(crate) fn request_advisory(
        &mut self,
        claim: LockRequest,
        wait_mode: WaitMode,
    ) -> Result<(Ticket, Vec<Effect>), Error> {
        if let Some(error) = self.end_reason.clone().or(self.closing.then_some(Error::Closed)) {
            return Err(error);
        }
        let ticket = Ticket(self.next_id());
        self.advisory.0.insert(
            ticket,
            PendingRequest { claim, wait_mode, cancelled: false, abandoned: false },
        );
        self.queue.push(LockOp::Claim { ticket, claim, patience: wait_mode });
        Ok((ticket, vec![Effect::Send]))
    }

    /// Cancels a wait. A reply still follows, because the lock may already have been granted.
    pub(crate) fn cancel_advisory(&mut self, ticket: Ticket) -> Vec<Effect> {
        let Some(pending) = self.advisory.0.get_mut(&ticket) else { return Vec::new() };
        if !std::mem::replace(&mut pending.cancelled, true) && pending.wait_mode == WaitMode::Wait {
            self.queue.push(LockOp::Cancel(ticket));
        }
        vec![Effect::Send]
    }

    /// Cancels a request whose caller has gone. If the lock is granted anyway, it is released.
    pub(crate) fn abandon_advisory(&mut self, ticket: Ticket) -> Vec<Effect> {
        let effects = self.cancel_advisory(ticket);
        if let Some(pending) = self.advisory.0.get_mut(&ticket) {
            pending.abandoned = true;
        }
        effects
    }

    pub(super) fn complete_advisory(
        &mut self,
        ticket: Ticket,
        complete_advisory: LockOutcome,
    ) -> Vec<Effect> {
        let Some(PendingRequest { claim, wait_mode, abandoned, .. }) =
            self.advisory.0.remove(&ticket)
        else {
            return Vec::new();
        };
        if !abandoned {
            return vec![Effect::Claimed(ticket, Ok(complete_advisory))];
        }
        let got = complete_advisory == LockOutcome::Done
            && claim.mode.is_some()
            && wait_mode != WaitMode::Test;
        if got
            && let Ok((ticket, effects)) =
                self.request_advisory(LockRequest { mode: None, ..claim }, wait_mode)
        {
            if let Some(pending) = self.advisory.0.get_mut(&ticket) {
                pending.abandoned = true;
            }
            return effects;
        }
        Vec::new()
    }

    /// Resends requests after a snapshot. A request that is neither unapplied nor waiting was
    /// answered on a lost stream. Resending is safe because requests are idempotent.
    pub(super) fn resend_advisory(
        &mut self,
        unapplied: &[Ticket],
        waiting: &[Ticket],
    ) -> Vec<Effect> {
        let lost =
            self.advisory.0.iter().filter(|(t, _)| !unapplied.contains(t) && !waiting.contains(t));
        let mut effects = Vec::new();
        for (&ticket, pending) in lost {
            let wait_mode = if pending.cancelled { WaitMode::Try } else { pending.wait_mode };
            self.queue.push(LockOp::Claim { ticket, claim: pending.claim, patience: wait_mode });
            effects = vec![Effect::Send];
        }
        effects
    }

    /// Whether a request has no reply yet.
    pub(crate) fn has_advisory_requests(&self) -> bool {
        !self.advisory.0.is_empty()
    }

    pub(super) fn fail_advisory_requests(&mut self, error: &Error) -> Vec<Effect> {
        let advisory = std::mem::take(&mut self.advisory.0);
        advisory.into_keys().map(|ticket| Effect::Claimed(ticket, Err(error.clone()))).collect()
    }
}

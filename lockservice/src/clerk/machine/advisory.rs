//! Advisory locks in the machine of a clerk: what was claimed and is not answered yet. What is held
//! is the service's to know.

use std::collections::BTreeMap;

use super::{Effect, Machine};
use crate::protocol::{
    advisory::{LockRequest, LockOutcome, WaitMode},
    error::Error,
    message::{LockOp, Ticket},
};

/// A claim that was not answered yet.
struct Open {
    claim: LockRequest,
    patience: WaitMode,
    /// It is no longer waited for; the answer says whether it came first.
    back: bool,
    /// Nobody is there to hear the answer.
    left: bool,
}

/// The claims of one clerk that were not answered yet.
#[derive(Default)]
pub(super) struct Claims(BTreeMap<Ticket, Open>);

impl Machine {
    /// Somebody claims an advisory lock.
    ///
    /// # Errors
    /// If the session is over, or about to be.
    pub fn request_advisory(
        &mut self,
        claim: LockRequest,
        patience: WaitMode,
    ) -> Result<(Ticket, Vec<Effect>), Error> {
        if let Some(error) = self.over.clone().or(self.closing.then_some(Error::Closed)) {
            return Err(error);
        }
        let ticket = Ticket(self.fresh());
        self.claims.0.insert(ticket, Open { claim, patience, back: false, left: false });
        self.queue.push(LockOp::Claim { ticket, claim, patience });
        Ok((ticket, vec![Effect::Send]))
    }

    /// A claim is not waited for any longer. It is answered all the same: it may have come first.
    pub fn cancel_advisory(&mut self, ticket: Ticket) -> Vec<Effect> {
        let Some(open) = self.claims.0.get_mut(&ticket) else { return Vec::new() };
        if !std::mem::replace(&mut open.back, true) && open.patience == WaitMode::Wait {
            self.queue.push(LockOp::Cancel(ticket));
        }
        vec![Effect::Send]
    }

    /// Nobody waits for the answer to a claim any more: what it gets is given up.
    pub fn abandon_advisory(&mut self, ticket: Ticket) -> Vec<Effect> {
        let effects = self.cancel_advisory(ticket);
        if let Some(open) = self.claims.0.get_mut(&ticket) {
            open.left = true;
        }
        effects
    }

    pub(super) fn claimed(&mut self, ticket: Ticket, claimed: LockOutcome) -> Vec<Effect> {
        let Some(Open { claim, patience, left, .. }) = self.claims.0.remove(&ticket) else {
            return Vec::new();
        };
        if !left {
            return vec![Effect::Claimed(ticket, Ok(claimed))];
        }
        let got = claimed == LockOutcome::Done && claim.mode.is_some() && patience != WaitMode::Test;
        if got && let Ok((ticket, effects)) = self.request_advisory(LockRequest { mode: None, ..claim }, patience) {
            if let Some(open) = self.claims.0.get_mut(&ticket) {
                open.left = true;
            }
            return effects;
        }
        Vec::new()
    }

    /// A new stream begins. What is neither on its way nor waiting at the service was answered where
    /// nobody heard it: it is asked once more, which changes nothing that it did.
    pub(super) fn ask_again(&mut self, unasked: &[Ticket], waiting: &[Ticket]) -> Vec<Effect> {
        let lost =
            self.claims.0.iter().filter(|(t, _)| !unasked.contains(t) && !waiting.contains(t));
        let mut effects = Vec::new();
        for (&ticket, open) in lost {
            let patience = if open.back { WaitMode::Try } else { open.patience };
            self.queue.push(LockOp::Claim { ticket, claim: open.claim, patience });
            effects = vec![Effect::Send];
        }
        effects
    }

    pub(super) fn end_claims(&mut self, error: &Error) -> Vec<Effect> {
        let claims = std::mem::take(&mut self.claims.0);
        claims.into_keys().map(|ticket| Effect::Claimed(ticket, Err(error.clone()))).collect()
    }
}

//! The invariants that hold between any two commands.

use super::{State, Table, hold::Hold};

/// Describes a violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lock table invariant violated: {0}")]
pub struct InvariantViolation(pub String);

impl Table {
    /// Checks invariant L1 and related ones: pieces are disjoint and owned by known sessions, grant
    /// numbers have been issued, waiters are live and blocked, and dead sessions have valid
    /// recoverers.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check(&self) -> Result<(), InvariantViolation> {
        self.check_saved()?;
        if !self.pieces.index_is_consistent() {
            return Err(InvariantViolation(
                "the session index does not match the held locks".to_owned(),
            ));
        }
        Ok(())
    }

    /// Checks the invariants that a checkpoint can violate. Skips the session index, which loading
    /// rebuilds.
    pub(super) fn check_saved(&self) -> Result<(), InvariantViolation> {
        let mut last_end = None;
        for (span, hold) in self.pieces.iter() {
            if last_end.is_some_and(|end| end > span.start()) {
                return Err(InvariantViolation(format!("{span:?} overlaps the piece before it")));
            }
            last_end = Some(span.end());
            if matches!(hold, Hold::Shared(owners) if owners.is_empty()) {
                return Err(InvariantViolation(format!("{span:?} is shared but has no owner")));
            }
            for owner in hold.owners() {
                if !self.is_known(owner.session) {
                    return Err(InvariantViolation(format!(
                        "{span:?} is held by an unknown session: {owner:?}"
                    )));
                }
                if owner.grant > self.newest {
                    return Err(InvariantViolation(format!(
                        "{span:?} has an unissued grant number: {owner:?}"
                    )));
                }
            }
        }
        for (position, waiter) in self.queue.iter() {
            if self.live(waiter.session).is_none() {
                return Err(InvariantViolation(format!("{waiter:?} belongs to a dead session")));
            }
            if self.slots.serves(waiter.request.need) && self.is_grantable(position, waiter) {
                return Err(InvariantViolation(format!("{waiter:?} is waiting but not blocked")));
            }
        }
        self.advisory.check(|session| self.is_live(session)).map_err(InvariantViolation)?;
        self.tree.check(|session| self.is_live(session)).map_err(InvariantViolation)?;
        let able = self.sessions.values().filter(|row| row.is_recoverer());
        for (session, row) in &self.sessions {
            match row.state {
                State::Dead { recoverer: Some(by) } if !self.is_known(by) => {
                    return Err(InvariantViolation(format!(
                        "the recoverer of {session:?} has ended"
                    )));
                }
                State::Dead { recoverer: None }
                    if able.clone().any(|it| {
                        it.profile.namespace() == row.profile.namespace()
                            && it.profile.can_recover(&row.profile)
                    }) =>
                {
                    return Err(InvariantViolation(format!("{session:?} is not being recovered")));
                }
                State::Live | State::Dead { .. } | State::Ended => {}
            }
        }
        Ok(())
    }
}

//! Own-term commitment: a leader counts replicas only for entries of its own term (section 5.4.2).
//! Older entries commit indirectly.
//!
//! Figure 8 of the paper shows the rare sequence of crashes that loses data otherwise. This check
//! does not need that sequence.

use super::{Invariant, Step};

/// Checks that a leader's commit index advances only to entries of its own term.
#[derive(Debug, Default)]
pub struct OwnTermCommitment;

impl Invariant for OwnTermCommitment {
    fn name(&self) -> &'static str {
        "own-term commitment"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        let (Some(status), Some(before)) = (step.leader_status(), step.previous_leader_status())
        else {
            return Ok(false);
        };
        if status.commit == before.commit {
            return Ok(false);
        }
        match step.logs.term(step.moved, status.commit) {
            Some(term) if term != status.term => Err(format!(
                "{:?} leads {:?} and committed {:?} of {term:?} by counting replicas",
                status.id, status.term, status.commit
            )),
            _ => Ok(true),
        }
    }
}

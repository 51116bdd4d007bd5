//! Leader append-only: a leader never overwrites or deletes entries of its log; it only appends.

use super::{Invariant, Step};

/// Checks that a leader only appends to its log.
#[derive(Debug, Default)]
pub struct LeaderAppendOnly;

impl Invariant for LeaderAppendOnly {
    fn name(&self) -> &'static str {
        "leader append-only"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        let (Some(status), Some(before)) = (step.leader_status(), step.previous_leader_status())
        else {
            return Ok(false);
        };
        if step.delta.kept < before.last {
            return Err(format!(
                "{:?} leads {:?} and truncated its log from {:?} to {:?}",
                status.id, status.term, before.last, step.delta.kept
            ));
        }
        Ok(true)
    }
}

//! Durable commitment: when a leader commits an entry, a majority has it on stable storage.
//!
//! The paper's five properties depend on this one. Checking it directly detects an acknowledgement
//! before a sync without waiting for a crash to expose it.

use raft::{MemberId, Position};

use super::{Invariant, Step, has_quorum};

/// Checks that committed entries are synced on a majority.
#[derive(Debug, Default)]
pub struct DurableCommitment;

impl Invariant for DurableCommitment {
    fn name(&self) -> &'static str {
        "durable commitment"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        let (Some(status), Some(before)) = (step.leader_status(), step.before) else {
            return Ok(false);
        };
        if status.commit == before.commit || step.members.iter().any(|m| m.disk.has_lost_state()) {
            // A member has lost entries that it acknowledged. That is safe because it does not vote.
            return Ok(false);
        }
        let Some(term) = step.logs.term(step.moved, status.commit) else { return Ok(false) };
        let at = Position { index: status.commit, term };
        let holds = |id: MemberId| step.members[id.0 as usize - 1].disk.holds(at);
        // The leader may have switched to the next configuration in the same step.
        if has_quorum(&before.configuration, holds) || has_quorum(&status.configuration, holds) {
            return Ok(true);
        }
        let holders: Vec<MemberId> =
            step.members.iter().map(|m| m.id).filter(|m| holds(*m)).collect();
        let (id, group) = (step.id(), &status.configuration);
        Err(format!("{id:?} committed {at:?}, which only {holders:?} of {group:?} hold on disk"))
    }
}

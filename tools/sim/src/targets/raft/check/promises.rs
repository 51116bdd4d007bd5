//! Durable promises: a granted vote or an acknowledged entry is on stable storage before the
//! message is sent (section 5.2, "persistent state"), because the sender may crash right after. An
//! acknowledged entry stays in the log for as long as the leader may count it.

use std::collections::BTreeMap;

use raft::{Index, Term};

use super::{Invariant, Step};

/// Checks that votes and acknowledgements are synced and kept.
#[derive(Debug, Default)]
pub struct DurablePromises {
    /// By member index: the leader's term and the last index acknowledged to that leader.
    acknowledged: BTreeMap<usize, (Term, Index)>,
}

impl Invariant for DurablePromises {
    fn name(&self) -> &'static str {
        "durable promises"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        if let Some(broken) = step.seen.promised.iter().find(|p| !p.kept) {
            return Err(format!(
                "{:?} promised {} that its disk does not hold",
                step.id(),
                broken.what
            ));
        }
        let Some(status) = step.status() else { return Ok(false) };
        let (term, last_acked) = self.acknowledged.entry(step.moved).or_default();
        if status.rebuilding || step.member().disk.is_rolled_back() || status.term > *term {
            // The member has lost state, or follows a new leader that may truncate its log.
            (*term, *last_acked) = (status.term, Index::ZERO);
        }
        // The same step may include an earlier reply to an older leader.
        let acked = step.seen.promised.iter().filter_map(|p| p.acknowledged);
        let acked = acked.filter(|(acked, _)| acked == term).map(|(_, index)| index).max();
        *last_acked = (*last_acked).max(acked.unwrap_or_default());
        if status.last < *last_acked {
            let (id, last) = (step.id(), status.last);
            return Err(format!(
                "{id:?} acknowledged {last_acked:?} in {term:?}, but its log ends at {last:?}"
            ));
        }
        Ok(*last_acked > Index::ZERO || !step.seen.promised.is_empty())
    }
}

//! No stale linearizable read: a read sees every write that was acknowledged, and every state that
//! was read, before it began.
//!
//! The applied index identifies the machine's state, so this is exactly the linearizability of a
//! register.

use std::collections::BTreeMap;

use raft::{Index, Ticket};

use super::{Invariant, ReadReply, Step};

/// Checks that reads are linearizable.
#[derive(Debug, Default)]
pub struct LinearizableReads {
    /// The highest index that any client has observed.
    observed: Index,
    /// The lowest index that each pending read may return.
    pending: BTreeMap<Ticket, Index>,
}

impl Invariant for LinearizableReads {
    fn name(&self) -> &'static str {
        "no stale linearizable read"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        for (ticket, _) in &step.seen.asked {
            self.pending.insert(*ticket, self.observed);
        }
        let mut observed = self.observed;
        for ReadReply { ticket, index, .. } in &step.seen.answered {
            let Some(min_index) = self.pending.remove(ticket) else {
                return Err(format!("read {ticket:?} was answered twice or never requested"));
            };
            if *index < min_index {
                let id = step.id();
                return Err(format!(
                    "{id:?} served {ticket:?} at {index:?}, but a client had already observed \
                     {min_index:?}"
                ));
            }
            observed = observed.max(*index);
        }
        let newest = step.seen.acknowledged.iter().map(|a| a.index).max();
        self.observed = observed.max(newest.unwrap_or(Index::ZERO));
        Ok(!step.seen.answered.is_empty())
    }
}

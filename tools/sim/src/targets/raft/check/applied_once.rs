//! No duplicate apply: a session's command is executed at one log index, however often it is
//! retried, and a session's commands are executed in order.

use std::collections::BTreeMap;

use raft::Index;

use super::{Invariant, Step};

/// Checks that session commands are executed once and in order.
#[derive(Debug, Default)]
pub struct AppliedOnce {
    /// The log index of each command, by client and sequence number.
    indexes: BTreeMap<(u32, u32), Index>,
}

impl Invariant for AppliedOnce {
    fn name(&self) -> &'static str {
        "no duplicate apply"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        for executed in &step.seen.executed {
            let key = (executed.client, executed.sequence);
            let first = *self.indexes.entry(key).or_insert(executed.index);
            if first != executed.index {
                return Err(format!("{executed:?} was already executed at {first:?}"));
            }
            let session = (executed.client, 0)..key;
            if let Some((earlier, at)) = self.indexes.range(session).next_back()
                && *at >= executed.index
            {
                return Err(format!("{executed:?} before {earlier:?} at {at:?}"));
            }
        }
        Ok(!step.seen.executed.is_empty())
    }
}

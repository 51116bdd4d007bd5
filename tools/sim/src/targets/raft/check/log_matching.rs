//! Log matching: if two logs contain an entry with the same index and term, they are identical up
//! to that entry.
//!
//! By induction it is enough that an index and term always have the same payload and the same
//! preceding term. Each new entry is compared with the first one seen at its position in any log.

use std::collections::BTreeMap;

use raft::{Index, Payload, Term};

use super::{Invariant, Step};

/// Checks that logs with a common entry have a common prefix.
#[derive(Debug, Default)]
pub struct LogMatching {
    /// By position: the term of the preceding entry, and the payload.
    entries: BTreeMap<(Index, Term), (Term, Payload)>,
}

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        "log matching"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        let Some(node) = &step.member().node else { return Ok(false) };
        for entry in node.entries().rev().take(step.delta.added) {
            let at = entry.position();
            let Some(before) = step.logs.term(step.moved, at.index.back()) else {
                return Err(format!("{:?} has nothing before {at:?}", step.id()));
            };
            let first = self
                .entries
                .entry((at.index, at.term))
                .or_insert_with(|| (before, entry.payload.clone()));
            if first.0 != before || first.1 != entry.payload {
                return Err(format!(
                    "{:?} has {at:?} as {:?} after {before:?}, but it was first seen as {first:?}",
                    step.id(),
                    entry.payload
                ));
            }
        }
        Ok(step.delta.added > 0)
    }
}

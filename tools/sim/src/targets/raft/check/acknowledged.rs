//! No lost acknowledged command: every member applies an acknowledged command at its index.

use std::collections::BTreeMap;

use raft::{Index, Term, Ticket};

use super::{Invariant, Step};
use crate::targets::raft::Command;

/// Checks that acknowledged commands are never replaced.
#[derive(Debug, Default)]
pub struct Acknowledged {
    tickets: BTreeMap<Index, Ticket>,
    terms: BTreeMap<Index, Term>,
}

impl Invariant for Acknowledged {
    fn name(&self) -> &'static str {
        "no lost acknowledged command"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        for ack in &step.seen.acknowledged {
            if let Some(other) = self.tickets.insert(ack.index, ack.ticket) {
                return Err(format!("{ack:?} and {other:?} were both acknowledged"));
            }
            // Another member may already have applied this index.
            if let Some(term) = self.terms.get(&ack.index).filter(|term| **term != ack.term) {
                return Err(format!(
                    "{ack:?} was acknowledged, but its index was applied with {term:?}"
                ));
            }
        }
        for entry in &step.seen.applied {
            self.terms.insert(entry.index, entry.term);
            if let Some(ack) = self.tickets.get(&entry.index)
                && Command::ticket_of(&entry.payload) != Some(*ack)
            {
                return Err(format!("{:?} applied {entry:?} in place of {ack:?}", step.id()));
            }
        }
        Ok(!step.seen.acknowledged.is_empty() || !step.seen.applied.is_empty())
    }
}

//! State machine safety: no two members apply different entries at the same index. Also, each
//! member applies entries once and in order, and no proposal is applied at two indexes.

use std::collections::BTreeMap;

use raft::{Entry, Index, Term, Ticket};

use super::{Invariant, Step};
use crate::targets::raft::Command;

/// Checks that all state machines agree.
#[derive(Debug, Default)]
pub struct StateMachineSafety {
    applied: BTreeMap<Index, Entry>,
    /// The first state digest seen at each index.
    digests: BTreeMap<Index, u64>,
    positions: BTreeMap<Ticket, (Index, Term)>,
    /// By member index: its incarnation and last applied index.
    progress: BTreeMap<usize, (u64, Index)>,
}

impl Invariant for StateMachineSafety {
    fn name(&self) -> &'static str {
        "state machine safety"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        let member = step.member();
        let progress = self.progress.entry(step.moved).or_insert((0, Index::ZERO));
        if progress.0 != member.life {
            *progress = (member.life, member.began);
        }
        for entry in &step.seen.applied {
            let restored = step.seen.restored.as_ref().map(|c| c.last.index.next());
            if entry.index != progress.1.next() && Some(entry.index) != restored {
                return Err(format!(
                    "{:?} applied {:?} after {:?}",
                    member.id, entry.index, progress.1
                ));
            }
            progress.1 = entry.index;
            let first = self.applied.entry(entry.index).or_insert_with(|| entry.clone());
            if first != entry {
                return Err(format!(
                    "{:?} applied {entry:?}, but {first:?} was applied at that index earlier",
                    member.id
                ));
            }
            if let Some(ticket) = Command::ticket_of(&entry.payload) {
                let at = (entry.index, entry.term);
                let first = *self.positions.entry(ticket).or_insert(at);
                if first != at {
                    return Err(format!("command {ticket:?} applied at {first:?} and {at:?}"));
                }
            }
        }
        if let Some(checkpoint) = &step.seen.restored {
            progress.1 = progress.1.max(checkpoint.last.index);
        }
        if member.node.is_none() || (step.seen.applied.is_empty() && step.seen.restored.is_none()) {
            return Ok(false);
        }
        let machine = &member.machine;
        let first = *self.digests.entry(machine.index()).or_insert_with(|| machine.digest());
        if first == machine.digest() {
            Ok(true)
        } else {
            Err(format!(
                "{:?} has a different state at {:?} than was seen earlier",
                member.id,
                machine.index()
            ))
        }
    }
}

//! Leader completeness: an entry committed in some term is in the log of the leader of every later
//! term.
//!
//! An entry counts as committed in the term in which any member first reports it as committed.

use std::collections::BTreeMap;

use raft::{Index, Role, Status, Term};

use super::{Invariant, Step};

/// Checks that leaders hold all previously committed entries.
#[derive(Debug, Default)]
pub struct LeaderCompleteness {
    /// By index: the entry's term, and the term in which it was first seen committed.
    committed: BTreeMap<Index, (Term, Term)>,
}

impl LeaderCompleteness {
    /// Records the member's newly committed entries. Returns the first index that no member had
    /// committed before.
    fn record_commits(
        &mut self,
        step: &Step<'_>,
        status: &Status,
    ) -> Result<Option<Index>, String> {
        let base = step.logs.base(step.moved).index;
        let from = step.before.map_or(Index::ZERO, |b| b.commit).max(base);
        let mut new = None;
        for index in (from.0 + 1..=status.commit.0).map(Index) {
            let Some(own) = step.logs.term(step.moved, index) else { continue };
            let (term, _) = *self.committed.entry(index).or_insert_with(|| {
                new.get_or_insert(index);
                (own, status.term)
            });
            if term != own {
                let id = status.id;
                return Err(format!(
                    "{id:?} committed {own:?} at {index:?}, but {term:?} was committed there \
                     earlier"
                ));
            }
        }
        Ok(new)
    }

    fn check_leader(&self, step: &Step<'_>, leader: &Status, from: Index) -> Result<(), String> {
        let member_index = leader.id.0 as usize - 1;
        let base = step.logs.base(member_index).index;
        for (index, (term, commit_term)) in self.committed.range(from.max(base)..) {
            let own = step.logs.term(member_index, *index);
            if *commit_term < leader.term && own != Some(*term) {
                return Err(format!(
                    "{:?} leads {:?} and has {own:?} at {index:?}, where {term:?} was committed \
                     in {commit_term:?}",
                    leader.id, leader.term
                ));
            }
        }
        Ok(())
    }
}

impl Invariant for LeaderCompleteness {
    fn name(&self) -> &'static str {
        "leader completeness"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        let Some(status) = step.status() else { return Ok(false) };
        let new = self.record_commits(step, status)?;
        let mut checked = false;
        if let Some(leader) =
            step.leader_status().filter(|_| step.previous_leader_status().is_none())
        {
            self.check_leader(step, leader, Index::ZERO)?;
            checked = true;
        }
        if let Some(from) = new {
            for leader in step.statuses.iter().flatten() {
                if matches!(leader.role, Role::Leader { .. }) {
                    self.check_leader(step, leader, from)?;
                    checked = true;
                }
            }
        }
        Ok(checked)
    }
}

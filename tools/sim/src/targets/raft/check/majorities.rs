//! Quorum intersection: the voters that elect a leader overlap the members that hold a committed
//! entry (section 6; thesis, sections 4.1 and 4.3).
//!
//! Three conditions are checked:
//! - A leader has stored votes from a majority of its configuration, and no vote changes within a
//!   term.
//! - At least one of those voters holds the latest committed entry.
//! - When a leader changes the configuration, the previous one is committed, and the two have no
//!   disjoint majorities. This is tested for every subset of the members.

use std::collections::{BTreeMap, BTreeSet};

use raft::{Configuration, MemberId, Position, Status, Term};

use super::{Invariant, Step, has_quorum};

/// Checks that majorities intersect.
#[derive(Debug, Default)]
pub struct Majorities {
    /// Every stored vote so far: term, voter, candidate.
    votes: BTreeMap<Term, BTreeMap<MemberId, MemberId>>,
    leaders: BTreeMap<Term, MemberId>,
    /// Members whose disk was ever wiped.
    wiped: BTreeSet<MemberId>,
    /// The latest entry that a leader committed, and that leader's term.
    committed: (Position, Term),
}

/// Returns a majority of `old` whose complement is a majority of `new`, if one exists.
fn disjoint_quorum(old: &Configuration, new: &Configuration) -> Option<Vec<MemberId>> {
    let mut members = old.members();
    members.extend(new.members());
    members.sort_unstable();
    members.dedup();
    (0..1_u32 << members.len()).find_map(|set| {
        let inside = |id: MemberId| {
            members.iter().position(|m| *m == id).is_some_and(|bit| set & (1 << bit) != 0)
        };
        let both = has_quorum(old, inside) && has_quorum(new, |id| !inside(id));
        both.then(|| members.iter().copied().filter(|m| inside(*m)).collect())
    })
}

impl Majorities {
    fn record_votes(&mut self, step: &Step<'_>) -> Result<(), String> {
        let member = step.member();
        if member.disk.is_rebuilding() {
            self.wiped.insert(member.id);
        }
        for (term, vote) in member.disk.votes().iter().rev().take(2) {
            let first = *self.votes.entry(*term).or_default().entry(member.id).or_insert(*vote);
            // A member that lost its vote with its disk records the elected leader as its vote.
            let restored = self.wiped.contains(&member.id) && self.leaders.get(term) == Some(vote);
            if first != *vote && !restored {
                return Err(format!(
                    "{:?} voted for {first:?} and {vote:?} in {term:?}",
                    member.id
                ));
            }
        }
        Ok(())
    }

    fn check_election(&self, step: &Step<'_>, status: &Status) -> Result<(), String> {
        let no_votes = BTreeMap::new();
        let votes = self.votes.get(&status.term).unwrap_or(&no_votes);
        let voted = |id: MemberId| votes.get(&id) == Some(&status.id);
        let before = step.before.is_some_and(|b| has_quorum(&b.configuration, voted));
        if !before && !has_quorum(&status.configuration, voted) {
            let (id, term, group) = (status.id, status.term, &status.configuration);
            return Err(format!("{id:?} leads {term:?} of {group:?}, elected by {votes:?}"));
        }
        let (committed, commit_term) = self.committed;
        let holds = |id: MemberId| step.members[id.0 as usize - 1].disk.holds(committed);
        // Delayed votes can elect a leader for a term that is already over. A rebuilding member's
        // lost entries are harmless because it does not vote.
        let obsolete = commit_term == Term::ZERO || commit_term >= status.term;
        let wiped = step.members.iter().any(|m| m.disk.has_lost_state());
        if obsolete || wiped || votes.keys().any(|id| voted(*id) && holds(*id)) {
            return Ok(());
        }
        Err(format!(
            "{:?} leads {:?}, elected by {votes:?}, but no voter holds {committed:?}, \
             committed in {commit_term:?}",
            status.id, status.term
        ))
    }
}

impl Invariant for Majorities {
    fn name(&self) -> &'static str {
        "never two disjoint majorities"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        self.record_votes(step)?;
        let Some(status) = step.leader_status() else { return Ok(false) };
        let mut checked = false;
        match step.previous_leader_status() {
            None => {
                self.check_election(step, status)?;
                self.leaders.insert(status.term, status.id);
                checked = true;
            }
            Some(before) if before.configured != status.configured => {
                if status.commit < before.configured {
                    return Err(format!(
                        "{:?} switched to {:?} before {:?} at {:?} was committed",
                        status.id, status.configuration, before.configuration, before.configured
                    ));
                }
                if let Some(set) = disjoint_quorum(&before.configuration, &status.configuration) {
                    return Err(format!(
                        "{:?} switched from {:?} to {:?}: {set:?} and the remaining members \
                         both form a quorum",
                        status.id, before.configuration, status.configuration
                    ));
                }
                checked = true;
            }
            Some(_) => {}
        }
        if status.commit > self.committed.0.index
            && step.before.is_some_and(|b| b.commit != status.commit)
            && let Some(term) = step.logs.term(step.moved, status.commit)
        {
            self.committed = (Position { index: status.commit, term }, status.term);
        }
        Ok(checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(voters: &[u64], outgoing: &[u64]) -> Configuration {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
        Configuration { outgoing: ids(outgoing), ..Configuration::of(ids(voters)) }
    }

    #[test]
    fn joint_config_prevents_disjoint_quorums() {
        let (old, new) = (of(&[1, 2, 3], &[]), of(&[3, 4, 5], &[]));
        assert!(disjoint_quorum(&old, &new).is_some());
        let joint = of(&[3, 4, 5], &[1, 2, 3]);
        assert_eq!(disjoint_quorum(&old, &joint), None);
        assert_eq!(disjoint_quorum(&joint, &new), None);
        assert_eq!(
            disjoint_quorum(&old, &of(&[1, 2, 3, 4], &[])),
            None,
            "adding one member is safe"
        );
        assert!(disjoint_quorum(&of(&[1], &[]), &of(&[1, 2, 3], &[])).is_some());
    }
}

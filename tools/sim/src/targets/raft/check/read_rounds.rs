//! Read confirmation: before a quorum read is answered, a majority has received a message that the
//! leader sent *after* the read arrived (thesis, section 6.4).
//!
//! A read that joins a heartbeat round already in flight violates this at once, whereas a stale
//! result needs a rare sequence of delays. Lease reads rely on clocks and are not checked here.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use raft::{Configuration, MemberId, ReadMode, Term, Ticket};

use super::{Invariant, Step, has_quorum};

/// The number of recent terms that are tracked.
const MAX_TERMS: usize = 8;

#[derive(Debug)]
struct Leadership {
    term: Term,
    leader: MemberId,
    /// Every configuration used during the term.
    configurations: Vec<Arc<Configuration>>,
    /// By member: the step in which the latest message that it received was sent.
    heard: BTreeMap<MemberId, u64>,
}

/// Checks that each quorum read is confirmed by its own heartbeat round.
#[derive(Debug, Default)]
pub struct ReadRounds {
    /// The step in which each pending quorum read arrived.
    pending: BTreeMap<Ticket, u64>,
    terms: VecDeque<Leadership>,
}

impl ReadRounds {
    fn leadership(&mut self, term: Term) -> Option<&mut Leadership> {
        self.terms.iter_mut().find(|leadership| leadership.term == term)
    }

    fn track(&mut self, step: &Step<'_>) {
        if let Some(status) = step.leader_status() {
            if self.leadership(status.term).is_none() {
                self.terms.push_front(Leadership {
                    term: status.term,
                    leader: status.id,
                    configurations: Vec::new(),
                    heard: BTreeMap::new(),
                });
                self.terms.truncate(MAX_TERMS);
            }
            if let Some(leadership) = self.leadership(status.term)
                && leadership.configurations.last() != Some(&status.configuration)
            {
                leadership.configurations.push(status.configuration.clone());
            }
        }
        if let Some(heard) = step.seen.heard
            && accepted(step, heard.term)
            && let Some(leadership) = self.leadership(heard.term)
        {
            let newest = leadership.heard.entry(step.id()).or_default();
            *newest = heard.sent.max(*newest);
        }
    }
}

/// Returns whether the active member accepted a message of `term`. It may have crashed right after
/// its reply.
fn accepted(step: &Step<'_>, term: Term) -> bool {
    match (step.status(), step.before) {
        (Some(status), _) => status.term == term,
        (None, Some(before)) => before.term <= term,
        (None, None) => false,
    }
}

impl Invariant for ReadRounds {
    fn name(&self) -> &'static str {
        "reads proven by a round of their own"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        self.track(step);
        let quorum = step.seen.asked.iter().filter(|(_, mode)| *mode == ReadMode::Quorum);
        self.pending.extend(quorum.map(|(ticket, _)| (*ticket, step.number)));
        let mut checked = false;
        for answer in &step.seen.answered {
            let Some(asked) = self.pending.remove(&answer.ticket) else { continue };
            checked = true;
            let confirmed = self.terms.iter().any(|leadership| {
                let heard = |id: MemberId| {
                    id == leadership.leader
                        || leadership.heard.get(&id).is_some_and(|sent| *sent >= asked)
                };
                leadership.configurations.iter().any(|group| has_quorum(group, heard))
            });
            if !confirmed {
                let (id, ticket) = (step.id(), answer.ticket);
                return Err(format!(
                    "{id:?} answered {ticket:?}, requested in step {asked}, but no majority \
                     has heard from the leader since"
                ));
            }
        }
        for (ticket, _) in &step.seen.refused {
            self.pending.remove(ticket);
        }
        Ok(checked)
    }
}

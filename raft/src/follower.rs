//! The follower role: accepts the leader's entries and grants votes (sections 5.2 to 5.4).
//!
//! A reply that acknowledges state is withheld until that state is durable. Each call site names
//! the persist that its reply depends on.

use crate::bug::Bug;
use crate::effect::HardState;
use crate::ids::{Index, MemberId, Round, Sequence, Term};
use crate::message::{Append, AppendReply, Body, Conflict, Entry, Outcome, Payload, Position};
use crate::node::{Node, State};

#[derive(Default)]
pub(crate) struct Follower {
    pub(crate) leader: Option<MemberId>,
    /// The lowest index at which the log is known to lack the leader's entry. See `rollback`.
    pub(crate) missing: Option<Index>,
}

impl Node {
    /// Returns whether a leader was active within `election_min`. If so, this member grants no
    /// vote.
    pub(crate) fn has_active_leader(&self) -> bool {
        let contact = match &self.state {
            State::Leader(leader) => Some(leader.last_quorum_contact(self)),
            _ => self.last_leader_contact,
        };
        !Bug::DisregardLeader.is_enabled()
            && contact.is_some_and(|contact| self.now < contact + self.config.election_min)
    }

    /// Returns whether a candidate for `term` whose log ends at `last` is up to date (section 5.4.1).
    /// A member that is rebuilding cannot tell.
    fn accepts_log(&self, term: Term, last: Position) -> bool {
        let rebuilding = self.hard.rebuilding && !Bug::EmptiedVotes.is_enabled();
        !rebuilding
            && last.covers(self.log.last())
            && self.vote_guard.allows((term, last), &self.voters, &self.config, self.now)
    }

    /// Handles a pre-vote request for `term`.
    pub(crate) fn handle_pre_vote(&mut self, from: MemberId, term: Term, last: Position) {
        let granted =
            term > self.hard.term && !self.has_active_leader() && self.accepts_log(term, last);
        // A rejection carries this node's term, so that a lagging candidate learns it.
        let reply_term = if granted { term } else { self.hard.term };
        self.send_as(reply_term, from, Body::PreVoteReply { granted }, self.persist_for_hard());
    }

    /// Handles a vote request for the current term.
    pub(crate) fn handle_vote(&mut self, from: MemberId, last: Position) {
        let can_vote =
            self.hard.vote.is_none_or(|vote| vote == from || Bug::VoteTwice.is_enabled());
        let leaderless = matches!(self.state, State::Follower(Follower { leader: None, .. }));
        let granted = can_vote && leaderless && self.accepts_log(self.hard.term, last);
        if granted {
            if self.hard.vote != Some(from) {
                self.set_hard(HardState { vote: Some(from), ..self.hard });
            }
            self.reset_election_timer();
        }
        let after =
            if Bug::VoteUnsynced.is_enabled() { Sequence::ZERO } else { self.persist_for_all() };
        self.send(from, Body::VoteReply { granted }, after);
    }

    /// Rejects a request from an older term, so that its sender learns the current term.
    pub(crate) fn reject_stale(&mut self, from: MemberId, body: &Body) {
        let after = self.persist_for_hard();
        match body {
            Body::Vote { .. } => self.send(from, Body::VoteReply { granted: false }, after),
            Body::Append(_) | Body::Install(_) => {
                // Round zero: the reply must not confirm a round that the sender began in the newer
                // term.
                let conflict = Conflict { term: None, first: Index::ZERO };
                let outcome = Outcome::Rejected { prev: Index::ZERO, conflict };
                self.send_reply(from, Round::ZERO, outcome, after);
            }
            Body::ReadIndex { serial, .. } => self.send_read_index(from, *serial, None),
            _ => {}
        }
    }

    /// Records contact with this term's leader. Returns false if `from` cannot be that leader.
    pub(crate) fn record_leader_contact(&mut self, from: MemberId) -> bool {
        match &mut self.state {
            // A term has one leader (election safety), and this node is that leader.
            State::Leader(_) => return false,
            State::Candidate(_) => self.become_follower(self.hard.term, Some(from)),
            State::Follower(follower) => follower.leader = Some(from),
        }
        self.last_leader_contact = Some(self.now);
        self.reset_election_timer();
        true
    }

    /// Handles AppendEntries.
    pub(crate) fn handle_append(&mut self, from: MemberId, append: Append) {
        if !self.record_leader_contact(from) {
            return;
        }
        let Append { prev, entries, commit, round } = append;
        let heartbeat = entries.is_empty();
        let Some(outcome) = self.try_append(prev, entries, commit) else { return };
        if let State::Follower(follower) = &mut self.state {
            follower.track_missing(&outcome, self.log.last().index);
        }
        // A new leader's commit index can be too low, but its first entry follows all committed ones.
        if let Outcome::Accepted { matched } = outcome
            && matched >= commit
            && self.log.term(matched) == Some(self.hard.term)
        {
            self.vote_guard.set_caught_up();
        }
        let stable = self.log.stable();
        match outcome {
            // Acknowledge only the durable prefix, at once: a heartbeat round need not wait for a
            // sync.
            Outcome::Accepted { matched } if heartbeat || matched <= stable => {
                let outcome = Outcome::Accepted { matched: matched.min(stable) };
                self.send_reply(from, round, outcome, self.persist_for_hard());
            }
            Outcome::Accepted { .. } if Bug::AckUnsynced.is_enabled() => {
                self.send_reply(from, round, outcome, self.persist_for_hard());
            }
            Outcome::Accepted { .. } => {
                self.send_reply(from, round, outcome, self.persist_for_all());
            }
            Outcome::Rejected { .. } => {
                self.send_reply(from, round, outcome, self.persist_for_hard());
            }
        }
    }

    /// Runs the consistency check and appends `entries`. Returns `None` if the entries are
    /// malformed or conflict with a committed entry.
    fn try_append(
        &mut self,
        prev: Position,
        mut entries: Vec<Entry>,
        commit: Index,
    ) -> Option<Outcome> {
        let terms = entries.iter().map(|e| e.term).chain([self.hard.term]);
        if entries.iter().zip(prev.index.0 + 1..).any(|(e, i)| e.index.0 != i)
            || entries.first().is_some_and(|e| e.term == Term::ZERO)
            || entries.iter().any(|e| !is_valid(&e.payload))
            || !std::iter::once(prev.term).chain(terms).is_sorted()
        {
            return None;
        }
        let end = Index(prev.index.0 + entries.len() as u64);
        let base = self.log.base();
        let mut prev = prev;
        if prev.index < base.index {
            // Entries up to the base are committed and therefore match.
            entries.retain(|e| e.index > base.index);
            if end <= base.index {
                return Some(Outcome::Accepted { matched: end });
            }
            prev = base;
        }
        let matches = if Bug::MatchByIndex.is_enabled() {
            self.log.term(prev.index).is_some()
        } else {
            self.log.has(prev)
        };
        if !matches {
            let conflict = self.log.conflict(prev.index);
            return Some(Outcome::Rejected { prev: prev.index, conflict });
        }
        for entry in entries {
            match self.log.term(entry.index) {
                // A duplicate or delayed append must not truncate the entries that follow.
                Some(term) if term == entry.term && !Bug::TruncateAlways.is_enabled() => {
                    continue;
                }
                Some(term) if entry.index <= self.commit && term != entry.term => {
                    self.halt("the leader's log conflicts with a committed entry");
                    return None;
                }
                Some(_) => self.log.truncate(entry.index),
                None => {}
            }
            self.log.append(entry);
        }
        self.reconfigure();
        let known = if Bug::CommitUnmatched.is_enabled() { self.log.last().index } else { end };
        self.commit = self.commit.max(commit.min(known));
        Some(Outcome::Accepted { matched: end })
    }

    pub(crate) fn send_reply(
        &mut self,
        to: MemberId,
        round: Round,
        outcome: Outcome,
        after: Sequence,
    ) {
        let rebuilding = self.hard.rebuilding.then_some(self.incarnation);
        self.send(to, Body::AppendReply(AppendReply { round, outcome, rebuilding }), after);
    }
}

fn is_valid(payload: &Payload) -> bool {
    match payload {
        Payload::Configuration(configuration) => configuration.check().is_ok(),
        Payload::Noop | Payload::Command(_) => true,
    }
}

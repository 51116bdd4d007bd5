//! The candidate role: a pre-vote, then an election (section 5.2).
//!
//! Pre-vote (thesis, section 9.6) lets a partitioned member rejoin without raising the term and
//! deposing the leader. A candidate's own vote counts only once it is durable, like any other.

use std::collections::BTreeSet;

use crate::bug::Bug;
use crate::effect::HardState;
use crate::ids::{MemberId, Sequence, Term};
use crate::message::Body;
use crate::node::{Node, State};

pub(crate) struct Candidate {
    stage: Stage,
    /// The members that granted their vote or pre-vote in the current stage.
    granted: BTreeSet<MemberId>,
}

enum Stage {
    /// Collecting pre-votes. The term and the stored state are unchanged.
    PreVote,
    /// Collecting votes. The candidate's own vote is durable once this persist completes.
    Vote(Sequence),
}

impl Node {
    /// Starts a pre-vote after an election timeout.
    pub(crate) fn pre_campaign(&mut self) {
        self.reset_election_timer();
        let granted = BTreeSet::from([self.config.id]);
        self.state = State::Candidate(Candidate { stage: Stage::PreVote, granted });
        self.refuse_follower_reads(None, true);
        if self.is_sole_voter() {
            return self.campaign(false);
        }
        let last = self.log.last();
        self.broadcast_to_voters(
            self.hard.term.next(),
            &Body::PreVote { last },
            self.persist_for_hard(),
        );
    }

    /// Starts an election in a new term. `transfer` is set if the leader requested the election.
    pub(crate) fn campaign(&mut self, transfer: bool) {
        self.refuse_follower_reads(None, true);
        let (term, vote) = (self.hard.term.next(), Some(self.config.id));
        self.set_hard(HardState { term, vote, ..self.hard });
        self.reset_election_timer();
        let mut after = self.persist_for_all();
        let stage = Stage::Vote(after);
        let mut granted = BTreeSet::new();
        if Bug::OwnVoteUnsynced.is_enabled() {
            after = Sequence::ZERO;
            granted.insert(self.config.id);
        }
        self.state = State::Candidate(Candidate { stage, granted });
        let last = self.log.last();
        self.broadcast_to_voters(self.hard.term, &Body::Vote { last, transfer }, after);
    }

    /// Returns whether `vote_guard` allows this member to start an election.
    pub(crate) fn may_vote_for_self(&self) -> bool {
        let candidate = (self.hard.term.next(), self.log.last());
        self.vote_guard.allows(candidate, &self.voters, &self.config, self.now)
    }

    fn broadcast_to_voters(&mut self, term: Term, body: &Body, after: Sequence) {
        let others: Vec<MemberId> = self.voters.others(self.config.id).collect();
        for to in others {
            self.send_as(term, to, body.clone(), after);
        }
    }

    pub(crate) fn handle_pre_vote_reply(&mut self, from: MemberId, term: Term, granted: bool) {
        let current = self.hard.term;
        if let State::Candidate(Candidate { stage: Stage::PreVote, granted: votes }) =
            &mut self.state
            && granted
            && term == current.next()
        {
            votes.insert(from);
            if self.voters.has_quorum(|m| votes.contains(&m)) && self.may_vote_for_self() {
                self.campaign(false);
            }
        }
    }

    pub(crate) fn handle_vote_reply(&mut self, from: MemberId, granted: bool) {
        if let State::Candidate(Candidate { stage: Stage::Vote(_), granted: votes }) =
            &mut self.state
            && granted
        {
            votes.insert(from);
            if self.voters.has_quorum(|m| votes.contains(&m)) {
                self.become_leader();
            }
        }
    }

    /// Counts the candidate's own vote if it has become durable.
    pub(crate) fn count_own_vote(&mut self) {
        if let State::Candidate(Candidate { stage: Stage::Vote(own), .. }) = &self.state
            && self.outbox.is_done(*own)
        {
            self.handle_vote_reply(self.config.id, true);
        }
    }
}

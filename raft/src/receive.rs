//! Message dispatch and the term rules (section 5.1).
//!
//! A message with a newer term makes the receiver a follower. A request with an older term is
//! rejected. The handlers are in the modules of the roles.

use crate::bug::Bug;
use crate::effect::{Effect, HardState, Refusal};
use crate::follower::Follower;
use crate::ids::{MemberId, Term};
use crate::leader::Leader;
use crate::message::{Body, Message};
use crate::node::{Node, State};
use crate::read::Requester;

impl Node {
    pub(crate) fn receive(&mut self, message: Message) {
        // Accept any sender: a lagging member may not know the newest configuration (section 6).
        // Quorum counting ignores non-voters.
        if message.to != self.config.id || message.from == message.to {
            return;
        }
        self.vote_guard.record(&message, &self.voters, self.now);
        let Message { from, term, body, .. } = message;
        // Nothing is committed without the only voter. See `rollback`.
        if let Body::Append(append) = &body
            && self.sole_voter_since.is_some_and(|last| append.commit > last)
        {
            return self.halt("the stored state is from before the other voters were added");
        }
        match body {
            Body::PreVote { last } => return self.handle_pre_vote(from, term, last),
            // A member that is cut off from the leader must not depose it (thesis, 4.2.3).
            Body::Vote { transfer: false, .. }
                if term >= self.hard.term && self.has_active_leader() =>
            {
                return;
            }
            // A removed member that is still being notified must not depose the leader with its
            // replies.
            Body::AppendReply(_) | Body::InstallReply(_)
                if term > self.hard.term && !self.is_member(from) =>
            {
                return;
            }
            _ => {}
        }
        if term > self.hard.term {
            match body {
                // A granted pre-vote carries the proposed term, not the sender's term.
                Body::PreVoteReply { granted: true } => {}
                Body::Append(_) | Body::Install(_) => self.become_follower(term, Some(from)),
                _ => self.become_follower(term, None),
            }
        } else if term < self.hard.term
            && !(Bug::StaleAnswers.is_enabled() && matches!(body, Body::AppendReply(_)))
        {
            return self.reject_stale(from, &body);
        }
        match body {
            Body::PreVote { .. } => {}
            Body::PreVoteReply { granted } => self.handle_pre_vote_reply(from, term, granted),
            Body::Vote { last, .. } => self.handle_vote(from, last),
            Body::VoteReply { granted } => self.handle_vote_reply(from, granted),
            Body::Append(append) => self.handle_append(from, append),
            Body::AppendReply(reply) => self.handle_append_reply(from, &reply),
            Body::Install(install) => self.handle_install(from, install),
            Body::InstallReply(reply) => self.handle_install_reply(from, &reply),
            Body::TimeoutNow => self.handle_timeout_now(from),
            Body::ReadIndex { serial, mode } => self.handle_read_index(from, serial, mode),
            Body::ReadIndexReply { serial, index } => self.handle_read_index_reply(serial, index),
            Body::Rebuilt { upto, life } => self.handle_rebuilt(from, upto, life),
        }
    }

    /// Becomes a follower in the current or a newer term, and fails the requests of the old role.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<MemberId>) {
        if term > self.hard.term {
            self.set_hard(HardState { term, vote: None, ..self.hard });
        }
        let follower = Follower { leader, missing: None };
        let old = std::mem::replace(&mut self.state, State::Follower(follower));
        match old {
            State::Leader(old) => {
                self.fail_leader_requests(*old, leader);
                self.reset_election_timer();
            }
            State::Candidate(_) => self.reset_election_timer(),
            // The election timer keeps running: only leader contact or a granted vote resets it.
            State::Follower(old) => {
                if old.leader != leader {
                    self.refuse_follower_reads(leader, true);
                }
            }
        }
    }

    /// Fails the membership change, transfer and reads of a leader that has stepped down.
    fn fail_leader_requests(&mut self, mut old: Leader, leader: Option<MemberId>) {
        if let Some(ticket) = old.abandon_change() {
            let why = Refusal::Deposed;
            self.outbox.push(Effect::ChangeRefused { ticket, leader, why });
        }
        if let Some(transfer) = &old.transfer {
            self.end_transfer(transfer, leader);
        }
        for requester in old.reads.abandon() {
            match requester {
                Requester::Local(ticket) => {
                    self.outbox.push(Effect::ReadRefused { ticket, leader });
                }
                Requester::Follower(member, serial) => self.send_read_index(member, serial, None),
            }
        }
    }
}

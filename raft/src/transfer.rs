//! Leadership transfer (thesis, section 3.10).
//!
//! The leader stops accepting proposals, catches the transferee up, and sends it `TimeoutNow`. The
//! resulting election skips pre-vote and overrides leader stickiness. The transfer is aborted after
//! an election timeout. `TimeoutNow` may still be in flight then, so the leader uses no lease for
//! the rest of its term.

use std::time::Duration;

use crate::effect::{Effect, Refusal};
use crate::ids::{MemberId, Sequence, Ticket};
use crate::message::Body;
use crate::node::{Node, State};

pub(crate) struct Transfer {
    pub(crate) ticket: Ticket,
    pub(crate) to: MemberId,
    /// When the transfer is aborted.
    pub(crate) deadline: Duration,
    /// When `TimeoutNow` was last sent.
    pub(crate) sent_at: Option<Duration>,
}

impl Node {
    /// Starts a transfer to `to`, or refuses it.
    pub(crate) fn handle_transfer(&mut self, ticket: Ticket, to: MemberId) {
        let leader = self.leader();
        if let Err(why) = self.begin_transfer(ticket, to) {
            self.outbox.push(Effect::TransferRefused { ticket, leader, why });
        }
    }

    fn begin_transfer(&mut self, ticket: Ticket, to: MemberId) -> Result<(), Refusal> {
        let deadline = self.now + self.config.election_max;
        let voter = self.voters.contains(to);
        let State::Leader(leader) = &mut self.state else { return Err(Refusal::NotLeader) };
        if self.commit < leader.first {
            return Err(Refusal::NotReady);
        } else if leader.transfer.is_some() {
            return Err(Refusal::Transferring);
        } else if leader.change.is_some() {
            return Err(Refusal::Changing);
        } else if to == self.config.id {
            return Err(Refusal::Invalid("this member is already the leader"));
        } else if !voter {
            return Err(Refusal::Invalid("only a voter can lead"));
        } else if leader.progress.get(&to).is_none_or(|p| p.rebuilding.is_some()) {
            return Err(Refusal::Invalid("a member that is being rebuilt cannot lead"));
        }
        leader.transfer = Some(Transfer { ticket, to, deadline, sent_at: None });
        Ok(())
    }

    /// Sends `TimeoutNow` once per heartbeat interval after the transferee has caught up, and
    /// aborts the transfer at its deadline.
    pub(crate) fn advance_transfer(&mut self) {
        let (now, interval) = (self.now, self.config.heartbeat);
        let last = self.log.last().index;
        let State::Leader(leader) = &mut self.state else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let to = transfer.to;
        if now >= transfer.deadline {
            let ticket = transfer.ticket;
            leader.transfer = None;
            let (leader, why) = (Some(self.config.id), Refusal::GaveUp);
            self.outbox.push(Effect::TransferRefused { ticket, leader, why });
            return;
        }
        let caught_up = leader.progress.get(&to).is_some_and(|p| p.matched == last);
        if caught_up && transfer.sent_at.is_none_or(|sent_at| now >= sent_at + interval) {
            transfer.sent_at = Some(now);
            leader.lease.revoke();
            self.send(to, Body::TimeoutNow, Sequence::ZERO);
        }
    }

    /// Campaigns at the leader's request.
    pub(crate) fn handle_timeout_now(&mut self, from: MemberId) {
        let State::Follower(follower) = &self.state else { return };
        if follower.leader == Some(from) && self.may_campaign() && self.may_vote_for_self() {
            self.campaign(true);
        }
    }

    /// Reports the outcome of a transfer when the leader steps down.
    pub(crate) fn end_transfer(&mut self, transfer: &Transfer, leader: Option<MemberId>) {
        let (ticket, sent_at, why) = (transfer.ticket, transfer.sent_at, Refusal::Deposed);
        self.outbox.push(match sent_at {
            Some(_) => Effect::Transferred { ticket },
            None => Effect::TransferRefused { ticket, leader, why },
        });
    }
}

//! Rebuilds a member that has lost stored state, before it may vote again.
//!
//! Such a member may have lost a vote, or entries that were committed on its acknowledgement. It
//! therefore marks every reply as rebuilding. The leader excludes it from quorums and appends a
//! *barrier* entry after learning of the loss. Once a quorum **without** the member has committed
//! the barrier, and the member has it too, the leader sends `Rebuilt`. This is safe because:
//! - Every quorum Q that relied on the lost state shares a member M, other than the rebuilding one,
//!   with the quorum C that committed the barrier: |C| + |Q| - 1 exceeds the number of other
//!   members.
//! - If Q were for a later term than the barrier's, M would have rejected the barrier. So whatever
//!   Q committed is in this leader's log (leader completeness), and now in the member's log. A
//!   candidate that still holds the lost vote lacks the barrier, so M rejects it. In the barrier's
//!   own term, the member records a vote for the leader.
//! - Until then the member grants no vote, so at worst no leader can be elected.
//!
//! Each incarnation has a random id, so a delayed `Rebuilt` for an earlier one is ignored. A
//! delayed reply *from* an earlier incarnation can make the leader treat a healthy member as
//! rebuilding. A reply to a later round corrects that: a member that lost its state before that
//! round either says so or has been rebuilt. A group of one or two cannot rebuild a voter, because
//! it has no quorum without that voter.

use crate::effect::HardState;
use crate::ids::{Index, MemberId, Round, Sequence, Serial};
use crate::message::{Body, Entry, Payload};
use crate::node::{Node, State};
use crate::progress::Rebuilding;

impl Node {
    /// Processes the rebuilding flag of an append reply. Returns false if the reply is stale and
    /// must be ignored, because it may acknowledge entries that the follower has lost.
    pub(crate) fn track_rebuilding(
        &mut self,
        from: MemberId,
        round: Round,
        incarnation: Option<Serial>,
    ) -> bool {
        let State::Leader(leader) = &mut self.state else { return false };
        let newest = leader.round;
        let Some(progress) = leader.progress.get_mut(&from) else { return false };
        if incarnation.is_some() && incarnation == progress.rebuilt {
            // A delayed reply from before `Rebuilt`. It must not start another rebuild.
            return false;
        }
        match (progress.rebuilding, incarnation) {
            (None, None) => {}
            (Some(Rebuilding { incarnation: known, .. }), Some(incarnation))
                if known == incarnation => {}
            (Some(Rebuilding { incarnation, notified, round: noticed_in, .. }), None) => {
                if !notified && round <= noticed_in {
                    return false;
                }
                progress.rebuilding = None;
                progress.rebuilt = Some(incarnation);
            }
            (_, Some(incarnation)) => {
                if !progress.budget.take_rebuild(self.now) {
                    return false;
                }
                progress.reset_match();
                let (index, term) = (self.log.last().index.next(), self.hard.term);
                progress.rebuilding = Some(Rebuilding {
                    incarnation,
                    round: newest,
                    barrier: index,
                    notified: false,
                });
                self.log.append(Entry { index, term, payload: Payload::Noop });
            }
        }
        true
    }

    /// Sends `Rebuilt` to `to` if the barrier is committed and replicated to it.
    pub(crate) fn maybe_send_rebuilt(&mut self, to: MemberId) {
        let State::Leader(leader) = &mut self.state else { return };
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        let matched = progress.matched;
        if let Some(Rebuilding { incarnation, barrier, notified, .. }) = &mut progress.rebuilding
            && self.commit >= *barrier
            && matched >= *barrier
        {
            *notified = true;
            let (incarnation, barrier) = (*incarnation, *barrier);
            self.send(to, Body::Rebuilt { upto: barrier, life: incarnation }, Sequence::ZERO);
        }
    }

    /// Ends the rebuild: the leader confirms that this member has everything it may have
    /// acknowledged.
    pub(crate) fn handle_rebuilt(&mut self, from: MemberId, upto: Index, incarnation: Serial) {
        let State::Follower(follower) = &self.state else { return };
        let is_for_me = self.hard.rebuilding && incarnation == self.incarnation;
        if is_for_me && follower.leader == Some(from) && self.log.stable() >= upto {
            self.set_hard(HardState { vote: Some(from), rebuilding: false, ..self.hard });
            self.reset_election_timer();
        }
    }
}

//! Detects that a member's stored state was rolled back, as by the restore of a machine's image.
//!
//! Such a state is valid in itself, so the member cannot tell it from that of a member that was
//! merely down. Its leader can: a follower never loses an entry within the term in which it
//! acknowledged it. A follower that lacks an entry therefore has its driver fetch the leader's match
//! index. If that covers the entry, the member is rebuilt like one that lost its disk. It grants no
//! vote in between, because it has an active leader.
//!
//! A later leader has no such record, and needs none once it has committed an entry without the
//! member: that entry serves as the barrier of `rebuild`. `vote_guard` covers its election.
//!
//! A state from the time when the member was the only voter knows no leader to ask, and elects
//! itself. It halts at the first append that shows the real group to be ahead.

use crate::bug::Bug;
use crate::configuration::Configuration;
use crate::effect::HardState;
use crate::follower::Follower;
use crate::ids::{Index, MemberId, Serial, Term};
use crate::message::Outcome;
use crate::node::{Node, State};
use crate::quorum::Voters;

impl Follower {
    /// Updates `missing` with the result of an append or a checkpoint. The log ends at `last`.
    pub(crate) fn track_missing(&mut self, outcome: &Outcome, last: Index) {
        self.missing = match *outcome {
            Outcome::Accepted { matched } => self.missing.filter(|missing| *missing > matched),
            Outcome::Rejected { prev, .. } => {
                let lacked = prev.min(last.next());
                Some(self.missing.map_or(lacked, |missing| missing.min(lacked)))
            }
        };
    }
}

impl Node {
    /// Returns the leader while this follower lacks one of its entries. The driver should then fetch
    /// that leader's [`Status`](crate::Status) for [`Node::check_rollback`], and repeat this at
    /// intervals.
    #[must_use]
    pub fn leader_to_query(&self) -> Option<MemberId> {
        let State::Follower(follower) = &self.state else { return None };
        follower.missing.and(follower.leader)
    }

    /// Compares the log with a leader's status, which may be arbitrarily old: its `term`, its
    /// `configuration`, and the index that it has `matched` for this member. Returns true if the
    /// member has lost entries and starts to rebuild. The driver must then poll for effects.
    ///
    /// A voter without which there is no quorum cannot be rebuilt. Its leader steps down instead, and
    /// the next one sends it the entries.
    pub fn check_rollback(
        &mut self,
        term: Term,
        configuration: &Configuration,
        matched: Index,
    ) -> bool {
        let State::Follower(follower) = &self.state else { return false };
        let has_lost_entries =
            term == self.hard.term && follower.missing.is_some_and(|missing| missing <= matched);
        let can_rebuild = Voters::new(configuration).has_quorum(|id| id != self.config.id);
        if !has_lost_entries || !can_rebuild || Bug::IgnoreRollback.is_enabled() {
            return false;
        }
        // An image that includes the memory also restores the incarnation and the RNG. The match
        // index is higher after each rebuild.
        self.incarnation = Serial(self.rng.next_u64().wrapping_add(matched.0));
        self.set_hard(HardState { rebuilding: true, ..self.hard });
        true
    }
}

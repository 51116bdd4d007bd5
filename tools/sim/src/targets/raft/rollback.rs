//! Restores a member from an image of its disk, and lets members check for such a rollback.
//!
//! Only the leader that received the lost acknowledgements can reveal a rollback. A member that votes
//! before that is a failure which Raft does not tolerate, so the simulation keeps it out of elections
//! until it has noticed or caught up. Everything else is up to the code under test.

use std::{sync::Arc, time::Duration};

use raft::{Body, Entry, Message, Status};

use super::{disk::Image, faults::Fault, group::Group};

/// The report's count of rollbacks.
pub(crate) const RESTORED_IMAGES: &str = "members restored from an image";
/// The report's count of rollbacks that led to a rebuild.
pub(crate) const DETECTED_ROLLBACKS: &str = "rollbacks detected";
/// The longest time for which a leader's status is under way.
const MAX_QUERY_MILLIS: u64 = 300;

impl<A> Group<A> {
    /// Returns whether a member may lack entries that it has acknowledged.
    pub(crate) fn has_lost_state(&self) -> bool {
        self.members.iter().any(|member| member.disk.has_lost_state())
    }

    /// Takes an image of one member, unless there is one already.
    pub(crate) fn keep_image(&mut self) {
        let member_index = self.events as usize % self.members.len();
        if self.image.is_none()
            && !self.has_lost_state()
            && let Some(status) = &self.statuses[member_index]
            && status.stable >= status.configured
        {
            let disk = self.members[member_index].disk.image();
            let configuration = Arc::clone(&status.configuration);
            self.image = Some(Image { member_index, disk, configuration });
        }
    }

    /// Deletes the image, as when its machine is reinstalled.
    pub(crate) fn discard_image(&mut self) {
        self.image = None;
    }

    /// Crashes the member of the image, which then starts from it. Returns false if the group could
    /// not tolerate that now. The membership must stay fixed until no member has lost state.
    pub(crate) fn restore_image(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(node) = &self.members[leader].node else { return false };
        let (status, last) = (node.status(), node.entries().next_back().map(Entry::position));
        let last = last.unwrap_or(node.base());
        self.image.take_if(|image| image.configuration != status.configuration);
        let is_stable = status.configuration.voters.len() >= 3
            && !status.configuration.is_joint()
            && !status.changing
            && !self.has_lost_state()
            && self.statuses.iter().flatten().all(|other| other.term == status.term)
            && self.members.iter().all(|member| member.disk.term() <= status.term);
        let is_usable = |image: &mut Image| {
            is_stable && image.member_index != leader && !image.disk.holds(last)
        };
        let Some(Image { member_index, disk, .. }) = self.image.take_if(is_usable) else {
            return false;
        };
        self.crash(member_index, Fault::Crash);
        self.members[member_index].disk.roll_back(disk, last);
        self.report.count(RESTORED_IMAGES, 1);
        true
    }

    /// Returns whether `message` would let a member take part in an election after a rollback.
    pub(super) fn is_withheld(&self, message: &Message) -> bool {
        let is_election =
            matches!(message.body, Body::PreVote { .. } | Body::Vote { .. } | Body::TimeoutNow);
        let ends = [message.from, message.to];
        is_election
            && self.members.iter().any(|it| ends.contains(&it.id) && it.disk.is_rolled_back())
    }

    /// Returns the status of the leader that a member wants to query, and its delay.
    pub(super) fn start_leader_query(&mut self, member_index: usize) -> Option<(Status, Duration)> {
        let member = &mut self.members[member_index];
        let leader = member.node.as_ref()?.leader_to_query().filter(|_| !member.is_querying)?;
        let status = self.statuses[leader.0 as usize - 1].clone()?;
        member.is_querying = true;
        Some((status, Duration::from_millis(1 + self.events % MAX_QUERY_MILLIS)))
    }

    /// Gives a member the status of its leader. Returns whether it starts to rebuild.
    pub(super) fn finish_leader_query(&mut self, member_index: usize, leader: &Status) -> bool {
        let member = &mut self.members[member_index];
        member.is_querying = false;
        let progress = leader.followers.iter().find(|follower| follower.id == member.id);
        let is_detected = member.node.as_mut().zip(progress).is_some_and(|(node, progress)| {
            node.check_rollback(leader.term, &leader.configuration, progress.matched)
        });
        if is_detected && !member.disk.has_lost_state() {
            let what = format!("{:?} reports a rollback, but has lost nothing", member.id);
            self.violation.get_or_insert(("no false rollback", what));
        }
        self.report
            .count(DETECTED_ROLLBACKS, u64::from(is_detected && member.disk.is_rolled_back()));
        is_detected
    }
}

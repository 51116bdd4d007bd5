//! Restores a member from an image of its disk, and lets members check for such a rollback.
//!
//! If no member with the lost entries is reachable, a vote of the restored member is a failure that
//! nothing can detect. Until it has noticed or caught up, the simulation therefore lets it take part
//! in elections only after such a member has reached it. Everything else is up to the code under test.

use std::{sync::Arc, time::Duration};

use raft::{Body, Entry, Message, Status};

use super::{
    disk::Image,
    faults::Fault,
    group::Group,
    member::{Evidence, Member},
};

/// The report's count of rollbacks.
pub(crate) const RESTORED_IMAGES: &str = "members restored from an image";
/// The report's count of rollbacks that led to a rebuild.
pub(crate) const DETECTED_ROLLBACKS: &str = "rollbacks detected";
/// The report's count of vote requests to or from a member that had not noticed its rollback.
pub(crate) const GUARDED_VOTES: &str = "vote requests with a restored member";
/// For how many election timeouts a peer's log must keep a restored member from a wrong vote.
const EVIDENCE_TIMEOUTS: u32 = 8;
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
            // Groups without images test plain Raft, whose faults the guard would hide.
            self.members.iter_mut().for_each(|member| member.is_guarded = true);
        }
    }

    /// Deletes the image, as when its machine is reinstalled.
    pub(crate) fn discard_image(&mut self) {
        self.image = None;
    }

    /// Crashes the member of the image, which then starts from it. Returns false if the group could
    /// not tolerate that now. Sometimes the leader crashes too. The membership must stay fixed until no member has lost state.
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
        // The most dangerous moment is when a third member lacks committed entries.
        let is_third_behind = status.followers.iter().any(|it| {
            it.id != self.members[member_index].id && it.voter && it.matched < status.commit
        });
        if is_third_behind || self.events.is_multiple_of(3) {
            self.crash(leader, Fault::Crash);
        }
        true
    }

    /// Returns whether `message` would let a member take part in an election after a rollback that
    /// it has no evidence of.
    pub(super) fn is_withheld(&self, message: &Message) -> bool {
        let ends = match message.body {
            // The receiver needs this request as evidence, and its reply binds nobody.
            Body::PreVote { .. } => [message.from; 2],
            Body::Vote { .. } | Body::TimeoutNow => [message.from, message.to],
            _ => return false,
        };
        let lacks_evidence = |member: &Member| match member.evidence {
            Evidence::PeerLog(at) => self.now > at + member.config.election_max * EVIDENCE_TIMEOUTS,
            Evidence::None | Evidence::Leader => true,
        };
        let mut members = self.members.iter().filter(|member| ends.contains(&member.id));
        members.any(|member| member.disk.is_rolled_back() && lacks_evidence(member))
    }

    /// Records what `message` shows to its receiver, if that was restored from an image.
    pub(super) fn record_evidence(&mut self, member_index: usize, message: &Message) {
        if matches!(message.body, Body::Vote { .. }) {
            let ends = [message.from, message.to];
            let is_restored = |it: &Member| ends.contains(&it.id) && it.disk.is_rolled_back();
            self.report.count(GUARDED_VOTES, self.members.iter().any(is_restored).into());
        }
        let member = &mut self.members[member_index];
        match (&message.body, member.evidence) {
            _ if member.node.is_none() => {}
            (Body::Append(_) | Body::Install(_), _) => member.evidence = Evidence::Leader,
            (Body::PreVote { last }, Evidence::None) if member.disk.is_loss_covered_by(*last) => {
                member.evidence = Evidence::PeerLog(self.now);
            }
            _ => {}
        }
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

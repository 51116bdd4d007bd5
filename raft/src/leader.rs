//! The leader role: appends, replicates and commits entries (sections 5.3, 5.4.2 and 8), and steps
//! down without a quorum (check-quorum; thesis, section 6.2).
//!
//! A leader only appends to its own log. `progress` decides what to send to each follower, `read`
//! serves reads, and `membership` changes the group.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::bug::Bug;
use crate::checkpoint_sender::{Action, ChunkRequest};
use crate::effect::{Effect, Refusal};
use crate::ids::{Index, MemberId, Round, Sequence, Ticket};
use crate::lease::Lease;
use crate::membership::Change;
use crate::message::{AppendReply, Entry, Outcome, Payload};
use crate::node::{Node, State};
use crate::progress::{LeaderView, Progress};
use crate::read::Reads;
use crate::transfer::Transfer;

/// The state that a node has only while it is the leader.
pub(crate) struct Leader {
    /// The index of the leader's first entry in this term.
    pub(crate) first: Index,
    /// The replication state of every other member.
    pub(crate) progress: BTreeMap<MemberId, Progress>,
    pub(crate) reads: Reads,
    /// The newest heartbeat round.
    pub(crate) round: Round,
    pub(crate) lease: Lease,
    /// The membership change in progress, if it was requested from this leader.
    pub(crate) change: Option<Change>,
    pub(crate) transfer: Option<Transfer>,
    /// Bytes of uncommitted entries in the log.
    pub(crate) uncommitted: usize,
    /// When the next heartbeat is due.
    next_heartbeat: Duration,
    /// Forces a message to every follower at the next `replicate`, if only a heartbeat.
    pub(crate) force_heartbeat: bool,
}

impl Leader {
    /// Returns the highest value that a quorum has reached, given this node's value `own`. Members
    /// that are rebuilding do not count.
    pub(crate) fn quorum_value<T: Ord + Default + Copy>(
        &self,
        node: &Node,
        own: T,
        value: impl Fn(&Progress) -> T,
    ) -> T {
        node.voters.quorum_value(|m| match self.progress.get(&m) {
            None => own,
            Some(progress) if progress.rebuilding.is_some() => T::default(),
            Some(progress) => value(progress),
        })
    }

    /// Returns the latest time by which a quorum was in contact, counting this node as of now.
    pub(crate) fn last_quorum_contact(&self, node: &Node) -> Duration {
        self.quorum_value(node, node.now, |p| p.last_contact)
    }

    pub(crate) fn deadline(&self, node: &Node) -> Option<Duration> {
        if self.progress.is_empty() {
            return None;
        }
        let quorum_deadline = self.last_quorum_contact(node) + node.config.election_max;
        let transfer = self.transfer.as_ref().map_or(Duration::MAX, |t| t.deadline);
        Some(self.next_heartbeat.min(quorum_deadline).min(transfer))
    }

    /// Starts a heartbeat round, which the next messages carry. `sent` is the raw clock reading.
    pub(crate) fn begin_round(&mut self, sent: Duration) -> Round {
        self.round = self.round.next();
        self.lease.begin(self.round, sent);
        self.round
    }

    /// Records a follower's reply to `round`, and returns its progress.
    pub(crate) fn record_reply(
        &mut self,
        from: MemberId,
        round: Round,
        now: Duration,
    ) -> Option<&mut Progress> {
        let newest = self.round;
        let progress = self.progress.get_mut(&from)?;
        progress.last_contact = now;
        progress.round = progress.round.max(round.min(newest));
        Some(progress)
    }
}

impl Node {
    /// Becomes the leader after winning an election.
    pub(crate) fn become_leader(&mut self) {
        let first = self.log.last().index.next();
        self.refuse_follower_reads(Some(self.config.id), true);
        self.state = State::Leader(Box::new(Leader {
            first,
            progress: BTreeMap::new(),
            reads: Reads::default(),
            round: Round::ZERO,
            lease: Lease::default(),
            change: None,
            transfer: None,
            uncommitted: self.log.bytes_between(self.commit, self.log.last().index),
            next_heartbeat: self.now + self.config.heartbeat,
            force_heartbeat: false,
        }));
        // A leader learns the commit index only by committing an entry of its own term (section 8).
        // The first entry of a log holds the initial configuration (thesis, 4.4), so that a member
        // that joins by log replication alone learns it too.
        let payload = match self.log.last().index {
            Index::ZERO => Payload::Configuration(self.group.clone()),
            _ => Payload::Noop,
        };
        self.log.append(Entry { index: first, term: self.hard.term, payload });
        self.vote_guard.set_caught_up();
        self.update_progress();
    }

    /// Updates the set of replicated followers to match the current configuration.
    pub(crate) fn update_progress(&mut self) {
        let me = self.config.id;
        let last = self.log.last().index;
        let (now, removal_deadline) = (self.now, self.now + self.config.election_max * 4);
        let mut members = self.log.configuration().1.members();
        members.retain(|id| *id != me);
        let members_since_commit =
            self.log.possible_configurations(self.commit).iter().flat_map(|(_, c)| c.members());
        let removed: Vec<MemberId> = members_since_commit.filter(|id| *id != me).collect();
        if let State::Leader(leader) = &mut self.state {
            leader.update_progress(&members, &removed, last, (now, removal_deadline));
        }
    }

    pub(crate) fn tick_leader(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        if self.now >= leader.last_quorum_contact(self) + self.config.election_max
            && !self.is_sole_voter()
        {
            self.become_follower(self.hard.term, None);
            return;
        }
        let (interval, now, sent) = (self.config.heartbeat, self.now, self.clock);
        if let State::Leader(leader) = &mut self.state
            && now >= leader.next_heartbeat
        {
            leader.next_heartbeat = now + interval;
            leader.force_heartbeat = true;
            leader.begin_round(sent);
            leader.progress.retain(|_, p| p.removal_deadline.is_none_or(|deadline| now < deadline));
        }
    }

    pub(crate) fn handle_append_reply(&mut self, from: MemberId, reply: &AppendReply) {
        if !self.track_rebuilding(from, reply.round, reply.rebuilding) {
            return;
        }
        let last = self.log.last().index;
        let State::Leader(leader) = &mut self.state else { return };
        // Such a rejection is late, or the follower has lost entries (see `rollback`). Resending
        // would not help, and a follower that accepts nothing must not keep this leader in office.
        if let Outcome::Rejected { prev, .. } = reply.outcome
            && leader.progress.get(&from).is_some_and(|progress| prev <= progress.matched)
        {
            return;
        }
        let Some(progress) = leader.record_reply(from, reply.round, self.now) else { return };
        match reply.outcome {
            Outcome::Accepted { matched } if matched <= last => {
                progress.handle_accepted(matched, self.log.base().index);
                self.maybe_commit();
            }
            Outcome::Accepted { .. } => {}
            Outcome::Rejected { prev, conflict } => {
                progress.handle_rejected(prev, conflict, &self.log);
            }
        }
        self.maybe_send_rebuilt(from);
        self.confirm_reads();
    }

    /// Commits the entries that are durable on a quorum, if the last one is of this term. Older
    /// entries commit only indirectly (section 5.4.2, figure 8).
    pub(crate) fn maybe_commit(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let own =
            if Bug::CountUnsynced.is_enabled() { self.log.last().index } else { self.log.stable() };
        let quorum_match = leader.quorum_value(self, own, |p| p.matched);
        let own_term =
            Bug::CommitOldTerm.is_enabled() || self.log.term(quorum_match) == Some(self.hard.term);
        if quorum_match > self.commit && own_term {
            let committed_bytes = self.log.bytes_between(self.commit, quorum_match);
            self.commit = quorum_match;
            if let State::Leader(leader) = &mut self.state {
                leader.uncommitted = leader.uncommitted.saturating_sub(committed_bytes);
            }
        }
    }

    /// Sends each follower whatever its progress allows.
    pub(crate) fn replicate(&mut self) {
        self.begin_reads();
        let State::Leader(leader) = &mut self.state else { return };
        let view = LeaderView {
            log: &self.log,
            now: self.now,
            commit: self.commit,
            round: leader.round,
            batch_bytes: self.config.batch_bytes,
            window: self.config.window,
            chunk_bytes: self.config.chunk_bytes,
            chunk_window: self.config.chunk_window,
            chunk_timeout: self.config.election_max,
        };
        let force_heartbeat = std::mem::take(&mut leader.force_heartbeat);
        let mut steps = Vec::new();
        for (to, progress) in &mut leader.progress {
            let mut sent_any = false;
            while let Some(next) = progress.next_action(&view) {
                sent_any |= matches!(next, Action::Send(_));
                steps.push((*to, next));
            }
            if force_heartbeat && !sent_any {
                steps.extend(progress.heartbeat(&view).map(|body| (*to, Action::Send(body))));
            }
        }
        for (to, next) in steps {
            match next {
                // A leader's messages depend only on its term and vote, which are already durable.
                Action::Send(body) => self.send(to, body, Sequence::ZERO),
                Action::Read(ChunkRequest { checkpoint, offset, limit }) => {
                    self.outbox.push(Effect::ReadChunk { to, checkpoint, offset, limit });
                }
            }
        }
        self.confirm_reads();
    }

    /// Sends the commit index to all followers.
    pub(crate) fn send_commit(&mut self) {
        if let State::Leader(leader) = &mut self.state {
            leader.force_heartbeat = true;
        }
        self.replicate();
    }

    /// Appends a command to the log, or refuses it.
    pub(crate) fn propose(&mut self, ticket: Ticket, command: Bytes) {
        let payload = Payload::Command(command);
        let index = self.log.last().index.next();
        let entry = Entry { index, term: self.hard.term, payload };
        if let Err(why) = self.admit(&entry) {
            let leader = self.leader();
            self.outbox.push(Effect::ProposalRefused { ticket, leader, why });
            return;
        }
        let term = entry.term;
        self.log.append(entry);
        self.outbox.push(Effect::Accepted { ticket, index, term });
    }

    /// Applies flow control to a proposal. The limit on uncommitted bytes always admits the first
    /// entry, however large.
    fn admit(&mut self, entry: &Entry) -> Result<(), Refusal> {
        let State::Leader(leader) = &mut self.state else { return Err(Refusal::NotLeader) };
        if leader.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        let waiting = leader.uncommitted.saturating_add(entry.size());
        let full = leader.uncommitted > 0 && waiting > self.config.uncommitted_bytes;
        if full || self.log.bytes() > self.config.log_bytes {
            return Err(Refusal::Busy);
        }
        leader.uncommitted = waiting;
        Ok(())
    }
}

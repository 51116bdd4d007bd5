//! Checkpoints (Raft snapshots): compacting the local log, and catching up a lagging follower.
//!
//! Follows section 7, with chunks as in figure 13. The node never holds a checkpoint's bytes: the
//! leader asks its driver to read each chunk, and the follower hands each chunk to its driver to
//! write.

use crate::bug::Bug;
use crate::checkpoint_receiver::{CheckpointReceiver, ChunkResult};
use crate::effect::Effect;
use crate::ids::{Index, MemberId, Round, Sequence};
use crate::message::{Body, Checkpoint, Chunk, Install, InstallReply, Outcome};
use crate::node::{Node, State};

impl Node {
    /// Compacts the log after the driver has made a checkpoint durable.
    pub(crate) fn checkpoint_taken(&mut self, checkpoint: Checkpoint) {
        let last = checkpoint.last;
        let known = self.log.checkpointed();
        if last.index > self.applied || last.index <= known || !self.log.has(last) {
            return;
        }
        let mut keep = Index(last.index.0.saturating_sub(self.config.keep));
        if let State::Leader(leader) = &self.state {
            // Keep the entries after a checkpoint that is being sent: the follower needs them next.
            let sending =
                leader.progress.values().filter_map(|p| p.active_transfer_index(self.now));
            keep = sending.min().unwrap_or(keep).min(keep);
        }
        let base = self.log.checkpoint_taken(checkpoint, keep, self.config.keep_bytes);
        if let Some(base) = base {
            self.outbox.push(Effect::Trim(base));
        }
    }

    /// Handles one chunk of InstallSnapshot.
    pub(crate) fn handle_install(&mut self, from: MemberId, install: Install) {
        let Install { chunk, round } = install;
        let valid = chunk.checkpoint.configuration.check().is_ok();
        if !valid
            || chunk.checkpoint.last.term > self.hard.term
            || !self.record_leader_contact(from)
        {
            return;
        }
        let checkpoint = chunk.checkpoint.clone();
        if self.check_covered(&checkpoint) {
            return self.acknowledge_checkpoint(from, round, checkpoint.last.index);
        }
        let term = self.hard.term;
        if self.incoming.as_ref().is_none_or(|i| i.is_superseded_by(&checkpoint, term)) {
            self.incoming = Some(CheckpointReceiver::new(checkpoint.clone(), term));
        }
        let sequence = self.outbox.persist_for(true);
        let Some(incoming) = &mut self.incoming else { return };
        let again = match incoming.receive(chunk, term, sequence) {
            ChunkResult::Superseded => return,
            ChunkResult::Accepted => false,
            ChunkResult::OutOfOrder => true,
        };
        let received = incoming.received();
        self.send_install_reply(from, round, &checkpoint, received, again);
    }

    /// Returns whether the local log already covers `checkpoint`, and advances the commit index to
    /// it if so. Later entries may be committed and must be retained (section 7).
    fn check_covered(&mut self, checkpoint: &Checkpoint) -> bool {
        if self.log.has(checkpoint.last) && !Bug::ForgetTail.is_enabled() {
            self.commit = self.commit.max(checkpoint.last.index);
        }
        let covered = checkpoint.last.index <= self.commit && !Bug::OlderCheckpoint.is_enabled();
        if covered && self.incoming.as_ref().is_some_and(|i| i.checkpoint == *checkpoint) {
            self.incoming = None;
        }
        covered
    }

    fn acknowledge_checkpoint(&mut self, to: MemberId, round: Round, matched: Index) {
        let outcome = Outcome::Accepted { matched };
        if let State::Follower(follower) = &mut self.state {
            follower.track_missing(&outcome, self.log.last().index);
        }
        // This reply acknowledges the whole checkpoint, so it waits until all state is durable.
        self.send_reply(to, round, outcome, self.persist_for_all());
    }

    fn send_install_reply(
        &mut self,
        to: MemberId,
        round: Round,
        checkpoint: &Checkpoint,
        received: u64,
        again: bool,
    ) {
        let (last, digest) = (checkpoint.last, checkpoint.digest);
        let reply = InstallReply { round, last, digest, received, again };
        self.send(to, Body::InstallReply(reply), self.persist_for_all());
    }

    /// Installs the incoming checkpoint if its last chunk has become durable.
    pub(crate) fn finish_install(&mut self) {
        let last_persist = self.incoming.as_ref().and_then(CheckpointReceiver::last_persist);
        if !last_persist.is_some_and(|sequence| self.outbox.is_done(sequence)) {
            return;
        }
        let Some(CheckpointReceiver { checkpoint, .. }) = self.incoming.take() else { return };
        let last = checkpoint.last;
        if !self.check_covered(&checkpoint) {
            self.log.reset(checkpoint.clone());
            self.commit = last.index;
            self.applied = last.index;
            self.reconfigure();
            self.restoring = self.persist_for_all();
            let early = Bug::RestoreEarly.is_enabled();
            let after = if early { Sequence::ZERO } else { self.restoring };
            self.outbox.hold(after, Effect::Restore(checkpoint));
        }
        if let State::Follower(follower) = &self.state
            && let Some(leader) = follower.leader
        {
            // Every leader has the committed entries, so this reply is valid for any leader. Round
            // zero is harmless because it confirms no read or lease.
            self.acknowledge_checkpoint(leader, Round::ZERO, last.index);
        }
    }

    /// Restarts the transfer after the driver found a digest mismatch.
    pub(crate) fn checkpoint_damaged(&mut self, checkpoint: &Checkpoint) {
        let Some(incoming) = self.incoming.as_mut().filter(|i| i.checkpoint == *checkpoint) else {
            return;
        };
        incoming.restart();
        if let State::Follower(follower) = &self.state
            && let Some(leader) = follower.leader
        {
            self.send_install_reply(leader, Round::ZERO, checkpoint, 0, true);
        }
    }

    pub(crate) fn handle_install_reply(&mut self, from: MemberId, reply: &InstallReply) {
        let now = self.now;
        let State::Leader(leader) = &mut self.state else { return };
        let Some(progress) = leader.record_reply(from, reply.round, now) else { return };
        progress.handle_install_reply(reply, now);
        self.confirm_reads();
    }

    /// Sends a chunk that the driver has read, if the follower still needs it.
    pub(crate) fn chunk_read(&mut self, to: MemberId, chunk: Chunk) {
        let State::Leader(leader) = &mut self.state else { return };
        let round = leader.round;
        if leader.progress.get_mut(&to).is_some_and(|p| p.needs_chunk(&chunk)) {
            self.send(to, Body::Install(Install { chunk, round }), Sequence::ZERO);
        }
    }

    /// Switches a transfer to the newest checkpoint after the driver lost `checkpoint`.
    pub(crate) fn chunk_gone(&mut self, to: MemberId, checkpoint: &Checkpoint) {
        let State::Leader(leader) = &mut self.state else { return };
        let newest = self.log.checkpoint();
        if let Some(progress) = leader.progress.get_mut(&to) {
            progress.replace_lost_checkpoint(checkpoint, newest, self.now);
        }
    }
}

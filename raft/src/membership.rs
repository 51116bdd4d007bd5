//! Membership changes by joint consensus (section 6).
//!
//! New voters first catch up as learners, in rounds (thesis, section 4.2.1). The group then enters
//! a joint configuration, and finally the new one. One change runs at a time. Each configuration
//! commits before the next is appended, and none is appended before the leader has committed an
//! entry of its own term. A leader that is being removed leads, without counting itself, until the
//! new configuration commits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::bug::Bug;
use crate::configuration::Configuration;
use crate::effect::{Effect, Refusal};
use crate::ids::{Index, MemberId, Sequence, Ticket};
use crate::leader::Leader;
use crate::message::{Body, Entry, Payload};
use crate::node::{Node, State};
use crate::progress::Progress;
use crate::quorum::Voters;

/// A membership change that was requested from this leader.
pub(crate) struct Change {
    ticket: Ticket,
    target: Configuration,
    stage: Stage,
}

enum Stage {
    /// New voters are catching up as learners. If one fails, `before` is restored.
    CatchUp { catch_ups: BTreeMap<MemberId, CatchUp>, before: Arc<Configuration> },
    /// A new voter failed to catch up and is being removed again.
    Aborting(Refusal),
    /// The joint or the target configuration has been appended.
    Committing,
}

/// The catch-up of one new voter. Each round replicates up to the last index at the round's start.
#[derive(Clone, Copy)]
struct CatchUp {
    /// The index that ends the current round.
    goal: Index,
    round_start: Duration,
    rounds: u32,
    /// The match index and checkpoint bytes at the last progress.
    reached: (Index, u64),
    progressed_at: Duration,
}

enum CatchUpState {
    Running,
    Done,
    Failed,
}

impl CatchUp {
    fn new(last: Index, now: Duration) -> Self {
        Self {
            goal: last,
            round_start: now,
            rounds: 1,
            reached: (Index::ZERO, 0),
            progressed_at: now,
        }
    }

    fn update(&mut self, progress: &Progress, last: Index, node: &Node) -> CatchUpState {
        let now = node.now;
        let current = (progress.matched, progress.transfer_progress().map_or(0, |(done, _)| done));
        if current > self.reached {
            self.reached = current;
            self.progressed_at = now;
        }
        if progress.matched >= self.goal && progress.rebuilding.is_none() {
            if now <= self.round_start + node.config.election_min {
                return CatchUpState::Done;
            }
            if self.rounds >= node.config.catch_up_rounds {
                return CatchUpState::Failed;
            }
            self.rounds += 1;
            (self.goal, self.round_start) = (last, now);
        }
        if now >= self.progressed_at + node.config.catch_up_patience {
            return CatchUpState::Failed;
        }
        CatchUpState::Running
    }
}

impl Node {
    /// Starts a change to `target`, or refuses it.
    pub(crate) fn handle_change(&mut self, ticket: Ticket, mut target: Configuration) {
        for list in [&mut target.voters, &mut target.outgoing, &mut target.learners] {
            list.sort_unstable();
        }
        let (leader, begun) = (self.leader(), self.begin_change(ticket, target));
        if let Err(why) = begun {
            self.outbox.push(Effect::ChangeRefused { ticket, leader, why });
        }
    }

    fn begin_change(&mut self, ticket: Ticket, target: Configuration) -> Result<(), Refusal> {
        let State::Leader(leader) = &self.state else { return Err(Refusal::NotLeader) };
        let (configured, current) = self.log.configuration().clone();
        if leader.transfer.is_some() {
            return Err(Refusal::Transferring);
        } else if self.commit < leader.first {
            // Before its first commit, a leader's change could overlap one that an earlier leader
            // began (Ongaro's 2015 correction to the single-server algorithm).
            return Err(Refusal::NotReady);
        } else if leader.change.is_some() || configured > self.commit || current.is_joint() {
            return Err(Refusal::Changing);
        } else if target.is_joint() {
            return Err(Refusal::Invalid("the target configuration must not be joint"));
        }
        target.check().map_err(Refusal::Invalid)?;
        // A rebuild needs a quorum without its member, so such a change could never commit.
        let is_rebuilding_voter = |id: MemberId| {
            current.votes(id) && leader.progress.get(&id).is_some_and(|p| p.rebuilding.is_some())
        };
        if !Voters::new(&target).has_quorum(|id| !is_rebuilding_voter(id)) {
            return Err(Refusal::Invalid("the new voters have no majority until one is rebuilt"));
        }
        let new = target.voters.iter().copied().filter(|id| !current.votes(*id));
        let new: Vec<MemberId> = new.collect();
        let mut stage = Stage::Committing;
        if !new.is_empty() {
            let mut with_learners = (*current).clone();
            with_learners.learners.extend(new.iter().filter(|id| !current.contains(**id)));
            with_learners.learners.sort_unstable();
            with_learners.check().map_err(Refusal::Invalid)?;
            if with_learners != *current {
                self.append_configuration(with_learners);
            }
            let last = self.log.last().index;
            let catch_ups = new.iter().map(|id| (*id, CatchUp::new(last, self.now))).collect();
            stage = Stage::CatchUp { catch_ups, before: current };
        } else if target != *current {
            self.append_transition(&target);
        }
        if let State::Leader(leader) = &mut self.state {
            leader.change = Some(Change { ticket, target, stage });
        }
        Ok(())
    }

    /// Appends the next configuration towards `target`: a joint one, unless the voters are
    /// unchanged.
    fn append_transition(&mut self, target: &Configuration) {
        let current = self.log.configuration().1.clone();
        let mut next = target.clone();
        if next.voters != current.voters && !Bug::NoJoint.is_enabled() {
            next.outgoing.clone_from(&current.voters);
        }
        self.append_configuration(next);
    }

    /// Appends a configuration, which takes effect immediately.
    fn append_configuration(&mut self, configuration: Configuration) {
        let (index, term) = (self.log.last().index.next(), self.hard.term);
        let payload = Payload::Configuration(Arc::new(configuration));
        self.log.append(Entry { index, term, payload });
        self.reconfigure();
    }

    /// Advances a change, whether this leader started it or found it in the log.
    pub(crate) fn advance_change(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let (configured, current) = self.log.configuration().clone();
        let early = Bug::LeaveJointEarly.is_enabled() && current.is_joint();
        if (configured > self.commit && !early) || self.commit < leader.first {
            return;
        }
        if current.is_joint() {
            // The joint configuration is committed, so the old majority is no longer needed.
            let Configuration { voters, learners, .. } = (*current).clone();
            self.append_configuration(Configuration {
                voters,
                learners,
                ..Configuration::default()
            });
            return;
        }
        self.advance_own_change(configured, &current);
        if !current.votes(self.config.id) && *self.log.configuration() == (configured, current) {
            self.step_down_after_removal();
        }
    }

    fn advance_own_change(&mut self, configured: Index, current: &Arc<Configuration>) {
        let State::Leader(leader) = &mut self.state else { return };
        let Some(mut change) = leader.change.take() else { return };
        let ticket = change.ticket;
        match &mut change.stage {
            Stage::Committing if change.target == **current => {
                self.outbox.push(Effect::Changed { ticket, index: configured });
                return;
            }
            Stage::Committing => {}
            Stage::Aborting(why) => {
                let (leader, why) = (Some(self.config.id), *why);
                self.outbox.push(Effect::ChangeRefused { ticket, leader, why });
                return;
            }
            Stage::CatchUp { catch_ups, before } => match self.check_catch_up(catch_ups) {
                Some(Ok(())) => {
                    self.append_transition(&change.target);
                    change.stage = Stage::Committing;
                }
                Some(Err(id)) => {
                    if before != current {
                        self.append_configuration((**before).clone());
                    }
                    change.stage = Stage::Aborting(Refusal::Behind(id));
                }
                None => {}
            },
        }
        if let State::Leader(leader) = &mut self.state {
            leader.change = Some(change);
        }
    }

    /// Returns `Ok` once all new voters have caught up, or the first one that has failed.
    fn check_catch_up(
        &self,
        catch_ups: &mut BTreeMap<MemberId, CatchUp>,
    ) -> Option<Result<(), MemberId>> {
        let State::Leader(leader) = &self.state else { return None };
        let last = self.log.last().index;
        let mut all = true;
        for (id, catch_up) in catch_ups {
            match leader.progress.get(id).map(|p| catch_up.update(p, last, self)) {
                Some(CatchUpState::Done) => {}
                Some(CatchUpState::Running) => all = false,
                Some(CatchUpState::Failed) | None => return Some(Err(*id)),
            }
        }
        all.then_some(Ok(()))
    }

    /// Steps down after committing a configuration in which this leader does not vote.
    fn step_down_after_removal(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let voters = leader.progress.iter().filter(|(id, _)| self.voters.contains(**id));
        let next = voters.max_by_key(|(_, p)| p.matched).map(|(id, _)| *id);
        self.send_commit();
        if let Some(to) = next {
            // Spares the group an election timeout.
            self.send(to, Body::TimeoutNow, Sequence::ZERO);
        }
        self.become_follower(self.hard.term, None);
    }
}

/// Membership according to this node's log.
impl Node {
    /// Returns whether this node is a quorum by itself.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.voters.is_sole_voter(self.config.id) && !self.hard.rebuilding
    }

    /// Returns whether this member votes in a configuration that can still take effect. A member
    /// that is being removed may be the only one whose log can win an election (thesis, 4.2.2).
    pub(crate) fn may_campaign(&self) -> bool {
        let possible = self.log.possible_configurations(self.commit);
        !self.hard.rebuilding && possible.iter().any(|(_, c)| c.votes(self.config.id))
    }

    /// Returns whether `id` belongs to a configuration that can still take effect.
    pub(crate) fn is_member(&self, id: MemberId) -> bool {
        self.log.possible_configurations(self.commit).iter().any(|(_, c)| c.contains(id))
    }

    /// Adopts the log's current configuration. Must be called after the log changes.
    pub(crate) fn reconfigure(&mut self) {
        let configuration = &self.log.configuration().1;
        // Compare by identity, not by index: another configuration may replace a truncated one.
        if !Arc::ptr_eq(configuration, &self.group) {
            self.group = configuration.clone();
            self.voters = Voters::new(configuration);
            self.sole_voter_since = None;
            self.update_progress();
        }
    }
}

impl Leader {
    /// Starts tracking new members. Removed members stay tracked until `removal_deadline`, so that
    /// they learn of their removal.
    pub(crate) fn update_progress(
        &mut self,
        members: &[MemberId],
        removed: &[MemberId],
        last: Index,
        (now, removal_deadline): (Duration, Duration),
    ) {
        for id in members.iter().chain(removed) {
            self.progress.entry(*id).or_insert_with(|| Progress::new(last, now));
        }
        for (id, progress) in &mut self.progress {
            let stays = members.contains(id);
            progress.removal_deadline =
                if stays { None } else { progress.removal_deadline.or(Some(removal_deadline)) };
        }
    }

    /// Drops the change in progress and returns its ticket.
    pub(crate) fn abandon_change(&mut self) -> Option<Ticket> {
        self.change.take().map(|change| change.ticket)
    }
}

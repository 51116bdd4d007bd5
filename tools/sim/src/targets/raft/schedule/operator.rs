//! A simulated operator that transfers leadership and changes the membership at random times.

use raft::{Configuration, Event, MemberId};

use super::{Actor, Schedule};

/// The maximum number of voters in a generated configuration.
const MAX_VOTERS: usize = 5;

impl Schedule {
    /// Sends one administrative request to the presumed leader and schedules the next.
    pub(super) fn send_admin_request(&mut self) {
        if self.healed.is_some() {
            return;
        }
        let next = self.group.now + self.rng.millis(30, 500);
        self.group.at(next, Actor::Operator);
        let member_index = self.group.hint;
        let member = &self.group.members[member_index];
        if member.node.is_none() || member.paused > self.group.now {
            return;
        }
        let ticket = self.next_ticket();
        let event = if self.rng.chance(40) {
            let to = MemberId(self.rng.between(1, self.group.members.len() as u64 + 1));
            Event::Transfer { ticket, to }
        } else {
            Event::Change { ticket, target: self.random_configuration(member_index) }
        };
        self.group.step(member_index, event);
    }

    /// Generates a configuration that is close to the member's current one, or entirely random.
    fn random_configuration(&mut self, member_index: usize) -> Configuration {
        let known = self.group.statuses[member_index].as_ref().map(|s| s.configuration.clone());
        let mut target = Configuration::default();
        let random = self.rng.chance(40);
        for id in (1..=self.group.members.len() as u64).map(MemberId) {
            let now = known.as_ref().map(|c| (c.voters.contains(&id), c.learners.contains(&id)));
            let stays = !random && self.rng.chance(75);
            let (votes, learns) =
                now.filter(|_| stays).unwrap_or_else(|| (self.rng.chance(55), self.rng.chance(40)));
            if votes && target.voters.len() < MAX_VOTERS {
                target.voters.push(id);
            } else if learns {
                target.learners.push(id);
            }
        }
        if target.voters.is_empty() {
            let id = MemberId(member_index as u64 + 1);
            target.learners.retain(|l| *l != id);
            target.voters.push(id);
        }
        target
    }
}

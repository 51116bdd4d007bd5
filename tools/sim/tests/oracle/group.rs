//! A group of members of one implementation, with messages delivered in lockstep rounds.

use std::collections::{BTreeMap, BTreeSet};

use crate::member::{Change, Core, ELECTION_MAX, ELECTION_MIN, HEARTBEAT, View};

/// One step of a schedule. All resulting messages are delivered before the next step.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    /// The election timers of these members expire at the same time.
    Campaign(Vec<u64>),
    /// All followers' leader leases expire, and then this member's election timer does.
    ExpireAndCampaign(u64),
    /// This member receives commands.
    Propose(u64, Vec<u64>),
    /// A member takes a checkpoint.
    Checkpoint(u64),
    /// A client reads at this member; the second number identifies the read.
    Read(u64, u64),
    /// Messages from the first to the second are lost from now on.
    Cut(Vec<(u64, u64)>),
    /// All links work again.
    Heal,
    /// A member restarts and waits until it may vote again.
    Restart(u64),
    /// A member restarts without that wait.
    Reboot(u64),
    /// The first member transfers leadership to the second.
    Transfer(u64, u64),
    /// This leader changes the membership. A removed member is then disconnected permanently.
    Change(u64, Change),
    /// This leader completes two heartbeat rounds.
    Heartbeat(u64),
    /// Two election timeouts pass, during which leaders send heartbeats.
    Wait,
}

/// The members and the state of their links.
pub(crate) struct Group<C> {
    members: BTreeMap<u64, C>,
    cut: BTreeSet<(u64, u64)>,
    gone: BTreeSet<u64>,
    pub(crate) delivered: u64,
}

impl<C: Core> Group<C> {
    /// Creates voters 1 to `count`, and `spare` members that can join later.
    pub(crate) fn new(count: u64, spare: u64) -> Self {
        let voters: Vec<u64> = (1..=count).collect();
        let members = (1..=count + spare).map(|id| (id, C::new(id, &voters))).collect();
        Self { members, cut: BTreeSet::new(), gone: BTreeSet::new(), delivered: 0 }
    }

    pub(crate) fn view(&self, id: u64) -> View {
        self.members[&id].view()
    }

    pub(crate) fn views(&self) -> BTreeMap<u64, View> {
        let present = self.members.iter().filter(|(id, _)| !self.gone.contains(id));
        present.map(|(id, member)| (*id, member.view())).collect()
    }

    /// Returns whether messages pass in both directions.
    pub(crate) fn linked(&self, a: u64, b: u64) -> bool {
        !self.lost(a, b) && !self.lost(b, a)
    }

    /// Returns whether messages pass from `from` to `to` but not back.
    pub(crate) fn one_way(&self, from: u64, to: u64) -> bool {
        !self.lost(from, to) && self.lost(to, from)
    }

    fn lost(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to)) || self.gone.contains(&from) || self.gone.contains(&to)
    }

    fn at(&mut self, id: u64) -> &mut C {
        self.members.get_mut(&id).unwrap()
    }

    fn ticks(&mut self, id: u64, ticks: u64) {
        for _ in 0..ticks {
            self.at(id).tick();
        }
    }

    pub(crate) fn run(&mut self, op: &Op) {
        match op {
            Op::Campaign(ids) => {
                for id in ids {
                    self.ticks(*id, ELECTION_MAX);
                    self.at(*id).campaign();
                }
            }
            Op::ExpireAndCampaign(id) => {
                let views = self.views();
                for (other, _) in views.iter().filter(|(_, view)| !view.leads) {
                    self.ticks(*other, ELECTION_MIN + 1);
                }
                return self.run(&Op::Campaign(vec![*id]));
            }
            Op::Propose(id, commands) => {
                commands.iter().for_each(|command| self.at(*id).propose(*command));
            }
            Op::Checkpoint(id) => self.at(*id).checkpoint(),
            Op::Read(id, number) => self.at(*id).read(*number),
            Op::Cut(links) => self.cut.extend(links),
            Op::Heal => self.cut.clear(),
            Op::Reboot(id) => self.at(*id).restart(),
            Op::Restart(id) => {
                self.at(*id).restart();
                self.ticks(*id, ELECTION_MIN + 1);
            }
            Op::Transfer(from, to) => self.at(*from).transfer(*to),
            Op::Change(leader, change) => {
                self.at(*leader).change(*change);
                self.deliver();
                self.run(&Op::Heartbeat(*leader));
                if let Change::Remove(id) = change {
                    self.gone.insert(*id);
                }
            }
            Op::Heartbeat(leader) => {
                for _ in 0..2 {
                    self.ticks(*leader, HEARTBEAT);
                    self.deliver();
                }
            }
            Op::Wait => {
                for _ in 0..ELECTION_MAX * 2 {
                    let ids: Vec<u64> = self.members.keys().copied().collect();
                    ids.into_iter().for_each(|id| self.at(id).tick());
                    self.deliver();
                }
            }
        }
        self.deliver();
    }

    /// Delivers messages in rounds until none is left.
    fn deliver(&mut self) {
        for _ in 0..1000 {
            let mut messages = Vec::new();
            for (from, member) in &mut self.members {
                messages.extend(
                    member.process_ready().into_iter().map(|(to, message)| (*from, to, message)),
                );
            }
            if messages.is_empty() {
                return;
            }
            messages
                .retain(|(from, to, _)| !self.lost(*from, *to) && self.members.contains_key(to));
            for (_, to, message) in messages {
                self.delivered += 1;
                self.at(to).take(message);
            }
        }
        panic!("messages are still flowing after 1000 rounds");
    }
}

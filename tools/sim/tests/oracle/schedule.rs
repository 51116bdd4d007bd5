//! Generates a schedule from a seed, and compares the implementations after each step.

use std::collections::{BTreeMap, BTreeSet};

use sim::runtime::rng::Rng;

use crate::{
    group::{Group, Op},
    member::{Change, View},
    ours::Ours,
    theirs::Theirs,
};

/// The number of steps per schedule.
const STEPS: usize = 60;

/// Counts the cases that schedules exercised.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) steps: u64,
    pub(crate) delivered: u64,
    pub(crate) terms: u64,
    pub(crate) committed: u64,
    /// Entries that a later leader overwrote.
    pub(crate) replaced: u64,
    /// Leaders that stepped down because they lost their majority.
    pub(crate) lost_quorum: u64,
    pub(crate) transferred: u64,
    pub(crate) changed: u64,
    /// Checkpoints taken.
    pub(crate) checkpoints: u64,
    /// Checkpoints installed on followers.
    pub(crate) restored: u64,
    /// Reads answered by leaders and by followers.
    pub(crate) read: [u64; 2],
    /// Elections that the candidate lost.
    pub(crate) refused: u64,
}

impl Coverage {
    pub(crate) fn add(&mut self, other: &Self) {
        self.steps += other.steps;
        self.delivered += other.delivered;
        self.terms += other.terms;
        self.committed += other.committed;
        self.replaced += other.replaced;
        self.lost_quorum += other.lost_quorum;
        self.transferred += other.transferred;
        self.changed += other.changed;
        self.checkpoints += other.checkpoints;
        self.restored += other.restored;
        self.read[0] += other.read[0];
        self.read[1] += other.read[1];
        self.refused += other.refused;
    }
}

/// Both groups, and the state needed to choose the next step.
struct Pair {
    ours: Group<Ours>,
    theirs: Group<Theirs>,
    /// Members that have not heard from a leader since their restart.
    restarted: BTreeSet<u64>,
    /// Members that received from a leader over a one-way link and have not been heard since.
    unheard: BTreeSet<u64>,
    spare: BTreeSet<u64>,
    cut: bool,
    commands: u64,
    coverage: Coverage,
}

/// Runs the schedule of `seed` on both implementations.
///
/// # Errors
/// The first difference and the steps that led to it.
pub(crate) fn run(seed: u64) -> Result<Coverage, String> {
    let mut rng = Rng::new(seed);
    let count = if rng.chance(50) { 3 } else { 5 };
    let mut pair = Pair {
        ours: Group::new(count, 2),
        theirs: Group::new(count, 2),
        restarted: BTreeSet::new(),
        unheard: BTreeSet::new(),
        spare: BTreeSet::from([count + 1, count + 2]),
        cut: false,
        commands: 0,
        coverage: Coverage::default(),
    };
    let mut steps_taken = Vec::new();
    for _ in 0..STEPS {
        let Some(op) = pair.choose(&mut rng) else { continue };
        steps_taken.push(op.clone());
        pair.step(&op).map_err(|why| {
            let last = steps_taken.iter().rev().take(12).rev();
            format!("{why}\nafter: {:#?}", last.map(|op| format!("{op:?}")).collect::<Vec<_>>())
        })?;
    }
    pair.coverage.delivered = pair.ours.delivered + pair.theirs.delivered;
    let views = pair.ours.views();
    pair.coverage.terms = views.values().map(|view| view.term).max().unwrap_or_default();
    pair.coverage.committed = views.values().map(|view| view.commit).max().unwrap_or_default();
    Ok(pair.coverage)
}

impl Pair {
    /// Returns the leader with the highest term, if it is connected to a majority.
    fn leader(&self) -> Option<(u64, View)> {
        let views = self.ours.views();
        let newest = views.into_iter().filter(|(_, v)| v.leads).max_by_key(|(_, v)| v.term)?;
        let (id, view) = &newest;
        let connected =
            view.voters.iter().filter(|v| **v == *id || self.ours.linked(*id, **v)).count();
        (connected * 2 > view.voters.len()).then_some(newest)
    }

    fn choose(&mut self, rng: &mut Rng) -> Option<Op> {
        let views = self.ours.views();
        let ids: Vec<u64> = views.keys().copied().filter(|id| !self.spare.contains(id)).collect();
        let voters: Vec<u64> =
            ids.iter().copied().filter(|id| views[id].voters.contains(id)).collect();
        let leads: Vec<u64> = ids.iter().copied().filter(|id| views[id].leads).collect();
        let any = voters[rng.pick(voters.len())];
        let other = voters[rng.pick(voters.len())];
        // See `differences`: avoid a pre-vote for the voter's current term.
        let equal = |id: &u64| views.values().any(|view| view.term == views[id].term + 1);
        let op = match rng.between(0, 100) {
            0..30 if !leads.is_empty() => {
                let commands = (0..rng.between(1, 4)).map(|_| self.command()).collect();
                Op::Propose(leads[rng.pick(leads.len())], commands)
            }
            0..45 if !views[&any].leads => Op::ExpireAndCampaign(any),
            45..50 if !views[&any].leads => Op::Campaign(vec![any]),
            50..54 if any != other && !views[&any].leads && !views[&other].leads => {
                Op::Campaign(vec![any, other])
            }
            54..66 if !self.cut => Op::Cut(links(&ids, rng)),
            54..74 => Op::Heal,
            74..80 => Op::Restart(ids[rng.pick(ids.len())]),
            80..86 => {
                let (leader, view) = self.leader()?;
                let to = view.voters[rng.pick(view.voters.len())];
                (to != leader).then_some(Op::Transfer(leader, to))?
            }
            86..92 => self.change(rng)?,
            92..95 => self.read(rng)?,
            95..98 => self.checkpoint(&views, any)?,
            _ => Op::Wait,
        };
        match &op {
            Op::Campaign(ids) if ids.iter().any(equal) => None,
            Op::ExpireAndCampaign(id) if equal(id) => None,
            _ => Some(op),
        }
    }

    fn command(&mut self) -> u64 {
        self.commands += 1;
        self.commands
    }

    /// Checkpoints a member that has applied the same commands in both implementations. One-way
    /// links are avoided: over those the oracle sends a whole checkpoint, whereas ours first asks
    /// how much the follower has.
    fn checkpoint(&self, views: &BTreeMap<u64, View>, id: u64) -> Option<Op> {
        let one_way = |(a, b): (&u64, &u64)| self.ours.one_way(*a, *b);
        let has_one_way_link = views.keys().any(|a| views.keys().any(|b| one_way((a, b))));
        let same_applied = views[&id].applied == self.theirs.view(id).applied;
        (!has_one_way_link
            && same_applied
            && !self.restarted.contains(&id)
            && !self.unheard.contains(&id))
        .then_some(Op::Checkpoint(id))
    }

    /// Reads at a member that is connected to the leader.
    fn read(&mut self, rng: &mut Rng) -> Option<Op> {
        let (leader, view) = self.leader()?;
        let connected = |id: &u64| *id == leader || self.ours.linked(leader, *id);
        let connected: Vec<u64> = view.voters.iter().copied().filter(connected).collect();
        Some(Op::Read(connected[rng.pick(connected.len())], self.command()))
    }

    /// Changes the membership, if no link is cut and no change is in progress.
    fn change(&mut self, rng: &mut Rng) -> Option<Op> {
        let (leader, view) = self.leader()?;
        if self.cut || view.joint {
            return None;
        }
        let spare = self.spare.first().copied();
        let change = match (view.learners.first(), spare) {
            (Some(learner), _) => Change::Promote(*learner),
            (None, Some(id)) if rng.chance(50) => Change::Learner(id),
            _ if view.voters.len() > 3 => {
                let others: Vec<u64> =
                    view.voters.iter().copied().filter(|id| *id != leader).collect();
                Change::Remove(others[rng.pick(others.len())])
            }
            _ => return None,
        };
        Some(Op::Change(leader, change))
    }

    fn step(&mut self, op: &Op) -> Result<(), String> {
        let before = self.ours.views();
        let mut ops = vec![op.clone()];
        match op {
            Op::Change(_, Change::Learner(id)) => {
                self.spare.remove(id);
            }
            Op::Restart(id) => {
                self.restarted.insert(*id);
            }
            Op::Cut(_) => self.cut = true,
            Op::Heal => {
                self.cut = false;
                ops.push(Op::Wait);
            }
            Op::Transfer(..) => ops.push(Op::Wait),
            _ => {}
        }
        for op in &ops {
            self.ours.run(op);
            self.theirs.run(op);
        }
        let leader = self.leader();
        if let Some((id, _)) = &leader {
            self.ours.run(&Op::Heartbeat(*id));
            self.theirs.run(&Op::Heartbeat(*id));
        }
        self.count(op, &before);
        self.compare(leader.map(|(id, _)| id))
    }

    fn count(&mut self, op: &Op, before: &BTreeMap<u64, View>) {
        let after = self.ours.views();
        let coverage = &mut self.coverage;
        coverage.steps += 1;
        for (id, old) in before {
            let Some(new) = after.get(id) else { continue };
            let (was, is) = (old.common_log(new), new.common_log(old));
            let kept = was.iter().zip(is).take_while(|(a, b)| a == b).count();
            coverage.replaced += (was.len() - kept) as u64;
            coverage.restored += u64::from(new.base > old.base && !matches!(op, Op::Checkpoint(_)));
            coverage.lost_quorum += u64::from(
                old.leads && !new.leads && old.term == new.term && matches!(op, Op::Wait),
            );
        }
        match op {
            Op::Transfer(_, to) => coverage.transferred += u64::from(after[to].leads),
            Op::Change(..) => coverage.changed += 1,
            Op::Checkpoint(at) => {
                coverage.checkpoints += u64::from(after[at].base > before[at].base);
            }
            Op::Read(at, number) if after[at].reads.iter().any(|(read, _)| read == number) => {
                coverage.read[usize::from(!after[at].leads)] += 1;
            }
            Op::Campaign(ids) | Op::Propose(_, ids) if matches!(op, Op::Campaign(_)) => {
                coverage.refused += u64::from(ids.iter().all(|id| !after[id].leads));
            }
            Op::ExpireAndCampaign(id) => coverage.refused += u64::from(!after[id].leads),
            _ => {}
        }
    }

    fn compare(&mut self, leader: Option<u64>) -> Result<(), String> {
        let (ours, theirs) = (self.ours.views(), self.theirs.views());
        for (id, our) in &ours {
            if self.spare.contains(id) {
                continue;
            }
            let their = &theirs[id];
            let connected =
                leader.is_some_and(|leader| leader == *id || self.ours.linked(leader, *id));
            if connected {
                self.restarted.remove(id);
                self.unheard.remove(id);
            } else if ours.keys().any(|l| ours[l].leads && self.ours.one_way(*l, *id)) {
                self.unheard.insert(*id);
            }
            let differ =
                |what: &str| Err(format!("member {id}: {what}\nours   {our:?}\ntheirs {their:?}"));
            if our.leads != their.leads {
                return differ("leader role");
            } else if our.term != their.term {
                return differ("term");
            } else if our.common_log(their) != their.common_log(our) {
                return differ("log");
            } else if our.reads != their.reads {
                return differ("answered reads");
            } else if connected && our.leader != their.leader {
                return differ("known leader");
            } else if self.restarted.contains(id) || self.unheard.contains(id) {
                // See `differences`: ours relearns the commit index after a restart and can learn
                // more over a one-way link. The oracle can learn more from candidates.
                let more = our.commit > their.commit;
                let both = our.applied.len().min(their.applied.len());
                if (more && !self.unheard.contains(id))
                    || our.applied[..both] != their.applied[..both]
                {
                    return differ("commit index of a restarted or unheard member");
                }
            } else if our.commit != their.commit {
                return differ("commit");
            } else if our.applied != their.applied {
                return differ("applied commands");
            } else if (&our.voters, &our.learners, our.joint)
                != (&their.voters, &their.learners, their.joint)
            {
                return differ("configuration");
            }
        }
        Ok(())
    }
}

/// Chooses links to cut: a partition in one or both directions, or individual links.
fn links(ids: &[u64], rng: &mut Rng) -> Vec<(u64, u64)> {
    let part: BTreeSet<u64> = ids.iter().copied().filter(|_| rng.chance(40)).collect();
    let single = rng.chance(25);
    let (out, back) = (rng.chance(85), rng.chance(85));
    let mut cut = Vec::new();
    for from in ids {
        for to in ids.iter().filter(|to| *to != from) {
            let (outgoing, incoming) = (
                part.contains(from) && !part.contains(to),
                !part.contains(from) && part.contains(to),
            );
            let chosen =
                if single { rng.chance(20) } else { (outgoing && out) || (incoming && back) };
            if chosen {
                cut.push((*from, *to));
            }
        }
    }
    cut
}

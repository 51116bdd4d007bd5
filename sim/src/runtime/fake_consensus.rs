//! A simple stand-in for consensus, below servers that need one: every command reaches the replicas of all coordinators at
//! once and in one order. What servers see of its troubles is there: leaders change, a deposed one goes on believing for a
//! while, a proposal may be lost or its outcome unknown, nobody answers for a frozen or dead coordinator.
//!
//! Consensus as it is, under faults of its own, is judged elsewhere ([`crate::targets::raft`]); what is replicated is not known here.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::Index;
use world::{Time, World};

use crate::runtime::rng::Dice;

/// How long a deposed leader believes, at the most, in milliseconds.
const BELIEF: u64 = 1_500;
/// How long a majority takes to agree, at the most, in milliseconds.
const ROUND: u64 = 12;
/// How long nobody leads after a leader died or froze.
const ELECTION: Duration = Duration::from_millis(250);

/// What a coordinator has of the machine, as its server sees it.
pub(crate) trait Replica: Send + 'static {
    /// Applies a command.
    fn run(&mut self, index: Index, body: &[u8]) -> Bytes;
    /// Begins anew with what a process finds on its disk.
    fn reload(&mut self);
    /// The term, if it leads and is ready.
    fn leading(&mut self) -> &mut Option<u64>;
    /// Tells those who wait that something was applied, or that the role is another.
    fn stir(&self);
}

/// What a coordinator is to the group.
#[derive(Clone, Copy, Default)]
struct Seat {
    up: bool,
    frozen: bool,
    /// It was deposed and does not know it before this.
    until: Option<Time>,
}

/// A group of coordinators that agree.
pub(crate) struct Consensus<R> {
    replicas: Vec<Arc<Mutex<R>>>,
    seats: Vec<Seat>,
    leader: usize,
    term: u64,
    index: Index,
    dice: Dice,
    trouble: bool,
    /// Since when its leader is dead or frozen.
    silent: Option<Time>,
}

impl<R: Replica> Consensus<R> {
    pub(crate) fn new(replicas: Vec<Arc<Mutex<R>>>, dice: Dice) -> Arc<Mutex<Self>> {
        let mut group = Self {
            seats: vec![Seat::default(); replicas.len()],
            replicas,
            leader: 0,
            term: 1,
            index: Index::ZERO,
            dice,
            trouble: true,
            silent: None,
        };
        group.leader = group.dice.pick(group.seats.len());
        Arc::new(Mutex::new(group))
    }

    /// What the server at a place needs of it.
    pub(crate) fn member(group: &Arc<Mutex<Self>>, world: &World, place: usize) -> Member<R> {
        let replica = Arc::clone(&group.lock().replicas[place]);
        Member { group: Arc::clone(group), world: world.clone(), place, replica }
    }

    /// What has been agreed on: all replicas have it.
    pub(crate) fn replica(&self) -> &Mutex<R> {
        &self.replicas[0]
    }

    /// The place of whoever leads, knowingly or not.
    pub(crate) fn leader(&self) -> usize {
        self.leader
    }

    /// The process of a coordinator ends, or begins with what the others have.
    pub(crate) fn restart(&mut self, place: usize, up: bool) {
        self.seats[place] = Seat { up, ..Seat::default() };
        let mut replica = self.replicas[place].lock();
        *replica.leading() = None;
        if up {
            replica.reload();
        }
    }

    pub(crate) fn freeze(&mut self, place: usize, frozen: bool) {
        self.seats[place].frozen = frozen;
    }

    /// Another coordinator comes to lead, if it can; the one before does not know it at once.
    pub(crate) fn elect(&mut self, place: usize, now: Time) -> bool {
        if place == self.leader || !self.seats[place].up || self.seats[place].frozen {
            return false;
        }
        let belief = self.dice.millis(0, BELIEF);
        self.seats[self.leader].until = Some(now + belief);
        self.leader = place;
        self.term += 1;
        self.seats[place].until = None;
        true
    }

    pub(crate) fn heal(&mut self) {
        self.trouble = false;
    }

    /// Leaders that died or froze are replaced; whoever was deposed learns it at last. Whether anybody's role is another.
    pub(crate) fn follow(&mut self, now: Time) -> bool {
        let seat = self.seats[self.leader];
        if seat.up && !seat.frozen {
            self.silent = None;
        } else {
            let since = *self.silent.get_or_insert(now);
            let able = self.seats.iter().position(|seat| seat.up && !seat.frozen);
            if now.since(since) >= ELECTION
                && let Some(able) = able
            {
                self.silent = None;
                self.elect(able, now);
            }
        }
        let mut any = false;
        for (place, seat) in self.seats.iter_mut().enumerate() {
            if seat.until.is_some_and(|until| until <= now) {
                seat.until = None;
            }
            let mut replica = self.replicas[place].lock();
            let leading = match seat {
                Seat { up: false, .. } => None,
                Seat { until: Some(_), .. } => *replica.leading(),
                Seat { .. } => (place == self.leader).then_some(self.term),
            };
            if *replica.leading() != leading {
                *replica.leading() = leading;
                replica.stir();
                any = true;
            }
        }
        any
    }

    fn leads(&self, place: usize, term: u64) -> bool {
        self.leader == place && self.term == term
    }

    /// Every replica applies it.
    fn apply(&mut self, body: &[u8]) -> Bytes {
        self.index.0 += 1;
        let mut reply = Bytes::new();
        for replica in &self.replicas {
            let mut replica = replica.lock();
            reply = replica.run(self.index, body);
            replica.stir();
        }
        reply
    }
}

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missed {
    /// Whoever is at this place leads.
    Elsewhere(usize),
    /// It may have happened or not.
    Unknown,
}

/// The group, as the server at one place has it.
pub(crate) struct Member<R> {
    group: Arc<Mutex<Consensus<R>>>,
    world: World,
    place: usize,
    /// This coordinator's.
    pub(crate) replica: Arc<Mutex<R>>,
}

impl<R: Replica> Member<R> {
    /// Asks a majority. Returns the term in which this place believed to lead before it, and whether it did.
    async fn round(&self) -> Result<(u64, bool), Missed> {
        let (term, way) = {
            let mut group = self.group.lock();
            let way = group.dice.millis(1, ROUND);
            (*self.replica.lock().leading(), way)
        };
        let term = term.ok_or_else(|| self.elsewhere())?;
        let led = self.group.lock().leads(self.place, term);
        self.world.clock.sleep(way).await;
        Ok((term, led))
    }

    fn elsewhere(&self) -> Missed {
        Missed::Elsewhere(self.group.lock().leader)
    }

    pub(crate) async fn propose(&self, body: &[u8]) -> Result<Bytes, Missed> {
        let (term, led) = self.round().await?;
        let mut group = self.group.lock();
        let leads = group.leads(self.place, term);
        // What a leader proposed may have reached a majority before another was elected. Afterwards nothing does: whoever
        // voted for the new one takes no entry of the old one.
        let (lost, late) = (!leads && group.dice.chance(70), group.trouble && group.dice.chance(3));
        if lost || !led {
            return Err(Missed::Unknown);
        }
        let reply = group.apply(body);
        if leads && !late { Ok(reply) } else { Err(Missed::Unknown) }
    }

    /// Knows that this place leads, and has all that was agreed on before.
    pub(crate) async fn barrier(&self) -> Result<(), Missed> {
        let (term, _) = self.round().await?;
        let leads = self.group.lock().leads(self.place, term);
        if leads { Ok(()) } else { Err(self.elsewhere()) }
    }
}

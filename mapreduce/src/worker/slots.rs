//! The slots of a worker, shared fairly by jobs: who had the least time in them for its priority comes next (stride
//! scheduling, Waldspurger and Weihl, 1995). What runs in a slot is not known here.
//!
//! A coordinator gives a worker no more than it has slots for, so a job asks again only a moment after it gave a slot back.
//! What it has had is remembered meanwhile; and if it is still behind the others, the slot is kept for that moment, at the
//! job's own cost.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use world::{Time, World};

/// How long a slot is kept for a job that gave one back, at most: its coordinator must make that durable and answer.
const MOMENT: Duration = Duration::from_millis(200);
/// What a job has had is forgotten when it was not heard of for so long.
const FORGOTTEN: Duration = Duration::from_secs(60);
/// What a nanosecond costs a job of weight 1.
const STRIDE: u128 = 1 << 10;

/// A job's part of the slots.
#[derive(Default)]
struct Share {
    /// The time that it has had, for its weight.
    pass: u128,
    weight: u32,
    /// Those who wait, the first one first.
    waiting: VecDeque<u64>,
    holding: u32,
    /// Until when it may ask again for slots that it gave back.
    returns: VecDeque<Time>,
    /// Slots that are kept for it.
    kept: u32,
    heard: Time,
    over: bool,
}

impl Share {
    fn is_active(&self) -> bool {
        self.holding > 0 || !self.waiting.is_empty() || !self.returns.is_empty()
    }

    fn cost(&self, time: Duration) -> u128 {
        time.as_nanos() * u128::from(self.holding + self.kept) * STRIDE / u128::from(self.weight)
    }

    /// How long slots that are kept for it stay so: until it has had as much as `other`, or its moment is over.
    fn kept_until(&self, now: Time, other: u128) -> Option<Time> {
        let cost = STRIDE * u128::from(self.kept.max(1));
        let behind = other.saturating_sub(self.pass) * u128::from(self.weight) / cost + 1;
        let behind = Duration::from_nanos(behind.try_into().unwrap_or(u64::MAX));
        self.returns.front().map(|until| (*until).min(now + behind))
    }
}

/// What one who waits is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The slot is taken.
    Now,
    /// To ask again then, or when something changes.
    Then(Time),
    /// To ask again when something changes.
    Later,
}

/// Who comes next.
enum Next {
    /// This one of the job's.
    Of(u64, u64),
    /// Nobody until then: free slots are kept for others.
    Kept(Time),
    Nobody,
}

/// Who has slots and who comes next; time is an argument.
struct Shares {
    free: u32,
    /// Until when everybody has been charged.
    charged: Time,
    /// What those had that had least: jobs that come begin there.
    least: u128,
    /// The last number of one who waits.
    last: u64,
    jobs: BTreeMap<u64, Share>,
}

impl Shares {
    fn new(count: u32) -> Self {
        Self { free: count, charged: Time::ZERO, least: 0, last: 0, jobs: BTreeMap::new() }
    }

    /// Charges everybody for the time since this was called last.
    fn charge(&mut self, now: Time) {
        let time = now.since(self.charged);
        self.charged = self.charged.max(now);
        for share in self.jobs.values_mut() {
            share.pass += share.cost(time);
            share.returns.retain(|until| *until > now);
        }
        let active = self.jobs.values().filter(|share| share.is_active());
        self.least = active.map(|share| share.pass).min().unwrap_or(0).max(self.least);
        self.jobs.retain(|_, share| {
            share.is_active() || (!share.over && now.since(share.heard) < FORGOTTEN)
        });
    }

    /// A job wants a slot; the number is that of its place among those who wait.
    fn ask(&mut self, now: Time, job: u64, weight: u32) -> u64 {
        self.charge(now);
        self.last += 1;
        let least = self.least;
        let share = self.jobs.entry(job).or_default();
        if !share.is_active() {
            // Nobody saves up while away.
            share.pass = share.pass.max(least);
        }
        share.returns.pop_front();
        (share.weight, share.heard, share.over) = (weight.max(1), now, false);
        share.waiting.push_back(self.last);
        self.next();
        self.last
    }

    /// Whoever waits may have a slot now, or is told when to ask again.
    fn turn(&mut self, now: Time, job: u64, number: u64) -> Turn {
        self.charge(now);
        match self.next() {
            Next::Of(next, first) if (next, first) == (job, number) => {}
            Next::Kept(until) => return Turn::Then(until),
            // If it is another one, that one was told at the same time.
            Next::Of(..) | Next::Nobody => return Turn::Later,
        }
        if let Some(share) = self.jobs.get_mut(&job) {
            share.waiting.pop_front();
            share.holding += 1;
            self.free -= 1;
        }
        self.next();
        Turn::Now
    }

    /// Finds who comes next, and for whom free slots are kept: for those that are further behind than all who wait.
    fn next(&mut self) -> Next {
        self.jobs.values_mut().for_each(|share| share.kept = 0);
        let order = |(job, share): (&u64, &Share)| {
            (share.pass, share.waiting.is_empty(), share.holding, *job)
        };
        let mut order: Vec<_> = self.jobs.iter().map(order).collect();
        order.sort_unstable();
        let Some(first) = order.iter().position(|(_, nobody_waits, ..)| !nobody_waits) else {
            return Next::Nobody;
        };
        let (pass, .., next) = order[first];
        let (mut free, mut until) = (self.free, None);
        for (.., job) in &order[..first] {
            let Some(share) = self.jobs.get_mut(job) else { continue };
            share.kept = free.min(share.returns.len() as u32);
            if share.kept > 0 {
                free -= share.kept;
                until = until.into_iter().chain(share.kept_until(self.charged, pass)).min();
            }
        }
        let waiting = self.jobs.get(&next).and_then(|share| share.waiting.front());
        match (waiting, until) {
            (Some(number), _) if free > 0 => Next::Of(next, *number),
            (_, Some(until)) => Next::Kept(until),
            _ => Next::Nobody,
        }
    }

    /// A slot is given back.
    fn release(&mut self, now: Time, job: u64) {
        self.charge(now);
        self.free += 1;
        if let Some(share) = self.jobs.get_mut(&job) {
            share.holding -= 1;
            share.heard = now;
            if !share.over {
                share.returns.push_back(now + MOMENT);
            }
        }
        self.next();
    }

    /// Somebody does not wait any more.
    fn leave(&mut self, now: Time, job: u64, number: u64) {
        self.charge(now);
        if let Some(share) = self.jobs.get_mut(&job) {
            share.waiting.retain(|one| *one != number);
        }
        self.next();
    }

    /// A job is over: nothing is kept for it.
    fn end(&mut self, now: Time, job: u64) {
        if let Some(share) = self.jobs.get_mut(&job) {
            share.over = true;
            share.returns.clear();
        }
        self.charge(now);
        self.next();
    }
}

struct Shared {
    world: World,
    shares: Mutex<Shares>,
    /// Those who wait should ask again.
    changed: Notify,
}

/// The slots.
#[derive(Clone)]
pub(crate) struct Slots(Arc<Shared>);

/// One of them; given back when dropped.
pub(crate) struct Slot {
    slots: Slots,
    job: u64,
}

/// A place among those who wait; given up when dropped.
struct Waiting<'a> {
    slots: &'a Slots,
    job: u64,
    number: u64,
}

impl Slots {
    pub(crate) fn new(world: &World, count: u32) -> Self {
        let shares = Mutex::new(Shares::new(count));
        Self(Arc::new(Shared { world: world.clone(), shares, changed: Notify::new() }))
    }

    fn change<T>(&self, what: impl FnOnce(&mut Shares, Time) -> T) -> T {
        let done = what(&mut self.0.shares.lock(), self.0.world.clock.now());
        self.0.changed.notify_waiters();
        done
    }

    /// Waits for a slot. A job of weight 2 has twice the time of one of weight 1 while both want more.
    pub(crate) async fn take(&self, job: u64, weight: u32) -> Slot {
        let number = self.change(|shares, now| shares.ask(now, job, weight));
        let place = Waiting { slots: self, job, number };
        loop {
            // It hears of all that changes from here on.
            let changed = self.0.changed.notified();
            let now = self.0.world.clock.now();
            let turn = self.0.shares.lock().turn(now, job, place.number);
            match turn {
                Turn::Now => return Slot { slots: self.clone(), job },
                Turn::Then(until) => {
                    let _ = self.0.world.until(until, changed).await;
                }
                Turn::Later => changed.await,
            }
        }
    }

    /// A job is over: nothing is kept for it.
    pub(crate) fn end(&self, job: u64) {
        self.change(|shares, now| shares.end(now, job));
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        // Also when it has its slot: the next one may have another.
        self.slots.change(|shares, now| shares.leave(now, self.job, self.number));
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.change(|shares, now| shares.release(now, self.job));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use world::{Time, World};

    use super::{MOMENT, Shares, Slots, Turn};
    use crate::protocol::spec::weight;

    /// A job that has an attempt at a time for each slot: its weight, and the milliseconds that an attempt takes and that
    /// pass before it asks for the next one.
    type Job = (u32, u64, u64);

    #[derive(Clone, Copy)]
    enum State {
        Away { until: u64 },
        Waits { since: u64, number: u64 },
        Runs { until: u64 },
    }

    const STEP: u64 = 5;

    fn at(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    /// Runs jobs for a minute of simulated time; tells how many milliseconds each had, and how long it waited at most.
    fn run(slots: u32, jobs: &[Job]) -> Vec<(u64, u64)> {
        let mut shares = Shares::new(slots);
        let begin = State::Away { until: 0 };
        let mut all: Vec<_> =
            (0..slots as usize * jobs.len()).map(|number| (number % jobs.len(), begin)).collect();
        let mut had = vec![(0, 0); jobs.len()];
        for now in (0..60_000).step_by(STEP as usize) {
            for (job, state) in &mut all {
                let (weight, _, pause) = jobs[*job];
                match *state {
                    State::Runs { until } if until <= now => {
                        shares.release(at(now), *job as u64);
                        *state = State::Away { until: now + pause };
                    }
                    State::Runs { .. } => had[*job].0 += STEP,
                    _ => {}
                }
                if let State::Away { until } = *state
                    && until <= now
                {
                    let number = shares.ask(at(now), *job as u64, weight);
                    *state = State::Waits { since: now, number };
                }
            }
            // Whoever has a slot may leave another one to the next.
            for _ in 0..slots {
                for (job, state) in &mut all {
                    let State::Waits { since, number } = *state else { continue };
                    had[*job].1 = had[*job].1.max(now - since);
                    if shares.turn(at(now), *job as u64, number) == Turn::Now {
                        *state = State::Runs { until: now + jobs[*job].1 };
                    }
                }
            }
        }
        had
    }

    /// The parts of a hundred that jobs had of all time in slots.
    fn percent(slots: u32, jobs: &[Job]) -> Vec<u64> {
        let had = run(slots, jobs);
        let all: u64 = had.iter().map(|(time, _)| time).sum();
        had.iter().map(|(time, _)| (time * 100 + all / 2) / all).collect()
    }

    fn of(priority: &str) -> u32 {
        weight(priority).unwrap()
    }

    #[test]
    fn three_jobs_with_one_attempt_at_a_time_have_equal_shares() {
        let job = (of("NORMAL"), 500, 10);
        assert_eq!(percent(1, &[job; 2]), [50, 50]);
        assert_eq!(percent(1, &[job; 3]), [33, 33, 33]);
        assert_eq!(percent(2, &[job; 3]), [33, 33, 33]);
    }

    #[test]
    fn a_priority_doubles_or_halves_the_share_of_a_job_that_asks_again_only_after_a_moment() {
        let job = |priority| (of(priority), 500, 10);
        for slots in [1, 2] {
            let near = |jobs: &[Job], expected: &[u64]| {
                let had = percent(slots, jobs);
                let is_near = |(had, expected): (&u64, &u64)| had.abs_diff(*expected) <= 2;
                assert!(had.iter().zip(expected).all(is_near), "{had:?}, not {expected:?}");
            };
            near(&[job("NORMAL"), job("HIGH")], &[33, 67]);
            near(&[job("VERY_HIGH"), job("NORMAL")], &[80, 20]);
            near(&[job("VERY_LOW"), job("VERY_HIGH")], &[6, 94]);
            near(&[job("LOW"), job("NORMAL"), job("HIGH")], &[14, 29, 57]);
        }
    }

    #[test]
    fn short_attempts_have_as_much_time_as_long_ones() {
        let (short, long) = ((4, 100, 5), (4, 3000, 5));
        let had = percent(1, &[short, long]);
        assert!(had[0].abs_diff(had[1]) <= 10, "{had:?}");
    }

    #[test]
    fn a_job_alone_never_waits_and_nobody_waits_long_for_one_that_does_not_ask_again() {
        assert_eq!(run(1, &[(4, 100, 5)])[0].1, 0);
        assert_eq!(run(2, &[(1, 100, 50)])[0].1, 0);
        let (mut shares, first, second) = (Shares::new(1), 1, 2);
        let one = shares.ask(at(0), first, 16);
        let other = shares.ask(at(0), second, 1);
        assert_eq!(shares.turn(at(0), first, one), Turn::Now);
        assert_eq!(shares.turn(at(500), second, other), Turn::Later);
        shares.release(at(1000), first);
        assert_eq!(shares.turn(at(1000), second, other), Turn::Now);
        let one = shares.ask(at(1010), first, 16);
        shares.release(at(2000), second);
        assert_eq!(shares.turn(at(2000), first, one), Turn::Now);
        let other = shares.ask(at(2010), second, 1);
        shares.release(at(2100), first);
        // The first is behind, and the slot is kept for it.
        let until = at(2100) + MOMENT;
        assert_eq!(shares.turn(at(2100), second, other), Turn::Then(until));
        assert_eq!(shares.turn(until, second, other), Turn::Now);
    }

    #[test]
    fn nothing_is_kept_for_a_job_that_is_over() {
        let mut shares = Shares::new(1);
        let (first, second) = (shares.ask(at(0), 1, 16), shares.ask(at(0), 2, 1));
        assert_eq!(shares.turn(at(0), 1, first), Turn::Now);
        shares.release(at(0), 1);
        shares.end(at(0), 1);
        assert_eq!(shares.turn(at(0), 2, second), Turn::Now);
    }

    #[test]
    fn a_job_that_comes_later_has_its_share_from_then_on_and_no_more() {
        let mut shares = Shares::new(1);
        for hour in 0..3 {
            let number = shares.ask(at(hour * 3_600_000), 1, 4);
            assert_eq!(shares.turn(at(hour * 3_600_000), 1, number), Turn::Now);
            shares.release(at((hour + 1) * 3_600_000), 1);
        }
        let now = 3 * 3_600_000;
        let late = shares.ask(at(now), 2, 4);
        assert_eq!(shares.turn(at(now), 2, late), Turn::Now);
        let number = shares.ask(at(now), 1, 4);
        shares.release(at(now + 1000), 2);
        let again = shares.ask(at(now + 1000), 2, 4);
        assert_eq!(shares.turn(at(now + 1000), 2, again), Turn::Later);
        assert_eq!(shares.turn(at(now + 1000), 1, number), Turn::Now);
    }

    #[tokio::test]
    async fn a_slot_that_nobody_wants_any_more_goes_to_the_next() {
        let slots = Slots::new(&World::real(), 1);
        let held = slots.take(1, 1).now_or_never().unwrap();
        let mut gone = Box::pin(slots.take(1, 1));
        assert!(gone.as_mut().now_or_never().is_none());
        let mut next = Box::pin(slots.take(2, 1));
        assert!(next.as_mut().now_or_never().is_none());
        drop(gone);
        drop(held);
        // Perhaps after a moment.
        drop(next.await);
        assert!(slots.take(3, 1).now_or_never().is_some());
    }
}

//! Shares a worker's slots fairly between jobs by stride scheduling (Waldspurger and Weihl, 1995).
//! The job with the least weighted slot time goes next.
//!
//! A coordinator sends a worker no more attempts than the worker has slots, so a job requests its
//! next slot only shortly after releasing one. The job's usage is remembered during that gap. If
//! the job is still behind the others, the slot is reserved for it and charged to it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use world::{Time, World};

/// Maximum time that a released slot stays reserved. The coordinator needs this time to journal the
/// result and send the next attempt.
const RESERVATION_TIMEOUT: Duration = Duration::from_millis(200);
/// A job's usage is forgotten after this long without activity.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Cost of one nanosecond of slot time at weight 1.
const STRIDE: u128 = 1 << 10;

/// The slot usage of one job.
#[derive(Default)]
struct Share {
    /// Slot time used, divided by the weight.
    pass: u128,
    weight: u32,
    /// Tickets of the waiting requests, oldest first.
    waiting: VecDeque<u64>,
    /// Number of slots in use.
    holding: u32,
    /// Reservation deadlines of recently released slots.
    reservations: VecDeque<Time>,
    /// Number of free slots reserved for the job.
    reserved: u32,
    last_active: Time,
    finished: bool,
}

impl Share {
    fn is_active(&self) -> bool {
        self.holding > 0 || !self.waiting.is_empty() || !self.reservations.is_empty()
    }

    fn cost(&self, time: Duration) -> u128 {
        time.as_nanos() * u128::from(self.holding + self.reserved) * STRIDE
            / u128::from(self.weight)
    }

    /// When the reservation ends: at its deadline, or when the job's pass reaches `other`.
    fn reserved_until(&self, now: Time, other: u128) -> Option<Time> {
        let cost = STRIDE * u128::from(self.reserved.max(1));
        let behind = other.saturating_sub(self.pass) * u128::from(self.weight) / cost + 1;
        let behind = Duration::from_nanos(behind.try_into().unwrap_or(u64::MAX));
        self.reservations.front().map(|until| (*until).min(now + behind))
    }
}

/// The result of polling for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grant {
    /// The request now holds a slot.
    Now,
    /// Poll again at this time, or after a change.
    RetryAt(Time),
    /// Poll again after a change.
    Wait,
}

/// The scheduling decision.
enum Next {
    /// The next slot goes to this job and ticket.
    Request(u64, u64),
    /// The free slots are reserved for other jobs until this time.
    Reserved(Time),
    Idle,
}

/// The pure scheduling state. Time is an argument.
struct Shares {
    free: u32,
    /// The time up to which all jobs have been charged.
    charged: Time,
    /// The lowest pass among active jobs. New jobs start at this value.
    min_pass: u128,
    /// The last ticket issued.
    last_ticket: u64,
    jobs: BTreeMap<u64, Share>,
}

impl Shares {
    fn new(count: u32) -> Self {
        Self {
            free: count,
            charged: Time::ZERO,
            min_pass: 0,
            last_ticket: 0,
            jobs: BTreeMap::new(),
        }
    }

    /// Charges all jobs for the time since the last call.
    fn charge(&mut self, now: Time) {
        let time = now.since(self.charged);
        self.charged = self.charged.max(now);
        for share in self.jobs.values_mut() {
            share.pass += share.cost(time);
            share.reservations.retain(|until| *until > now);
        }
        let active = self.jobs.values().filter(|share| share.is_active());
        self.min_pass = active.map(|share| share.pass).min().unwrap_or(0).max(self.min_pass);
        self.jobs.retain(|_, share| {
            share.is_active() || (!share.finished && now.since(share.last_active) < IDLE_TIMEOUT)
        });
    }

    /// Queues a request for a slot and returns its ticket.
    fn enqueue(&mut self, now: Time, job: u64, weight: u32) -> u64 {
        self.charge(now);
        self.last_ticket += 1;
        let min_pass = self.min_pass;
        let share = self.jobs.entry(job).or_default();
        if !share.is_active() {
            // An inactive job does not accumulate credit.
            share.pass = share.pass.max(min_pass);
        }
        share.reservations.pop_front();
        (share.weight, share.last_active, share.finished) = (weight.max(1), now, false);
        share.waiting.push_back(self.last_ticket);
        self.next();
        self.last_ticket
    }

    /// Grants a slot to a queued request, or says when to poll again.
    fn poll(&mut self, now: Time, job: u64, ticket: u64) -> Grant {
        self.charge(now);
        match self.next() {
            Next::Request(next, first) if (next, first) == (job, ticket) => {}
            Next::Reserved(until) => return Grant::RetryAt(until),
            // If another request is next, the same notification has woken it.
            Next::Request(..) | Next::Idle => return Grant::Wait,
        }
        if let Some(share) = self.jobs.get_mut(&job) {
            share.waiting.pop_front();
            share.holding += 1;
            self.free -= 1;
        }
        self.next();
        Grant::Now
    }

    /// Picks the next request. Free slots are first reserved for jobs that are further behind than
    /// every waiting job.
    fn next(&mut self) -> Next {
        self.jobs.values_mut().for_each(|share| share.reserved = 0);
        let order = |(job, share): (&u64, &Share)| {
            (share.pass, share.waiting.is_empty(), share.holding, *job)
        };
        let mut order: Vec<_> = self.jobs.iter().map(order).collect();
        order.sort_unstable();
        let Some(first) = order.iter().position(|(_, is_idle, ..)| !is_idle) else {
            return Next::Idle;
        };
        let (pass, .., next) = order[first];
        let (mut free, mut until) = (self.free, None);
        for (.., job) in &order[..first] {
            let Some(share) = self.jobs.get_mut(job) else { continue };
            share.reserved = free.min(share.reservations.len() as u32);
            if share.reserved > 0 {
                free -= share.reserved;
                until = until.into_iter().chain(share.reserved_until(self.charged, pass)).min();
            }
        }
        let waiting = self.jobs.get(&next).and_then(|share| share.waiting.front());
        match (waiting, until) {
            (Some(ticket), _) if free > 0 => Next::Request(next, *ticket),
            (_, Some(until)) => Next::Reserved(until),
            _ => Next::Idle,
        }
    }

    /// The number of slots that jobs other than `job` hold or wait for.
    fn load_of_others(&self, job: u64) -> u32 {
        let slots = self.free + self.jobs.values().map(|share| share.holding).sum::<u32>();
        let others = self.jobs.iter().filter(|(other, _)| **other != job);
        others.map(|(_, share)| share.holding + share.waiting.len() as u32).sum::<u32>().min(slots)
    }

    /// Releases a slot.
    fn release(&mut self, now: Time, job: u64) {
        self.charge(now);
        self.free += 1;
        if let Some(share) = self.jobs.get_mut(&job) {
            share.holding -= 1;
            share.last_active = now;
            if !share.finished {
                share.reservations.push_back(now + RESERVATION_TIMEOUT);
            }
        }
        self.next();
    }

    /// Removes a request from the queue.
    fn dequeue(&mut self, now: Time, job: u64, ticket: u64) {
        self.charge(now);
        if let Some(share) = self.jobs.get_mut(&job) {
            share.waiting.retain(|one| *one != ticket);
        }
        self.next();
    }

    /// Marks a job as finished and drops its reservations.
    fn end(&mut self, now: Time, job: u64) {
        if let Some(share) = self.jobs.get_mut(&job) {
            share.finished = true;
            share.reservations.clear();
        }
        self.charge(now);
        self.next();
    }
}

struct Shared {
    world: World,
    shares: Mutex<Shares>,
    /// Wakes the waiting requests so that they poll again.
    changed: Notify,
}

/// The task slots of a worker.
#[derive(Clone)]
pub(crate) struct Slots(Arc<Shared>);

/// A held slot, released on drop.
pub(crate) struct Slot {
    slots: Slots,
    job: u64,
}

/// A queued request, removed on drop.
struct Waiting<'a> {
    slots: &'a Slots,
    job: u64,
    ticket: u64,
}

impl Slots {
    pub(crate) fn new(world: &World, count: u32) -> Self {
        let shares = Mutex::new(Shares::new(count));
        Self(Arc::new(Shared { world: world.clone(), shares, changed: Notify::new() }))
    }

    fn change<T>(&self, update: impl FnOnce(&mut Shares, Time) -> T) -> T {
        let done = update(&mut self.0.shares.lock(), self.0.world.clock.now());
        self.0.changed.notify_waiters();
        done
    }

    /// Waits for a slot. Under contention, jobs get slot time in proportion to their weights.
    pub(crate) async fn take(&self, job: u64, weight: u32) -> Slot {
        let ticket = self.change(|shares, now| shares.enqueue(now, job, weight));
        let request = Waiting { slots: self, job, ticket };
        loop {
            // Subscribe before polling, so that no change is missed.
            let changed = self.0.changed.notified();
            let now = self.0.world.clock.now();
            let poll = self.0.shares.lock().poll(now, job, request.ticket);
            match poll {
                Grant::Now => return Slot { slots: self.clone(), job },
                Grant::RetryAt(until) => {
                    let _ = self.0.world.until(until, changed).await;
                }
                Grant::Wait => changed.await,
            }
        }
    }

    /// The number of slots that jobs other than `job` hold or wait for.
    pub(crate) fn load_of_others(&self, job: u64) -> u32 {
        self.0.shares.lock().load_of_others(job)
    }

    /// Marks a job as finished and drops its reservations.
    pub(crate) fn end(&self, job: u64) {
        self.change(|shares, now| shares.end(now, job));
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        // Also runs after a grant, because the next request may be able to take another slot.
        self.slots.change(|shares, now| shares.dequeue(now, self.job, self.ticket));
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

    use super::{Grant, RESERVATION_TIMEOUT, Shares, Slots};
    use crate::protocol::spec::weight;

    /// A simulated job with one attempt per slot: its weight, the duration of an attempt in ms, and
    /// the gap between attempts in ms.
    type Job = (u32, u64, u64);

    #[derive(Clone, Copy)]
    enum State {
        Away { until: u64 },
        Waits { since: u64, number: u64 },
        MergeConfig { until: u64 },
    }

    const STEP: u64 = 5;

    fn at(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    /// Simulates one minute. Returns each job's slot time and longest wait, in milliseconds.
    fn run(slots: u32, jobs: &[Job]) -> Vec<(u64, u64)> {
        let mut shares = Shares::new(slots);
        let begin = State::Away { until: 0 };
        let mut all: Vec<_> =
            (0..slots as usize * jobs.len()).map(|number| (number % jobs.len(), begin)).collect();
        let mut usage = vec![(0, 0); jobs.len()];
        for now in (0..60_000).step_by(STEP as usize) {
            for (job, state) in &mut all {
                let (weight, _, pause) = jobs[*job];
                match *state {
                    State::MergeConfig { until } if until <= now => {
                        shares.release(at(now), *job as u64);
                        *state = State::Away { until: now + pause };
                    }
                    State::MergeConfig { .. } => usage[*job].0 += STEP,
                    _ => {}
                }
                if let State::Away { until } = *state
                    && until <= now
                {
                    let number = shares.enqueue(at(now), *job as u64, weight);
                    *state = State::Waits { since: now, number };
                }
            }
            // One grant can unblock the next request.
            for _ in 0..slots {
                for (job, state) in &mut all {
                    let State::Waits { since, number } = *state else { continue };
                    usage[*job].1 = usage[*job].1.max(now - since);
                    if shares.poll(at(now), *job as u64, number) == Grant::Now {
                        *state = State::MergeConfig { until: now + jobs[*job].1 };
                    }
                }
            }
        }
        usage
    }

    /// Each job's percentage of the total slot time.
    fn percent(slots: u32, jobs: &[Job]) -> Vec<u64> {
        let usage = run(slots, jobs);
        let all: u64 = usage.iter().map(|(time, _)| time).sum();
        usage.iter().map(|(time, _)| (time * 100 + all / 2) / all).collect()
    }

    fn of(priority: &str) -> u32 {
        weight(priority).unwrap()
    }

    #[test]
    fn equal_weights_get_equal_shares() {
        let job = (of("NORMAL"), 500, 10);
        assert_eq!(percent(1, &[job; 2]), [50, 50]);
        assert_eq!(percent(1, &[job; 3]), [33, 33, 33]);
        assert_eq!(percent(2, &[job; 3]), [33, 33, 33]);
    }

    #[test]
    fn shares_follow_priorities() {
        let job = |priority| (of(priority), 500, 10);
        for slots in [1, 2] {
            let near = |jobs: &[Job], expected: &[u64]| {
                let usage = percent(slots, jobs);
                let is_near = |(usage, expected): (&u64, &u64)| usage.abs_diff(*expected) <= 2;
                assert!(usage.iter().zip(expected).all(is_near), "{usage:?}, not {expected:?}");
            };
            near(&[job("NORMAL"), job("HIGH")], &[33, 67]);
            near(&[job("VERY_HIGH"), job("NORMAL")], &[80, 20]);
            near(&[job("VERY_LOW"), job("VERY_HIGH")], &[6, 94]);
            near(&[job("LOW"), job("NORMAL"), job("HIGH")], &[14, 29, 57]);
        }
    }

    #[test]
    fn attempt_length_does_not_affect_share() {
        let (short, long) = ((4, 100, 5), (4, 3000, 5));
        let usage = percent(1, &[short, long]);
        assert!(usage[0].abs_diff(usage[1]) <= 10, "{usage:?}");
    }

    #[test]
    fn reservations_cause_only_short_waits() {
        assert_eq!(run(1, &[(4, 100, 5)])[0].1, 0);
        assert_eq!(run(2, &[(1, 100, 50)])[0].1, 0);
        let (mut shares, first, second) = (Shares::new(1), 1, 2);
        let one = shares.enqueue(at(0), first, 16);
        let other = shares.enqueue(at(0), second, 1);
        assert_eq!(shares.poll(at(0), first, one), Grant::Now);
        assert_eq!(shares.poll(at(500), second, other), Grant::Wait);
        shares.release(at(1000), first);
        assert_eq!(shares.poll(at(1000), second, other), Grant::Now);
        let one = shares.enqueue(at(1010), first, 16);
        shares.release(at(2000), second);
        assert_eq!(shares.poll(at(2000), first, one), Grant::Now);
        let other = shares.enqueue(at(2010), second, 1);
        shares.release(at(2100), first);
        // The first job is behind, so the slot is reserved for it.
        let until = at(2100) + RESERVATION_TIMEOUT;
        assert_eq!(shares.poll(at(2100), second, other), Grant::RetryAt(until));
        assert_eq!(shares.poll(until, second, other), Grant::Now);
    }

    #[test]
    fn finished_job_has_no_reservation() {
        let mut shares = Shares::new(1);
        let (first, second) = (shares.enqueue(at(0), 1, 16), shares.enqueue(at(0), 2, 1));
        assert_eq!(shares.poll(at(0), 1, first), Grant::Now);
        shares.release(at(0), 1);
        shares.end(at(0), 1);
        assert_eq!(shares.poll(at(0), 2, second), Grant::Now);
    }

    #[test]
    fn late_job_gets_no_back_credit() {
        let mut shares = Shares::new(1);
        for hour in 0..3 {
            let number = shares.enqueue(at(hour * 3_600_000), 1, 4);
            assert_eq!(shares.poll(at(hour * 3_600_000), 1, number), Grant::Now);
            shares.release(at((hour + 1) * 3_600_000), 1);
        }
        let now = 3 * 3_600_000;
        let late = shares.enqueue(at(now), 2, 4);
        assert_eq!(shares.poll(at(now), 2, late), Grant::Now);
        let number = shares.enqueue(at(now), 1, 4);
        shares.release(at(now + 1000), 2);
        let again = shares.enqueue(at(now + 1000), 2, 4);
        assert_eq!(shares.poll(at(now + 1000), 2, again), Grant::Wait);
        assert_eq!(shares.poll(at(now + 1000), 1, number), Grant::Now);
    }

    #[test]
    fn usage_of_a_job_is_forgotten_after_an_idle_minute() {
        let mut shares = Shares::new(1);
        let ticket = shares.enqueue(at(0), 1, 4);
        assert_eq!(shares.poll(at(0), 1, ticket), Grant::Now);
        shares.release(at(100_000), 1);
        for (now, jobs) in [(159_000, 1), (160_000, 0)] {
            shares.charge(at(now));
            assert_eq!(shares.jobs.len(), jobs, "at {now} ms");
        }
    }

    #[tokio::test]
    async fn dropped_request_frees_its_place() {
        let slots = Slots::new(&World::real(), 1);
        let held = slots.take(1, 1).now_or_never().unwrap();
        let mut gone = Box::pin(slots.take(1, 1));
        assert!(gone.as_mut().now_or_never().is_none());
        let mut next = Box::pin(slots.take(2, 1));
        assert!(next.as_mut().now_or_never().is_none());
        drop(gone);
        drop(held);
        // This may wait for a reservation to expire.
        drop(next.await);
        assert!(slots.take(3, 1).now_or_never().is_some());
    }
}

//! Bounds the time that a client's data waits in the queues of its links and servers.
//!
//! A window admits as many bytes as are delivered in the least time of a request plus [`QUEUE_TIME`].
//! Each group may always have one request, so that a stalled chain blocks no other.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use world::Time;

use crate::{bug::Bug, disk::BLOCK, flow::Flow, ids::Group, timing::QUEUE_TIME};

/// Smaller requests neither wait nor count. On a slow link, large ones shrink to this size.
pub(super) const MIN_REQUEST: u64 = BLOCK;
/// Requests shrink until this many fit in the window.
const REQUESTS_PER_WINDOW: u64 = 4;
/// What a window has beyond its measured size. It makes the clients of one link converge on equal
/// shares, because it matters more to a small window.
const SURPLUS: u64 = 32 << 10;
const MAX_SIZE: u64 = 1 << 30;
/// The size before the first measurement, for servers on other machines and on this one.
const INITIAL_SIZE: u64 = REQUESTS_PER_WINDOW * MIN_REQUEST;
const INITIAL_LOCAL_SIZE: u64 = 64 << 20;

/// The size of a window, from the latencies of its requests. Pure.
#[derive(Clone, Copy)]
struct Estimate {
    size: u64,
    /// The least latency since a request was last alone.
    least: Duration,
    latest: Duration,
}

impl Estimate {
    fn target(self) -> Duration {
        self.least + QUEUE_TIME
    }

    /// Records a request that took `latency`, in which the link has `delivered` that many bytes.
    fn record(&mut self, was_alone: bool, delivered: u64, latency: Duration) {
        self.latest = latency;
        self.least = if was_alone { latency } else { self.least.min(latency) };
        let factor = self.target().div_duration_f64(latency.max(Duration::from_micros(1)));
        let measured = ((delivered as f64 * factor) as u64).min(MAX_SIZE) + SURPLUS;
        // A fast request shows only a lower bound, and one slow request may be an accident.
        let floor = if latency <= self.target() { self.size } else { self.size / 2 };
        self.size = measured.max(floor);
    }
}

/// The large requests of a client in one direction.
pub(super) struct Window(Mutex<State>);

struct State {
    estimate: Estimate,
    advanced: Time,
    flight: u64,
    /// The bytes of all completed requests.
    delivered: u64,
    /// The number of requests in flight of each group that has some.
    groups: BTreeMap<Group, u32>,
    waiting: VecDeque<(Group, u64, oneshot::Sender<Admission>)>,
}

/// One request, which counts until this is dropped.
pub(super) struct Admission {
    window: Arc<Window>,
    group: Group,
    bytes: u64,
    /// Those of [`State`] at its start. The flight includes its own bytes.
    flight: u64,
    delivered: u64,
}

impl State {
    fn admits(&self, group: Group) -> bool {
        self.flight < self.estimate.size
            || !self.groups.contains_key(&group)
            || Bug::UnboundedWindow.is_enabled()
    }

    fn admit(&mut self, window: &Arc<Window>, group: Group, bytes: u64) -> Admission {
        self.flight += bytes;
        *self.groups.entry(group).or_default() += 1;
        let Self { flight, delivered, .. } = *self;
        Admission { window: Arc::clone(window), group, bytes, flight, delivered }
    }
}

impl Window {
    pub(super) fn new(is_local: bool) -> Arc<Self> {
        let (size, latest) = if is_local {
            (INITIAL_LOCAL_SIZE, Duration::ZERO)
        } else {
            (INITIAL_SIZE, QUEUE_TIME)
        };
        Arc::new(Self(Mutex::new(State {
            estimate: Estimate { size, least: Duration::ZERO, latest },
            advanced: Time::ZERO,
            flight: 0,
            delivered: 0,
            groups: BTreeMap::new(),
            waiting: VecDeque::new(),
        })))
    }

    /// The size into which `length` bytes are split. `largest` is a power of two.
    pub(super) fn request_size(&self, length: u64, largest: u64) -> u64 {
        let share = (self.0.lock().estimate.size / REQUESTS_PER_WINDOW).max(MIN_REQUEST);
        let size = 1 << share.ilog2();
        if length <= size { largest } else { largest.min(size) }
    }

    pub(super) fn flow(&self) -> Flow {
        let State { estimate, advanced, .. } = *self.0.lock();
        let rate = (estimate.size as f64 / estimate.target().as_secs_f64()) as u64;
        Flow { rate: rate.max(1), latency: estimate.latest.min(2 * estimate.target()), advanced }
    }

    /// Waits until a request of `bytes` may be sent. A small one needs no admission.
    pub(super) async fn enter(self: &Arc<Self>, group: Group, bytes: u64) -> Option<Admission> {
        if bytes < MIN_REQUEST {
            return None;
        }
        let admitted = {
            let mut state = self.0.lock();
            if state.admits(group) {
                return Some(state.admit(self, group, bytes));
            }
            let (sender, admitted) = oneshot::channel();
            state.waiting.push_back((group, bytes, sender));
            admitted
        };
        admitted.await.ok()
    }
}

impl Admission {
    /// Records that the request has moved its bytes in the time from `sent` to `now`.
    pub(super) fn complete(self, sent: Time, now: Time) {
        let mut state = self.window.0.lock();
        state.delivered += self.bytes;
        // Connections take turns, so a request can overtake others, or be overtaken.
        let delivered = self.flight.min(state.delivered - self.delivered);
        state.estimate.record(self.flight == self.bytes, delivered, now.since(sent));
        state.advanced = now;
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut admitted = Vec::new();
        let mut state = self.window.0.lock();
        state.flight -= self.bytes;
        if let Some(count) = state.groups.remove(&self.group).filter(|count| *count > 1) {
            state.groups.insert(self.group, count - 1);
        }
        for (group, bytes, sender) in std::mem::take(&mut state.waiting) {
            if sender.is_closed() {
                continue;
            }
            if state.admits(group) {
                admitted.push((sender, state.admit(&self.window, group, bytes)));
            } else {
                state.waiting.push_back((group, bytes, sender));
            }
        }
        drop(state);
        // A failure drops the admission, which takes the lock.
        admitted.into_iter().for_each(|(sender, admission)| drop(sender.send(admission)));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Keeps the window full on a link of `rate` bytes per second, for 50 requests.
    fn converge(estimate: &mut Estimate, rate: u64, round_trip: Duration) {
        let latency = |flight| round_trip.max(Duration::from_secs(flight) / rate as u32);
        estimate.record(true, MIN_REQUEST, latency(MIN_REQUEST));
        for _ in 0..50 {
            let flight = estimate.size + MIN_REQUEST;
            estimate.record(false, flight, latency(flight));
        }
    }

    #[test]
    fn window_fills_any_link_and_bounds_its_queue() {
        let links =
            [250_000, 6_000_000, 1_000_000_000].map(|rate| [0, 40, 600].map(|ms| (rate, ms)));
        let links = links.as_flattened();
        for (before, (rate, millis)) in
            links.iter().flat_map(|one| links.iter().map(move |it| (one, *it)))
        {
            let mut estimate = Window::new(false).0.lock().estimate;
            converge(&mut estimate, before.0, Duration::from_millis(before.1));
            converge(&mut estimate, rate, Duration::from_millis(millis));
            let queue = estimate.size * 1000 / rate;
            assert!(
                (millis + 100..millis + 700).contains(&queue),
                "{before:?}, {rate}, {millis}: {queue}"
            );
        }
    }

    #[test]
    fn one_slow_request_only_halves_the_window() {
        let mut estimate = Window::new(true).0.lock().estimate;
        estimate.record(false, 2 * MIB, Duration::from_secs(9));
        assert_eq!(estimate.size, INITIAL_LOCAL_SIZE / 2);
    }

    #[test]
    fn request_that_overtakes_others_does_not_raise_the_window() {
        let window = Window::new(false);
        let enter = |group, bytes| window.enter(Group(group), bytes).now_or_never().unwrap();
        let _queued = enter(1, MIB);
        enter(2, MIN_REQUEST).unwrap().complete(Time::ZERO, Time::ZERO + QUEUE_TIME);
        assert_eq!(window.0.lock().estimate.size, INITIAL_SIZE);
    }

    #[test]
    fn full_window_admits_small_requests_and_one_of_each_group() {
        let window = Window::new(false);
        let enter = |group, bytes| Box::pin(window.enter(Group(group), bytes));
        let stalled = enter(1, MIB).now_or_never().unwrap();
        let [cancelled, mut next, mut last] = [(); 3].map(|()| {
            let mut waiting = enter(1, MIB);
            assert!((&mut waiting).now_or_never().is_none());
            waiting
        });
        assert!(enter(1, MIN_REQUEST - 1).now_or_never().is_some());
        assert!(enter(2, MIB).now_or_never().is_some());
        drop((cancelled, stalled));
        let next = (&mut next).now_or_never().unwrap();
        assert!((&mut last).now_or_never().is_none());
        drop((next, last));
        assert_eq!(window.0.lock().flight, 0);
    }
}

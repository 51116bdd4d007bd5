//! Waits until the requests that the kernel has queued have reached the file system.
//!
//! A request is first in the device's queue, then with an event-loop thread, and then started. The
//! queue is first in, first out, and a thread holds one request at a time. So all earlier requests
//! are started once the queue has been empty, and each thread has slept or started a request since.

use std::{
    collections::BTreeMap,
    os::fd::OwnedFd,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use world::{Time, World, procfs::Task};

const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// More than the background requests and the threads that can wait at once. The queue of a busy mount
/// may never be empty.
const MAX_QUEUED_REQUESTS: u64 = 1 << 17;
/// fuser names its event-loop threads with this prefix and a number.
const THREAD_PREFIX: &str = "fuser-";

/// The progress of the event-loop threads.
#[derive(Default)]
pub(crate) struct Intake {
    /// The number of calls of [`Intake::wait`] in progress.
    waiters: AtomicUsize,
    /// For each thread ID, the requests that the thread started while there was a waiter.
    started: Mutex<BTreeMap<i32, u64>>,
    threads: OnceLock<Vec<i32>>,
}

/// Counts as a waiter until it is dropped.
struct Waiter<'a>(&'a AtomicUsize);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Intake {
    /// Called by an event-loop thread after it has started a request.
    pub(crate) fn request_started(&self) {
        if self.waiters.load(Ordering::SeqCst) > 0 {
            let thread = rustix::thread::gettid().as_raw_nonzero().get();
            *self.started.lock().entry(thread).or_default() += 1;
        }
    }

    /// Waits until every request that is queued on `device` now has been started, or until
    /// `deadline`.
    pub(crate) async fn wait(&self, world: &World, device: &OwnedFd, deadline: Time) {
        self.waiters.fetch_add(1, Ordering::SeqCst);
        let _waiter = Waiter(&self.waiters);
        let count_started = || self.started.lock().values().sum::<u64>();
        let last = count_started() + MAX_QUEUED_REQUESTS;
        while has_request(device) && count_started() < last && world.clock.now() < deadline {
            world.clock.sleep(POLL_INTERVAL).await;
        }
        let before = self.started.lock().clone();
        for thread in self.threads.get_or_init(event_loop_threads) {
            while is_running(*thread)
                && self.started.lock().get(thread) == before.get(thread)
                && world.clock.now() < deadline
            {
                world.clock.sleep(POLL_INTERVAL).await;
            }
        }
    }
}

fn has_request(device: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(device, PollFlags::IN)];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().contains(PollFlags::IN)
}

fn event_loop_threads() -> Vec<i32> {
    let own = Task::own();
    let is_event_loop =
        |id: &u32| own.thread(*id).text("comm").is_some_and(|name| name.starts_with(THREAD_PREFIX));
    own.thread_ids().into_iter().filter(is_event_loop).map(u32::cast_signed).collect()
}

/// Whether a thread exists and is not in an interruptible sleep, such as a `read` of the device.
fn is_running(thread: i32) -> bool {
    state(thread).is_some_and(|state| state != 'S')
}

/// Whether a thread of this process is on a CPU or waits for one.
pub(crate) fn is_runnable(thread: i32) -> bool {
    state(thread) == Some('R')
}

fn state(thread: i32) -> Option<char> {
    Some(Task::own().thread(thread.cast_unsigned()).stat().ok()?.state)
}

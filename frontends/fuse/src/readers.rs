//! Schedules the event-loop threads that read requests from the FUSE device.
//!
//! Waking a sleeping thread costs more than serving a typical request: two context switches, plus
//! inter-processor interrupts in a virtual machine. After a reply, a thread therefore busy-polls
//! briefly for the next request before it blocks in `read`.
//!
//! The other threads park meanwhile, because the kernel wakes a thread blocked in `read` for every
//! request, no matter which thread takes it. A parked thread is unparked when the active one is
//! busy with a large request, or when several requests are queued.

use std::{
    cell::RefCell,
    fs::File,
    os::{fd::OwnedFd, unix::fs::FileExt as _},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use world::{Time, World};

use crate::{intake::Intake, reader_pause::ReaderPause, write_backlog::WriteBacklog};

/// How long to busy-poll. Programs that work through files send their next request after 5 to 30
/// microseconds.
const SPIN_TIME: Duration = Duration::from_micros(50);
/// After this many failed spins in a row, spinning stops until a request arrives that a spin would
/// have caught.
const MAX_SPIN_MISSES: u32 = 4;
/// After this many consecutive requests that were ready at the first poll, check the queue depth.
/// Such a streak does not prove a backlog: a single caller may be sharing this thread's CPU.
const BACKLOG_CHECK_STREAK: u32 = 64;
/// The number of outstanding requests at which another thread is unparked.
const BACKLOG_THRESHOLD: u32 = 4;
/// From this request size on, copying takes longer than waking another thread.
const LARGE_REQUEST_BYTES: usize = 128 << 10;
/// With [`Readers::expect_destroy`], a thread unparks after this long without a request.
const IDLE_PARK_TIMEOUT: Duration = Duration::from_millis(10);

/// The event-loop threads of one mount.
pub(crate) struct Readers {
    world: World,
    device: OnceLock<OwnedFd>,
    /// The fusectl file with the number of outstanding requests. Only root can read it.
    waiting_file: OnceLock<File>,
    threads: Mutex<Threads>,
    unparked: Condvar,
    /// Consecutive spins that found no request.
    spin_misses: AtomicU32,
    /// When the last unsuccessful spin ended, in clock nanoseconds.
    last_miss: AtomicU64,
    /// The ID of the last request that needs no reply.
    last_forget: AtomicU64,
    intake: Intake,
    pub(crate) pause: ReaderPause,
    pub(crate) backlog: Arc<WriteBacklog>,
}

/// The state of the threads that have handled at least one request. At least one is active, unless
/// all are busy with large requests.
#[derive(Default)]
struct Threads {
    /// Threads that are reading, or will read, from the device.
    active: u32,
    parked: u32,
    /// Threads that were unparked but have not woken yet. They count as active.
    wakeups: u32,
    /// Set when one thread has exited; the others will follow.
    exiting: bool,
    /// Requests handled so far.
    handled: u64,
    /// See [`Readers::expect_destroy`].
    expects_destroy: bool,
}

/// The outcome of polling the device.
#[derive(PartialEq, Eq)]
enum PollOutcome {
    /// A request was ready at the first poll.
    Ready,
    /// A request arrived while spinning.
    AfterSpin,
    Empty,
}

/// Per-thread state. Dropped when the thread exits.
struct ThreadState {
    readers: Arc<Readers>,
    /// The thread is copying a large request and does not count as active.
    copying: bool,
    /// Consecutive requests that were ready at the first poll.
    ready_streak: u32,
}

thread_local! {
    static THREAD: RefCell<Option<ThreadState>> = const { RefCell::new(None) };
}

impl Drop for ThreadState {
    fn drop(&mut self) {
        self.readers.threads.lock().exiting = true;
        self.readers.unparked.notify_all();
    }
}

impl Readers {
    pub(crate) fn new(world: &World) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            device: OnceLock::new(),
            waiting_file: OnceLock::new(),
            threads: Mutex::default(),
            unparked: Condvar::new(),
            spin_misses: AtomicU32::new(0),
            last_miss: AtomicU64::new(0),
            last_forget: AtomicU64::new(0),
            intake: Intake::default(),
            pause: ReaderPause::default(),
            backlog: WriteBacklog::new(world),
        })
    }

    /// Sets the device to poll.
    pub(crate) fn set_device(&self, device: OwnedFd) {
        let _ = self.device.set(device);
    }

    pub(crate) fn device(&self) -> Option<&OwnedFd> {
        self.device.get()
    }

    /// Sets the file from which the queue depth is read.
    pub(crate) fn set_waiting_file(&self, waiting: File) {
        let _ = self.waiting_file.set(waiting);
    }

    /// Limits how long a thread stays parked on an idle mount. A thread parks inside a request
    /// handler, and fuser handles DESTROY only after every handler has returned, so a thread that
    /// parked indefinitely would block the `umount` of a `fuseblk` mount.
    pub(crate) fn expect_destroy(&self) {
        self.threads.lock().expects_destroy = true;
    }

    /// See [`Intake::wait`].
    pub(crate) async fn wait_for_queued_requests(&self, deadline: Time) {
        if let Some(device) = self.device.get() {
            let _urgency = self.backlog.begin_urgency();
            self.intake.wait(&self.world, device, deadline).await;
        }
    }

    fn queue_depth(&self) -> u32 {
        let mut text = [0; 16];
        let read = self.waiting_file.get().and_then(|file| file.read_at(&mut text, 0).ok());
        let text = std::str::from_utf8(&text[..read.unwrap_or(0)]).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Called when a request arrives. Re-enables spinning if a spin would have caught the request.
    pub(crate) fn before_request(&self) {
        if self.spin_misses.load(Ordering::Relaxed) >= MAX_SPIN_MISSES {
            let last_miss = Time(self.last_miss.load(Ordering::Relaxed));
            if self.world.clock.now().since(last_miss) < SPIN_TIME {
                self.spin_misses.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Called before this thread copies `bytes` of data. For a large copy, another thread takes
    /// over reading.
    pub(crate) fn before_copy(&self, bytes: usize) {
        if bytes < LARGE_REQUEST_BYTES {
            return;
        }
        THREAD.with_borrow_mut(|thread| {
            if let Some(thread) = thread.as_mut().filter(|thread| !thread.copying) {
                thread.copying = true;
                let mut threads = self.threads.lock();
                threads.active -= 1;
                if threads.active == 0 {
                    self.unpark_one(&mut threads);
                }
            }
        });
    }

    /// Begins a [pause](ReaderPause), which the parked threads join at once.
    pub(crate) fn begin_pause(&self) {
        self.pause.set(true);
        let _threads = self.threads.lock();
        self.unparked.notify_all();
    }

    /// Called after a request.
    pub(crate) fn after_request(self: &Arc<Self>) {
        self.intake.request_started();
        self.poll_or_park();
        self.pause.wait_if_requested();
    }

    /// Polls for the next request, and parks if there is none and another thread is active.
    fn poll_or_park(self: &Arc<Self>) {
        let Some(device) = self.device.get() else { return };
        THREAD.with_borrow_mut(|thread| {
            let thread = thread.get_or_insert_with(|| {
                self.threads.lock().active += 1;
                ThreadState { readers: self.clone(), copying: false, ready_streak: 0 }
            });
            if std::mem::take(&mut thread.copying) {
                self.threads.lock().active += 1;
            }
            let alone = {
                let mut threads = self.threads.lock();
                threads.handled += 1;
                threads.active == 1
            };
            let outcome = self.poll_device(device, alone);
            thread.ready_streak =
                if outcome == PollOutcome::Ready { thread.ready_streak + 1 } else { 0 };
            if thread.ready_streak == BACKLOG_CHECK_STREAK {
                thread.ready_streak = 0;
                if self.queue_depth() >= BACKLOG_THRESHOLD {
                    self.unpark_one(&mut self.threads.lock());
                }
            }
            if outcome == PollOutcome::Empty {
                self.park();
            }
        });
    }

    /// Called after each item of a FORGET or BATCH_FORGET, which follows every unlink and gets no
    /// reply. Spins only after the first item, which is usually the only one. Never parks, because
    /// more items may follow.
    pub(crate) fn after_forget(&self, request: u64) {
        if self.last_forget.swap(request, Ordering::Relaxed) != request
            && let Some(device) = self.device.get()
        {
            let alone = self.threads.lock().active == 1;
            self.poll_device(device, alone);
        }
    }

    /// Polls the device. Only a sole active thread spins: two would each be woken by the requests
    /// that the other takes.
    fn poll_device(&self, device: &OwnedFd, alone: bool) -> PollOutcome {
        let start = self.world.clock.now();
        let mut now = start;
        let mut outcome = PollOutcome::Ready;
        if self.spin_misses.load(Ordering::Relaxed) < MAX_SPIN_MISSES {
            while now.since(start) < SPIN_TIME {
                let mut device = [PollFd::new(device, PollFlags::IN)];
                // Leave errors for `read` to report.
                if poll(&mut device, Some(&Timespec::default())) != Ok(0) {
                    self.spin_misses.store(0, Ordering::Relaxed);
                    return outcome;
                }
                if !alone {
                    return PollOutcome::Empty;
                }
                outcome = PollOutcome::AfterSpin;
                std::thread::yield_now();
                now = self.world.clock.now();
            }
            self.spin_misses.fetch_add(1, Ordering::Relaxed);
        }
        self.last_miss.store(now.0, Ordering::Relaxed);
        PollOutcome::Empty
    }

    fn unpark_one(&self, threads: &mut Threads) {
        if threads.parked > 0 {
            threads.parked -= 1;
            threads.active += 1;
            threads.wakeups += 1;
            self.unparked.notify_one();
        }
    }

    /// Parks until unparked, unless no other thread is active. The active thread exits with the
    /// mount at the latest, which also unparks this one.
    fn park(&self) {
        let mut threads = self.threads.lock();
        if threads.active <= 1 || threads.exiting {
            return;
        }
        threads.active -= 1;
        threads.parked += 1;
        while threads.wakeups == 0 && !threads.exiting {
            let handled = threads.handled;
            let must_leave = if self.pause.is_requested() {
                true
            } else if threads.expects_destroy {
                self.unparked.wait_for(&mut threads, IDLE_PARK_TIMEOUT).timed_out()
                    && threads.handled == handled
                    && threads.wakeups == 0
            } else {
                self.unparked.wait(&mut threads);
                false
            };
            if must_leave {
                threads.parked -= 1;
                threads.active += 1;
                return;
            }
        }
        if threads.wakeups > 0 {
            threads.wakeups -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, os::fd::OwnedFd};

    use world::testing::DEADLINE;

    use super::*;

    /// Readers whose device is the read end of a pipe, and the pipe's write end.
    fn pipe_readers() -> (Arc<Readers>, OwnedFd) {
        let readers = Readers::new(&World::real());
        let (device, kernel) = std::io::pipe().unwrap();
        readers.set_device(device.into());
        (readers, kernel.into())
    }

    /// Runs `work` on another thread, as an event-loop thread would.
    fn spawn_reader(
        readers: &Arc<Readers>,
        work: impl FnOnce(&Arc<Readers>) + Send + 'static,
    ) -> std::sync::mpsc::Receiver<()> {
        let (done, ended) = std::sync::mpsc::channel();
        let readers = readers.clone();
        let tasks = readers.world.tasks.clone();
        tasks.thread(
            "reader",
            Box::new(move || {
                work(&readers);
                let _ = done.send(());
            }),
        );
        ended
    }

    fn wait_until(readers: &Readers, condition: impl Fn(&Threads) -> bool) {
        let deadline = readers.world.clock.now() + DEADLINE;
        while !condition(&readers.threads.lock()) {
            assert!(readers.world.clock.now() < deadline);
            std::thread::yield_now();
        }
    }

    #[tokio::test]
    async fn large_request_unparks_a_thread() {
        let (readers, _kernel) = pipe_readers();
        readers.after_request();
        let second = spawn_reader(&readers, |readers| readers.after_request());
        wait_until(&readers, |threads| threads.parked == 1 && threads.active == 1);
        readers.before_copy(100);
        assert!(second.try_recv().is_err(), "a small request must not unpark a thread");
        readers.before_copy(LARGE_REQUEST_BYTES);
        second.recv_timeout(DEADLINE).unwrap();
    }

    #[tokio::test]
    async fn only_a_backlog_unparks_a_thread() {
        let (readers, kernel) = pipe_readers();
        readers.after_request();
        let second = spawn_reader(&readers, |readers| readers.after_request());
        wait_until(&readers, |threads| threads.parked == 1);
        rustix::io::write(&kernel, b"request").unwrap();
        readers.spin_misses.store(0, Ordering::Relaxed);
        let mut waiting = tempfile::tempfile().unwrap();
        readers.set_waiting_file(waiting.try_clone().unwrap());
        for (count, parked) in [("1\n", 1), ("12\n", 0)] {
            waiting.write_all_at(count.as_bytes(), 0).unwrap();
            waiting.flush().unwrap();
            assert_eq!(readers.threads.lock().parked, 1);
            for _ in 0..BACKLOG_CHECK_STREAK {
                readers.after_request();
            }
            assert_eq!(readers.threads.lock().parked, parked);
        }
        second.recv_timeout(DEADLINE).unwrap();
    }

    #[tokio::test]
    async fn batch_forget_spins_once() {
        let (readers, _kernel) = pipe_readers();
        readers.threads.lock().active = 1;
        [7, 7, 7, 8].into_iter().for_each(|request| readers.after_forget(request));
        assert_eq!(readers.spin_misses.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn idle_thread_unparks_for_destroy() {
        let (readers, _kernel) = pipe_readers();
        readers.expect_destroy();
        readers.after_request();
        let second = spawn_reader(&readers, |readers| readers.after_request());
        second.recv_timeout(DEADLINE).unwrap();
        let threads = readers.threads.lock();
        assert_eq!((threads.active, threads.parked), (2, 0));
    }

    #[tokio::test]
    async fn parked_thread_exits_with_active_one() {
        let (readers, _kernel) = pipe_readers();
        let first = spawn_reader(&readers, |readers| {
            readers.after_request();
            wait_until(readers, |threads| threads.parked == 1);
        });
        wait_until(&readers, |threads| threads.active == 1);
        readers.after_request();
        first.recv_timeout(DEADLINE).unwrap();
    }

    #[tokio::test]
    async fn spinning_stops_and_resumes() {
        let (readers, kernel) = pipe_readers();
        for _ in 0..MAX_SPIN_MISSES {
            readers.after_request();
        }
        rustix::io::write(&kernel, b"request").unwrap();
        readers.after_request();
        assert_eq!(
            readers.spin_misses.load(Ordering::Relaxed),
            MAX_SPIN_MISSES,
            "spinning is disabled"
        );
        readers.last_miss.store(0, Ordering::Relaxed);
        readers.before_request();
        assert_eq!(
            readers.spin_misses.load(Ordering::Relaxed),
            MAX_SPIN_MISSES,
            "the request came too late for a spin"
        );
        readers.last_miss.store(readers.world.clock.now().0, Ordering::Relaxed);
        readers.before_request();
        assert_eq!(readers.spin_misses.load(Ordering::Relaxed), 0);
    }
}

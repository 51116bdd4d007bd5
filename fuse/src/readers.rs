//! Which event-loop thread listens to the kernel, and how.
//!
//! A request that finds its thread asleep costs more than its answer: two changes of task, and where the machine is
//! virtual, interrupts between processors. So the thread that has answered looks for the next request for a moment
//! before it sleeps. The others rest meanwhile, for the kernel wakes one of those that are asleep in `read` for
//! every request, whoever takes it. They are called when the listener has its hands full: with a large request, or when
//! several wait. What a request is, is not known here.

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

/// How long to look for the next request. Programs that work through files come back after 5 to 30 microseconds.
const MOMENT: Duration = Duration::from_micros(50);
/// After so many looks in vain there is no other until a request has come that one would have seen.
const IN_VAIN: u32 = 4;
/// So many requests in a row were there at the first look. That may be because the one program that asks has this
/// thread's processor, so it is then counted how many wait.
const IN_A_ROW: u32 = 64;
/// So many programs that wait are too many for one thread.
const CROWD: u32 = 4;
/// From this size on, copying takes longer than waking another thread.
const LARGE: usize = 128 << 10;
/// With [`Listeners::expect_destroy`], a thread stops resting after this long without a request.
const IDLE_REST_LIMIT: Duration = Duration::from_millis(10);

/// The event-loop threads of one mount.
pub(crate) struct Listeners {
    world: World,
    device: OnceLock<OwnedFd>,
    /// Where the kernel says how many requests are not answered. Only root may look.
    waiting: OnceLock<File>,
    seats: Mutex<Seats>,
    called: Condvar,
    /// Looks in vain since the last that was not.
    vain: AtomicU32,
    /// When the last look ended in vain, in the clock's nanoseconds.
    since: AtomicU64,
    /// The last request that had no answer.
    unanswered: AtomicU64,
}

/// How the threads that have had a request are placed. One of them always listens, unless all have a large one.
#[derive(Default)]
struct Seats {
    listening: u32,
    resting: u32,
    /// Resting ones that were called and have not noticed yet; they count as listening.
    called: u32,
    /// A thread has ended, and so all will.
    over: bool,
    /// Requests handled so far.
    handled: u64,
    /// See [`Listeners::expect_destroy`].
    expects_destroy: bool,
}

/// What a look saw.
#[derive(PartialEq, Eq)]
enum Look {
    Waiting,
    Soon,
    Nothing,
}

/// A thread's place; it ends with the thread.
struct Seat {
    listeners: Arc<Listeners>,
    /// It has a large request in hand and does not count as listening.
    away: bool,
    /// Requests in a row that were there at the first look.
    row: u32,
}

thread_local! {
    static SEAT: RefCell<Option<Seat>> = const { RefCell::new(None) };
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.listeners.seats.lock().over = true;
        self.listeners.called.notify_all();
    }
}

impl Listeners {
    pub(crate) fn new(world: &World) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            device: OnceLock::new(),
            waiting: OnceLock::new(),
            seats: Mutex::default(),
            called: Condvar::new(),
            vain: AtomicU32::new(0),
            since: AtomicU64::new(0),
            unanswered: AtomicU64::new(0),
        })
    }

    /// From now on there is a device to look at.
    pub(crate) fn watch(&self, device: OwnedFd) {
        let _ = self.device.set(device);
    }

    /// From now on it can be asked how many requests wait.
    pub(crate) fn count(&self, waiting: File) {
        let _ = self.waiting.set(waiting);
    }

    /// Limits how long a thread rests on an idle mount. A thread rests inside a request handler,
    /// and fuser handles DESTROY only after every handler has returned, so a thread that rested
    /// indefinitely would block the `umount` of a `fuseblk` mount.
    pub(crate) fn expect_destroy(&self) {
        self.seats.lock().expects_destroy = true;
    }

    fn waiting(&self) -> u32 {
        let mut text = [0; 16];
        let read = self.waiting.get().and_then(|file| file.read_at(&mut text, 0).ok());
        let text = std::str::from_utf8(&text[..read.unwrap_or(0)]).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// A request has come. Had it been seen if somebody had looked?
    pub(crate) fn took(&self) {
        if self.vain.load(Ordering::Relaxed) >= IN_VAIN {
            let since = Time(self.since.load(Ordering::Relaxed));
            if self.world.clock.now().since(since) < MOMENT {
                self.vain.store(0, Ordering::Relaxed);
            }
        }
    }

    /// This thread begins with `bytes` of data: if that is much, another one listens meanwhile.
    pub(crate) fn copies(&self, bytes: usize) {
        if bytes < LARGE {
            return;
        }
        SEAT.with_borrow_mut(|seat| {
            if let Some(seat) = seat.as_mut().filter(|seat| !seat.away) {
                seat.away = true;
                let mut seats = self.seats.lock();
                seats.listening -= 1;
                if seats.listening == 0 {
                    self.call(&mut seats);
                }
            }
        });
    }

    /// This thread is done with a request and will read the next one: it looks whether that is soon, or rests if
    /// another thread listens.
    pub(crate) fn next(self: &Arc<Self>) {
        let Some(device) = self.device.get() else { return };
        SEAT.with_borrow_mut(|seat| {
            let seat = seat.get_or_insert_with(|| {
                self.seats.lock().listening += 1;
                Seat { listeners: self.clone(), away: false, row: 0 }
            });
            if std::mem::take(&mut seat.away) {
                self.seats.lock().listening += 1;
            }
            let alone = {
                let mut seats = self.seats.lock();
                seats.handled += 1;
                seats.listening == 1
            };
            let seen = self.look(device, alone);
            seat.row = if seen == Look::Waiting { seat.row + 1 } else { 0 };
            if seat.row == IN_A_ROW {
                seat.row = 0;
                if self.waiting() >= CROWD {
                    self.call(&mut self.seats.lock());
                }
            }
            if seen == Look::Nothing {
                self.rest();
            }
        });
    }

    /// This thread is done with a part of a `request` that has no answer, such as follows every unlink. It looks for the next
    /// one after the first part, which mostly is the only one; it cannot rest, since more may follow.
    pub(crate) fn linger(&self, request: u64) {
        if self.unanswered.swap(request, Ordering::Relaxed) != request
            && let Some(device) = self.device.get()
        {
            let alone = self.seats.lock().listening == 1;
            self.look(device, alone);
        }
    }

    /// Only who listens alone looks longer than once: of two, each would be woken by what the other takes.
    fn look(&self, device: &OwnedFd, alone: bool) -> Look {
        let begun = self.world.clock.now();
        let mut now = begun;
        let mut seen = Look::Waiting;
        if self.vain.load(Ordering::Relaxed) < IN_VAIN {
            while now.since(begun) < MOMENT {
                let mut device = [PollFd::new(device, PollFlags::IN)];
                // An error is for `read` to find.
                if poll(&mut device, Some(&Timespec::default())) != Ok(0) {
                    self.vain.store(0, Ordering::Relaxed);
                    return seen;
                }
                if !alone {
                    return Look::Nothing;
                }
                seen = Look::Soon;
                std::thread::yield_now();
                now = self.world.clock.now();
            }
            self.vain.fetch_add(1, Ordering::Relaxed);
        }
        self.since.store(now.0, Ordering::Relaxed);
        Look::Nothing
    }

    fn call(&self, seats: &mut Seats) {
        if seats.resting > 0 {
            seats.resting -= 1;
            seats.listening += 1;
            seats.called += 1;
            self.called.notify_one();
        }
    }

    /// Waits to be called, unless nobody else listens. Whoever listens ends with the mount at the latest, and then this does, too.
    fn rest(&self) {
        let mut seats = self.seats.lock();
        if seats.listening <= 1 || seats.over {
            return;
        }
        seats.listening -= 1;
        seats.resting += 1;
        while seats.called == 0 && !seats.over {
            let handled = seats.handled;
            if !seats.expects_destroy {
                self.called.wait(&mut seats);
            } else if self.called.wait_for(&mut seats, IDLE_REST_LIMIT).timed_out()
                && seats.handled == handled
                && seats.called == 0
            {
                seats.resting -= 1;
                seats.listening += 1;
                return;
            }
        }
        if seats.called > 0 {
            seats.called -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, os::fd::OwnedFd};

    use super::*;

    /// Two threads of a mount that has the end of a pipe for a device, and what the pipe is written through.
    fn mounted() -> (Arc<Listeners>, OwnedFd) {
        let listeners = Listeners::new(&World::real());
        let (device, kernel) = std::io::pipe().unwrap();
        listeners.watch(device.into());
        (listeners, kernel.into())
    }

    /// What another thread does, as if it were one of the mount's.
    fn other(
        listeners: &Arc<Listeners>,
        work: impl FnOnce(&Arc<Listeners>) + Send + 'static,
    ) -> std::sync::mpsc::Receiver<()> {
        let (done, ended) = std::sync::mpsc::channel();
        let listeners = listeners.clone();
        let tasks = listeners.world.tasks.clone();
        tasks.thread(
            "listener",
            Box::new(move || {
                work(&listeners);
                let _ = done.send(());
            }),
        );
        ended
    }

    fn until(listeners: &Listeners, holds: impl Fn(&Seats) -> bool) {
        let begun = listeners.world.clock.now();
        while !holds(&listeners.seats.lock()) {
            assert!(listeners.world.clock.now().since(begun) < Duration::from_secs(20));
            std::thread::yield_now();
        }
    }

    #[tokio::test]
    async fn the_second_rests_until_the_first_has_a_large_request() {
        let (listeners, _kernel) = mounted();
        listeners.next();
        let second = other(&listeners, |listeners| listeners.next());
        until(&listeners, |seats| seats.resting == 1 && seats.listening == 1);
        listeners.copies(100);
        assert!(second.try_recv().is_err(), "a small one calls nobody");
        listeners.copies(LARGE);
        second.recv_timeout(Duration::from_secs(20)).unwrap();
    }

    #[tokio::test]
    async fn many_that_wait_call_the_second_and_one_that_is_quick_does_not() {
        let (listeners, kernel) = mounted();
        listeners.next();
        let second = other(&listeners, |listeners| listeners.next());
        until(&listeners, |seats| seats.resting == 1);
        rustix::io::write(&kernel, b"request").unwrap();
        listeners.vain.store(0, Ordering::Relaxed);
        let mut waiting = tempfile::tempfile().unwrap();
        listeners.count(waiting.try_clone().unwrap());
        for (count, resting) in [("1\n", 1), ("12\n", 0)] {
            waiting.write_all_at(count.as_bytes(), 0).unwrap();
            waiting.flush().unwrap();
            assert_eq!(listeners.seats.lock().resting, 1);
            for _ in 0..IN_A_ROW {
                listeners.next();
            }
            assert_eq!(listeners.seats.lock().resting, resting);
        }
        second.recv_timeout(Duration::from_secs(20)).unwrap();
    }

    #[tokio::test]
    async fn a_request_without_an_answer_is_followed_by_one_look_however_many_parts_it_has() {
        let (listeners, _kernel) = mounted();
        listeners.seats.lock().listening = 1;
        [7, 7, 7, 8].into_iter().for_each(|request| listeners.linger(request));
        assert_eq!(listeners.vain.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn a_resting_thread_leaves_its_handler_on_an_idle_mount_that_expects_destroy() {
        let (listeners, _kernel) = mounted();
        listeners.expect_destroy();
        listeners.next();
        let second = other(&listeners, |listeners| listeners.next());
        second.recv_timeout(Duration::from_secs(20)).unwrap();
        let seats = listeners.seats.lock();
        assert_eq!((seats.listening, seats.resting), (2, 0));
    }

    #[tokio::test]
    async fn who_rests_ends_with_who_listens() {
        let (listeners, _kernel) = mounted();
        let first = other(&listeners, |listeners| {
            listeners.next();
            until(listeners, |seats| seats.resting == 1);
        });
        until(&listeners, |seats| seats.listening == 1);
        listeners.next();
        first.recv_timeout(Duration::from_secs(20)).unwrap();
    }

    #[tokio::test]
    async fn a_quiet_mount_is_not_looked_at_until_requests_come_soon_again() {
        let (listeners, kernel) = mounted();
        for _ in 0..IN_VAIN {
            listeners.next();
        }
        rustix::io::write(&kernel, b"request").unwrap();
        listeners.next();
        assert_eq!(listeners.vain.load(Ordering::Relaxed), IN_VAIN, "no look, no find");
        listeners.since.store(0, Ordering::Relaxed);
        listeners.took();
        assert_eq!(listeners.vain.load(Ordering::Relaxed), IN_VAIN, "it came late");
        listeners.since.store(listeners.world.clock.now().0, Ordering::Relaxed);
        listeners.took();
        assert_eq!(listeners.vain.load(Ordering::Relaxed), 0);
    }
}

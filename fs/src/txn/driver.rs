//! The driver of operations: tries, provides what was missing, tries again.
//!
//! An attempt runs under the mutex and never waits; so an operation on what is cached and locked
//! is ready at its first poll, and a miss is the same code with waits in between. What is waited
//! for always has a deadline.

use std::{collections::BTreeMap, future::Future, time::Duration};

use lockservice::{Mode, Name, Pin, Span};
use world::Time;

use crate::{
    cache::load::Form,
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::State,
    txn::{Access, MAX_CHANGED, Need, Stop, Tx, cancel::is_cancelled},
    writeback::backpressure::WriteBackPause,
};

/// Bytes of changes, as far as they are known, at which they are weighed; if half of it is left, the log is pushed without
/// waiting for its time.
const PUSH_AT: u64 = MAX_CHANGED / 2;

/// After so many failed attempts an operation pins every lock that it uses.
const PIN_ALL: u32 = 2;

/// What an operation keeps from attempt to attempt.
#[derive(Default)]
pub(crate) struct Hands<'a> {
    deadline: Option<Time>,
    attempts: u32,
    used: Vec<(Name, Mode)>,
    wanted: BTreeMap<Name, Mode>,
    pins: BTreeMap<Name, (Mode, Pin)>,
    /// Asked for more locks than it needs.
    ahead: bool,
    /// The throttle has admitted this write.
    admitted: bool,
    pause: Option<WriteBackPause<'a>>,
}

impl Fs {
    /// Runs an operation to its end. `op` is called again and again, each time from the start,
    /// until it misses nothing.
    pub(crate) async fn run<T: Send>(
        &self,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(Access::Operation, &mut op).await
    }

    /// As [`Fs::run`], for reads and writes of files: they pass a gate that is still open.
    pub(crate) async fn run_io<T: Send>(
        &self,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(Access::Io, &mut op).await
    }

    /// As [`Fs::run`], through the gates that `access` passes.
    pub(crate) async fn run_inner<T: Send>(
        &self,
        access: Access,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(access, &mut op).await
    }

    async fn drive<T: Send>(
        &self,
        access: Access,
        op: &mut (impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send),
    ) -> Result<T, Error> {
        match self.attempt(access, op, None)? {
            Ok(done) => Ok(done),
            // On the heap: every hit would else carry, and copy from call to call, the room that a miss needs.
            Err(need) => Box::pin(self.drive_on(access, op, need)).await,
        }
    }

    async fn drive_on<T: Send>(
        &self,
        access: Access,
        op: &mut (impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send),
        mut need: Need,
    ) -> Result<T, Error> {
        let mut hands = Hands::default();
        loop {
            hands.attempts += 1;
            self.provide(need, access, &mut hands).await?;
            match self.attempt(access, op, Some(&mut hands))? {
                Ok(done) => return Ok(done),
                Err(missing) => need = missing,
            }
        }
    }

    fn attempt<T>(
        &self,
        access: Access,
        op: &mut impl FnMut(&mut Tx<'_>) -> Result<T, Stop>,
        hands: Option<&mut Hands<'_>>,
    ) -> Result<Result<T, Need>, Error> {
        if matches!(access, Access::Operation | Access::Io) && is_cancelled() {
            return Err(Error::Late("a cancelled call"));
        }
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if let Some(error) = &state.dead {
            return Err(error.clone());
        }
        if state.closing && matches!(access, Access::Operation | Access::Io) {
            return Err(Error::Closed);
        }
        // Waiting writers go first when there is room again.
        self.admit_writers(state);
        state.throttle.admitted = hands.as_ref().is_some_and(|hands| hands.admitted);
        let mut tx = Tx::new(self, state, access);
        match op(&mut tx).and_then(|done| tx.draw().map(|()| done)) {
            Ok(done) => {
                tx.commit();
                state.counters.operations += 1;
                state.evict(self.config.cache_bytes);
                self.wake(state);
                Ok(Ok(done))
            }
            Err(Stop::Fail(error)) => Err(error),
            Err(Stop::Need(need)) => {
                if let Some(hands) = hands {
                    hands.used = std::mem::take(&mut tx.used);
                }
                state.counters.waits += 1;
                Ok(Err(need))
            }
        }
    }

    /// Starts the background work that the state calls for.
    fn wake(&self, state: &mut State) {
        if state.changed_bytes > PUSH_AT {
            state.weigh_changes();
            if state.changed_bytes > PUSH_AT / 2 {
                self.signals.push.notify_one();
            }
        }
        if !state.orphans.is_empty() || !state.trims.is_empty() {
            self.signals.reap.notify_one();
        }
        self.relieve(state);
    }

    async fn provide<'a>(
        &'a self,
        need: Need,
        access: Access,
        hands: &mut Hands<'a>,
    ) -> Result<(), Error> {
        let patience = self.config.patience;
        let deadline = *hands.deadline.get_or_insert_with(|| self.world.clock.now() + patience);
        match need {
            Need::Lock(name, mode) => {
                self.prefetch_open_locks((name, mode), access, hands, deadline).await;
                self.in_time(deadline, "a lock holder", self.lock(hands, name, mode)).await
            }
            Need::Entry(found, mode) => {
                if !std::mem::replace(&mut hands.ahead, true) {
                    // Whoever waits for many locks holds none.
                    hands.pins.clear();
                    let _ = self.world.until(deadline, self.lock_around(found, mode)).await;
                }
                self.in_time(deadline, "a lock holder", self.lock(hands, found.ino.lock(), mode))
                    .await
            }
            Need::Passage(name) => {
                let passes = self.settled(move |state| !state.gates.holds_back(name));
                self.in_time(deadline, "the kernel", passes).await
            }
            Need::Inode(ino) => {
                self.in_time(deadline, "the virtual disk", self.load_around(ino, access)).await
            }
            Need::Page(at, lock, kind) => {
                let load = self.load_page_around(at, lock, kind, access);
                self.in_time(deadline, "the virtual disk", load).await
            }
            Need::Data(ino, first, count) => {
                self.read_around(ino);
                let load = self.load_data(ino, first..first + count, Form::Pages);
                self.in_time(deadline, "the virtual disk", load).await
            }
            Need::Quiet(ino) => self.await_quiet(ino, hands).await,
            Need::Clean(ino) => {
                self.await_write_out(hands, "a write-back", self.write_back(vec![ino])).await
            }
            Need::Room => {
                // A revocation need not wait for the throttle: the admission outlasts the lock.
                hands.pins.clear();
                hands.admitted = true;
                self.await_write_out(hands, "a write-back", self.make_room()).await
            }
            Need::Placing => {
                // The log may wait for write-backs, and these for locks.
                hands.pins.clear();
                self.await_write_out(hands, "the log", self.place_metadata()).await
            }
            Need::Space(bytes) => {
                self.in_time(deadline, "the virtual disk", self.ask_space(bytes)).await
            }
            Need::Growth(bytes) => {
                self.in_time(deadline, "the virtual disk", self.ask_growth(bytes)).await
            }
            Need::Push => self.await_write_out(hands, "the log", self.push()).await,
            Need::Journal => self.in_time(deadline, "a journal", self.upgrade_to_writable()).await,
            Need::InodeSegment => {
                // To look whether a segment is free, the clerk gives up what it shares there, and waits
                // for pins on it: ours among them.
                hands.pins.clear();
                self.in_time(deadline, "the lock service", self.take_inode_segment()).await
            }
            Need::SpaceSegment => {
                hands.pins.clear();
                self.in_time(deadline, "the lock service", self.take_space_segment()).await
            }
        }
    }

    /// Once per operation, takes the locks of the open files that the program will use next.
    async fn prefetch_open_locks(
        &self,
        (name, mode): (Name, Mode),
        access: Access,
        hands: &mut Hands<'_>,
        deadline: Time,
    ) {
        if !hands.ahead
            && let Some(files) = self.open_files_to_lock(name, mode, access)
        {
            hands.ahead = true;
            // Waiting for many locks while holding some could deadlock.
            hands.pins.clear();
            let _ = self.world.until(deadline, self.lock_together(&files, mode)).await;
        }
    }

    /// Waits until no job writes `ino`. No background job for it starts before the operation ends.
    async fn await_quiet<'a>(&'a self, ino: InodeNo, hands: &mut Hands<'a>) -> Result<(), Error> {
        hands.pause = Some(self.pause_write_back(&[ino]));
        let quiet = self.settled(|state| state.inodes.get(&ino).is_none_or(|slot| !slot.writing));
        self.await_write_out(hands, "a write-back", quiet).await
    }

    /// Waits for `work` under the operation's deadline, which the progress of write-back extends.
    async fn await_write_out(
        &self,
        hands: &mut Hands<'_>,
        who: &'static str,
        work: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<(), Error> {
        let first = self.world.clock.now() + self.config.patience;
        self.while_progressing(hands.deadline.get_or_insert(first), who, work).await
    }

    pub(crate) async fn in_time<T>(
        &self,
        deadline: Time,
        who: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        match self.world.until(deadline, work).await {
            Ok(result) => result,
            Err(world::Elapsed) => Err(Error::Late(who)),
        }
    }

    /// Acquires `name`, and what else the operation is known to need, in name order.
    async fn lock(&self, hands: &mut Hands<'_>, name: Name, mode: Mode) -> Result<(), Error> {
        if hands.attempts > PIN_ALL {
            for (used, how) in std::mem::take(&mut hands.used) {
                let wanted = hands.wanted.entry(used).or_insert(how);
                *wanted = how.max(*wanted);
            }
        }
        let wanted = hands.wanted.entry(name).or_insert(mode);
        *wanted = mode.max(*wanted);
        let weak = hands
            .pins
            .iter()
            .any(|(pinned, (how, _))| hands.wanted.get(pinned).is_some_and(|wanted| wanted > how));
        let first_missing =
            hands.wanted.keys().find(|wanted| !hands.pins.contains_key(wanted)).copied();
        let behind = hands.pins.keys().next_back() > first_missing.as_ref();
        if weak || behind {
            // Whoever waits holds only names before the one it waits for.
            hands.pins.clear();
        }
        let missing: Vec<(Name, Mode)> = hands
            .wanted
            .iter()
            .filter(|(name, _)| !hands.pins.contains_key(name))
            .map(|(name, mode)| (*name, *mode))
            .collect();
        for (name, mode) in missing {
            let pin = self.acquire(Span::one(name), mode).await?;
            hands.pins.insert(name, (mode, pin));
        }
        Ok(())
    }

    /// Waits until all of `span` is held in `mode`, and then opens the gates there that revocations of the past have left.
    /// What the same grant covers around it may be on its way out and stays shut: two mounts changed one directory when
    /// it was opened, too (`sim fs`, seed 461).
    pub(crate) async fn acquire(&self, span: Span, mode: Mode) -> Result<Pin, Error> {
        let pin = self.locks.acquire(span, span, mode).await?;
        self.state.lock().gates.lift(span, pin.held.mode);
        Ok(pin)
    }

    /// As [`Fs::acquire`], exclusively, but does not wait for other holders: `None` if `span` is not free.
    pub(crate) async fn try_acquire(&self, span: Span) -> Result<Option<Pin>, Error> {
        let pin = self.locks.try_acquire(span, Mode::Exclusive).await?;
        if let Some(pin) = &pin {
            self.state.lock().gates.lift(span, pin.held.mode);
        }
        Ok(pin)
    }

    /// Waits until `done` says so of the state; it is asked again whenever something settled.
    pub(crate) async fn settled(
        &self,
        mut done: impl FnMut(&mut State) -> bool + Send,
    ) -> Result<(), Error> {
        loop {
            let notified = self.signals.settled.notified();
            futures_util::pin_mut!(notified);
            notified.as_mut().enable();
            {
                let mut state = self.state.lock();
                if done(&mut state) {
                    return Ok(());
                }
                if let Some(error) = &state.dead {
                    return Err(error.clone());
                }
            }
            notified.await;
        }
    }

    /// The moment until which an answer under the locks held now may be believed.
    pub(crate) fn valid_until(&self) -> Time {
        let at_most: Duration = self.config.keep_at_most;
        self.locks.valid_until().min(self.world.clock.now() + at_most)
    }
}

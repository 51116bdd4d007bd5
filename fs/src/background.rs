//! Write-out: from memory to the disk, in the background and on demand, in large batches.
//!
//! The order is always: data of files, flushed; then the log; then metadata in place. Whoever
//! wants something durable asks for it and waits; the work itself is done by tasks of the mount,
//! so that an impatient caller interrupts nothing. The mutex is held only to take what is to be
//! written and to note that it was.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use blockstore::{Durability, Offset};
use bytes::Bytes;
use futures_util::{
    TryStreamExt,
    future::{Either, join_all, select},
    stream,
};
use tokio::sync::Notify;
use world::Time;

use crate::{error::Error, fs::Fs, journal::RING_BYTES, layout::geometry::InodeNo, state::State};

/// How often the background work looks whether something became due.
const BEAT: Duration = Duration::from_secs(1);
/// How often a mount looks for orphans that others have left in its segment.
const SEARCH: Duration = Duration::from_secs(60);
/// How long orphans gather before they are freed together.
const GATHER: Duration = Duration::from_millis(200);
/// How long a failed request to the disk rests before it is made again.
pub(crate) const REST: Duration = Duration::from_millis(200);
/// The largest write.
pub(crate) const PIECE: u64 = 1 << 20;
/// Writes under way at one time.
pub(crate) const PARALLEL: usize = 16;
/// Files and bytes of one write-back job.
const JOB_FILES: usize = 4096;
const JOB_BYTES: u64 = 32 << 20;

/// When the log is cut behind what was written in place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cut {
    /// At once: what is in the log may do harm, or the log needs the room.
    Now,
    /// When it is worth a write: with a lock that goes, nothing that was changed under it counts any more for who replays
    /// the log, and the next mount waits for the disk, too.
    Later,
}

/// What the background tasks wait for, and what others wait for of them.
#[derive(Default)]
pub(crate) struct Signals {
    /// Push the log.
    pub push: Notify,
    /// Write data back.
    pub data: Notify,
    /// Write metadata in place.
    pub home: Notify,
    /// Free orphans.
    pub reap: Notify,
    /// Something settled: a push, a write-back, a revocation.
    pub settled: Notify,
    /// Never comes, for what is done by the clock alone.
    pub never: Notify,
}

/// Which signal a task waits for.
type Which = fn(&Signals) -> &Notify;

impl Fs {
    /// Starts the background tasks. They end with the mount.
    pub(crate) fn start_write_out(self: &Arc<Self>) {
        self.spawn_loop("log push", |s| &s.push, |fs| fs.config.log_push_after, push_due);
        self.spawn_loop("data write-back", |s| &s.data, |_| BEAT, data_due);
        self.spawn_loop("maintenance", |s| &s.never, |_| BEAT, maintenance_due);
        self.spawn_loop("metadata write-out", |s| &s.home, |_| BEAT, home_due);
        self.spawn_loop("orphan reaper", |s| &s.reap, |_| BEAT, reap_due);
        self.spawn_loop("search for orphans", |s| &s.never, |_| SEARCH, search_due);
        let again = |fs: &Self| fs.config.data_push_after.max(BEAT);
        self.spawn_loop("repeated write-back", |s| &s.never, again, again_due);
    }

    /// A task that does `work` whenever its signal comes or `pause` has passed.
    fn spawn_loop<F>(
        self: &Arc<Self>,
        name: &'static str,
        which: Which,
        pause: fn(&Self) -> Duration,
        work: fn(Arc<Self>, bool) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let weak: Weak<Self> = Arc::downgrade(self);
        let signals = Arc::clone(&self.signals);
        let world = self.world.clone();
        let pause = pause(self);
        self.world.spawn(name, async move {
            loop {
                let called = {
                    let notified = which(&signals).notified();
                    futures_util::pin_mut!(notified);
                    match select(notified, world.clock.sleep(pause)).await {
                        Either::Left(_) => true,
                        Either::Right(_) => false,
                    }
                };
                let Some(fs) = weak.upgrade() else { return };
                if fs.state.lock().dead.is_some() {
                    return;
                }
                work(fs, called).await;
            }
        });
    }

    /// Pushes the log: on return everything that was changed before the call is in it, durably.
    /// [`Error::NoSpace`] if the disk has no room for it at present; it stays to be pushed.
    pub(crate) async fn push(&self) -> Result<(), Error> {
        let want = {
            let state = self.state.lock();
            if state.pushed >= state.serial {
                return state.dead.clone().map_or(Ok(()), Err);
            }
            state.serial
        };
        self.signals.push.notify_one();
        let mut full = false;
        self.settled(|state| {
            full = state.full && state.pushed < want;
            full || state.pushed >= want
        })
        .await?;
        if full { Err(Error::NoSpace) } else { Ok(()) }
    }

    /// The disk has no room for metadata. Nothing is lost: whoever waits for it is told, write-out goes on
    /// trying, and what is deleted meanwhile makes room.
    pub(crate) fn note_full(&self) {
        let was = std::mem::replace(&mut self.state.lock().full, true);
        if !was {
            tracing::warn!("the disk is full: metadata waits for space; delete something");
        }
        self.signals.settled.notify_waiters();
    }

    /// Writes everything in the log in place: on return nothing that was in the log before the
    /// call is still missing there.
    pub(crate) async fn write_home(&self, cut: Cut) -> Result<(), Error> {
        let fs = self.me.upgrade().ok_or(Error::Closed)?;
        // Whoever holds something back waits for the disk alone, never for a lock or the log.
        self.settled(|state| !state.inline.holds_back()).await?;
        let (done, wait) = tokio::sync::oneshot::channel();
        self.world.spawn("metadata write-out", async move {
            let _ = done.send(fs.home_once(cut).await);
        });
        wait.await.unwrap_or(Err(Error::Closed))
    }

    /// Discards these stretches, and flushes that.
    pub(crate) async fn discard_all(&self, stretches: &[(Offset, u64)]) -> Result<(), Error> {
        stream::iter(stretches.iter().map(Ok))
            .try_for_each_concurrent(PARALLEL, |(at, length)| async move {
                self.insist(|| self.disk.discard(*at, *length)).await
            })
            .await?;
        self.insist(|| self.disk.flush()).await
    }

    /// Asks the disk until it answers or the mount is dead: what is written back has no caller who
    /// could try again.
    pub(crate) async fn insist<T, F>(&self, ask: impl FnMut() -> F + Send) -> Result<T, Error>
    where
        F: Future<Output = Result<T, blockstore::Error>> + Send,
    {
        let (answer, repeated) = self.ask_again(false, ask).await?;
        self.outwait(repeated).await?;
        Ok(answer)
    }

    /// As [`Fs::insist`], and waits for space, too: for metadata, of which the log is full otherwise.
    pub(crate) async fn insist_on_space<T, F>(
        &self,
        ask: impl FnMut() -> F + Send,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, blockstore::Error>> + Send,
    {
        let (answer, repeated) = self.ask_again(true, ask).await?;
        self.outwait(repeated).await?;
        Ok(answer)
    }

    /// Writes in place what the log has. A full disk takes it as it takes the log, of what it keeps back: the log would fill up
    /// else, and without a log nobody can delete.
    pub(crate) async fn place(
        &self,
        at: Offset,
        data: &[Bytes],
        when: Durability,
    ) -> Result<(), blockstore::Error> {
        match self.disk.write(at, data.to_vec(), when).await {
            Err(blockstore::Error::NoSpace) if when == Durability::Later => {
                self.disk.write(at, data.to_vec(), Durability::Now).await
            }
            done => done,
        }
    }

    /// The answer, and whether the question was asked again while it may still have been under way.
    async fn ask_again<T, F>(
        &self,
        for_good: bool,
        mut ask: impl FnMut() -> F + Send,
    ) -> Result<(T, bool), Error>
    where
        F: Future<Output = Result<T, blockstore::Error>> + Send,
    {
        let mut repeated = false;
        loop {
            let error = match ask().await {
                Ok(answer) => {
                    if for_good {
                        self.state.lock().full = false;
                    }
                    return Ok((answer, repeated));
                }
                Err(error) => error,
            };
            match error {
                blockstore::Error::Stalled { .. } | blockstore::Error::Unreachable => {
                    tracing::warn!(%error, "the disk does not answer; write-out tries again");
                    repeated = true;
                }
                blockstore::Error::NoSpace if for_good => self.note_full(),
                blockstore::Error::Fenced(_) => {
                    self.fail(Error::Expired);
                    return Err(Error::Expired);
                }
                error => return Err(error.into()),
            }
            if let Some(error) = &self.state.lock().dead {
                return Err(error.clone());
            }
            self.world.clock.sleep(REST).await;
        }
    }

    /// A write that was given up and `repeated` is still under way, and could land when its lock is another's: only a
    /// flush waits for it.
    async fn outwait(&self, repeated: bool) -> Result<(), Error> {
        if repeated {
            self.ask_again(false, || self.disk.flush()).await?;
        }
        Ok(())
    }

    /// The files whose data is due, oldest first, as much as makes a job.
    fn due_data(&self) -> Vec<InodeNo> {
        let now = self.world.clock.now();
        let state = self.state.lock();
        let pressure = state.data_presses(self.config.cache_bytes);
        let mut bytes = 0;
        let mut due = Vec::new();
        for (ino, since) in state.dirty.values() {
            let old = now.since(*since) >= self.config.data_push_after;
            if !(old || pressure) || due.len() == JOB_FILES || bytes > JOB_BYTES {
                break;
            }
            let Some(slot) = state.inodes.get(ino) else { continue };
            if state.can_write_back(*ino) {
                bytes += slot.data.dirty();
                due.push(*ino);
            }
        }
        due
    }
}

async fn push_due(fs: Arc<Fs>, _called: bool) {
    if let Err(error) = fs.push_once().await {
        fs.fail(error);
    }
}

/// Periodic work that must not wait behind a busy write-back.
async fn maintenance_due(fs: Arc<Fs>, _called: bool) {
    {
        let mut guard = fs.state.lock();
        let state = &mut *guard;
        state.wanted.clear();
        let locks = &fs.locks;
        if !state.gates.is_empty() {
            let held = locks.all_held();
            state.gates.sweep(|span, least| {
                held.iter().any(|held| held.span.overlaps(span) && held.mode >= least)
            });
        }
    }
    while fs.state.lock().sweep_clock() {}
    fs.settle_space();
    // A safety net: a missing wake-up delays a call until the next tick, not until its deadline.
    fs.signals.settled.notify_waiters();
}

async fn data_due(fs: Arc<Fs>, _called: bool) {
    loop {
        let began = fs.world.clock.now();
        let due = fs.due_data();
        // A file that failed keeps its error for its owner and is left alone until it is told; see `again_due`.
        if due.is_empty() || fs.write_back(due.clone()).await.is_err() {
            return;
        }
        fs.state.lock().requeue(&due, began);
    }
}

impl State {
    /// Moves those of `inos` that were written to during their write-back, which began at `since`,
    /// to the end of the queue. A continuously written file would otherwise starve all others.
    fn requeue(&mut self, inos: &[InodeNo], since: Time) {
        for ino in inos {
            let slot = self.inodes.get_mut(ino).filter(|slot| slot.failed.is_none());
            if let Some(number) = slot.and_then(|slot| slot.dirty.take()) {
                self.dirty.remove(&number);
                self.note_dirty(*ino, since);
            }
        }
    }
}

/// Writes files again whose write-back failed and that nobody has open: no one will ask for them. Each by itself,
/// because one that cannot be written fails all that go with it; and no more of them while there is no space.
async fn again_due(fs: Arc<Fs>, _called: bool) {
    let failed: Vec<InodeNo> = {
        let state = fs.state.lock();
        let closed = state.dirty.values().filter(|(ino, _)| !state.opens.contains_key(ino));
        let failed =
            |ino: &InodeNo| state.inodes.get(ino).is_some_and(|slot| slot.failed.is_some());
        closed.map(|(ino, _)| *ino).filter(failed).collect()
    };
    for some in failed.chunks(PARALLEL) {
        join_all(some.iter().map(|ino| fs.write_back(vec![*ino]))).await;
        let state = &mut *fs.state.lock();
        for ino in some.iter().filter(|ino| !state.opens.contains_key(ino)) {
            let Some(slot) = state.inodes.get_mut(ino) else { continue };
            if !slot.needs_write_back() {
                slot.failed = None;
            } else if slot.starved {
                return;
            }
        }
    }
}

async fn search_due(fs: Arc<Fs>, _called: bool) {
    if let Err(error) = fs.adopt_orphans().await {
        tracing::warn!(%error, "orphans of others were not looked for; trying again");
    }
}

async fn home_due(fs: Arc<Fs>, called: bool) {
    let used = fs.log().map_or(0, |log| log.used());
    let due = {
        let mut state = fs.state.lock();
        state.home_beats += 1;
        let old = state.home_beats >= fs.config.data_push_after.as_secs().max(1);
        let some = !state.home.is_empty() || state.inline.is_waiting() || used > 0;
        let due = some && (called || old) || used > RING_BYTES / 4;
        if due || !some {
            state.home_beats = 0;
        }
        due
    };
    if due && let Err(error) = fs.home_once(Cut::Now).await {
        fs.fail(error);
    }
}

async fn reap_due(fs: Arc<Fs>, called: bool) {
    if called {
        fs.world.clock.sleep(GATHER).await;
    }
    let idle = {
        let mut state = fs.state.lock();
        let now = fs.world.clock.now();
        let again: Vec<InodeNo> =
            state.elsewhere.extract_if(.., |_, due| *due <= now).map(|(ino, _)| ino).collect();
        state.orphans.extend(again);
        state.orphans.is_empty() && state.trims.is_empty()
    };
    if !idle && let Err(error) = fs.reap_once().await {
        tracing::warn!(%error, "orphans were not freed; trying again");
    }
}

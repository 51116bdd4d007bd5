//! The committer: one thread that brings changes to stable storage, many at a time. Small ones are durable in the journal with one
//! sync, and come to slots beside later ones; everything else goes there at once, and takes along what the journal has. A
//! failure of the disk ends it. How changes come to their slots is not known here.

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::{
    End, Inner, Queue, State, Waiter, index,
    journal::{Filling, Journal},
    settle::Settler,
};
use crate::{
    disk::PAGE,
    message::checksum,
    store::{
        Hashes, StoreError,
        overlay::{Dirty, Key, Layer, Look, PAGE_BYTES, Page, Sweep, lay_over, look_through},
    },
};

/// So many times the pages that idle time is used for are brought from the journal to their slots even when there is other work.
const ALWAYS: u64 = 4;
/// Bytes of a commit that nobody waits for, so that those who come meanwhile wait less.
const PIECE: u64 = 16 << 20;
/// How long the committer waits for work before it looks for idle work.
const IDLE: Duration = Duration::from_millis(50);
/// After so many idle waits, what nobody flushed is committed too.
const IDLE_WAITS: u32 = 100;

pub(super) struct Committer {
    inner: Arc<Inner>,
    journal: Journal,
    settler: Arc<Mutex<Settler>>,
    /// Waits without work, one after the other.
    idle: u32,
}

/// What a wait for work ended with.
enum Work {
    Asked(Vec<Hashes>, Vec<Waiter>),
    Much,
    Idle,
    /// With those who asked for a commit before.
    End(End, Vec<Waiter>),
}

impl Queue {
    /// What is to be done next.
    fn next(&mut self) -> Option<Work> {
        if let Some(end) = &mut self.end {
            let waiting = std::mem::take(&mut self.waiting).into_iter();
            let waiters = waiting.map(|(_, waiter)| waiter).collect();
            // The mark stays: nothing is queued any more.
            return Some(Work::End(std::mem::replace(end, End::Abrupt), waiters));
        }
        if !self.waiting.is_empty() {
            let (scopes, waiters): (Vec<_>, Vec<_>) =
                std::mem::take(&mut self.waiting).into_iter().unzip();
            let mut scope: Vec<Hashes> = scopes.into_iter().flatten().collect();
            scope.sort_unstable();
            scope.dedup();
            return Some(Work::Asked(scope, waiters));
        }
        std::mem::take(&mut self.kick).then_some(Work::Much)
    }
}

pub(super) fn failed(error: &io::Error) -> StoreError {
    StoreError::Stopped(format!("the disk failed: {error}"))
}

impl Committer {
    pub(super) fn new(inner: Arc<Inner>, settler: Settler, journal: Journal) -> Self {
        Self { inner, journal, settler: Arc::new(Mutex::new(settler)), idle: 0 }
    }

    /// Works until the engine ends.
    pub(super) fn run(mut self) {
        loop {
            let work = self.wait();
            if !self.perform(work) {
                return;
            }
        }
    }

    /// Does what there is to do, if anything, and does not wait for more.
    pub(super) fn step(&mut self) {
        let work = self.inner.queue.lock().next();
        if let Some(work) = work {
            self.perform(work);
        }
    }

    /// Does one piece of work; whether there can be more.
    fn perform(&mut self, work: Work) -> bool {
        self.idle = if matches!(work, Work::Idle) { self.idle + 1 } else { 0 };
        let (done, waiters, end) = match work {
            Work::Asked(scope, waiters) => {
                (self.commit(|layer| layer.freeze(&scope)), waiters, None)
            }
            Work::Much => (self.commit(|layer| layer.freeze_some(PIECE)), Vec::new(), None),
            Work::Idle => (self.idle(), Vec::new(), None),
            // Who waits hears of it, because nobody is left to answer.
            Work::End(End::Abrupt, _) => return false,
            Work::End(End::Orderly(clean, waiter), mut waiters) => {
                let done = self.commit(|layer| layer.freeze(&[Hashes::ALL]));
                let done = match done.and_then(|()| self.settle(&[], Vec::new())) {
                    Ok(()) if clean => self.inner.dir.end(&self.inner.world),
                    done => done,
                };
                waiters.push(waiter);
                (done, waiters, Some("it was closed"))
            }
        };
        if let Err(error) = &done {
            self.inner.fail(error);
        } else if let Some(reason) = end {
            self.inner.state.lock().stopped = Some(reason.to_owned());
        }
        let goes_on = done.is_ok() && end.is_none();
        for waiter in waiters {
            // Who does not wait any more needs no answer.
            let _ = waiter.send(done.clone());
        }
        if !goes_on {
            return false;
        }
        // Nobody waits now for what was just committed.
        let done = self.relieve(self.inner.config.noted * ALWAYS);
        done.inspect_err(|error| self.inner.fail(error)).is_ok()
    }

    /// Has slots take what the journal has, if that is more than so many pages, beside what there is to do here.
    fn relieve(&mut self, pages: u64) -> Result<(), StoreError> {
        let long = self.journal.is_long();
        let settler = Arc::clone(&self.settler);
        // Those of the time before are still on their way, which is waited for only if the journal grows too long.
        if !long && (self.noted() <= pages || settler.try_lock().is_none()) {
            return Ok(());
        }
        let mut free = settler.lock();
        free.work()?;
        let (noted, filling) = self.turn()?;
        free.leave(noted, filling);
        drop(free);
        // A failure ends the engine, which others hear of.
        self.inner.world.tasks.blocking(Box::new(move || drop(settler.lock().work())));
        Ok(())
    }

    /// Has the next filling of the journal begin, and slots take the one that ends; slots must have those before.
    fn turn(&mut self) -> Result<(Arc<Layer>, Filling), StoreError> {
        let filling = self.journal.turn().map_err(|error| failed(&error))?;
        let noted = self.inner.turn(|state| {
            state.settling = std::mem::take(&mut state.noted);
            Arc::clone(&state.settling)
        });
        Ok((noted, filling))
    }

    /// Brings to slots what the journal has, and over it what is newer.
    fn settle(&mut self, sweeps: &[Sweep], newer: Vec<(Key, Dirty)>) -> Result<(), StoreError> {
        let settler = Arc::clone(&self.settler);
        let mut settler = settler.lock();
        settler.work()?;
        if sweeps.is_empty() && newer.is_empty() && self.noted() == 0 {
            return Ok(());
        }
        let (noted, filling) = self.turn()?;
        let mut all = Layer::clone(&noted);
        sweeps.iter().for_each(|sweep| all.sweep(*sweep));
        newer.into_iter().for_each(|(key, dirty)| all.absorb(key, dirty));
        settler.settle(&all, filling)
    }

    /// Pages that only the journal has.
    fn noted(&self) -> u64 {
        self.inner.state.lock().noted.bytes / PAGE
    }

    fn wait(&self) -> Work {
        let mut queue = self.inner.queue.lock();
        loop {
            if let Some(work) = queue.next() {
                return work;
            }
            if self.inner.wake.wait_for(&mut queue, IDLE).timed_out() {
                return Work::Idle;
            }
        }
    }

    fn idle(&mut self) -> Result<(), StoreError> {
        let long = self.idle.is_multiple_of(IDLE_WAITS);
        if long {
            self.commit(|layer| layer.freeze_some(PIECE))?;
        }
        self.relieve(if long { 0 } else { self.inner.config.noted })
    }

    /// Makes what `freeze` takes durable.
    fn commit(&mut self, freeze: impl FnOnce(&mut Layer) -> Layer) -> Result<(), StoreError> {
        let frozen = {
            let mut state = self.inner.state.lock();
            let frozen = Arc::new(freeze(&mut state.current));
            state.committing = Arc::clone(&frozen);
            frozen
        };
        if frozen.is_empty() {
            return Ok(());
        }
        let light = frozen.sweeps.is_empty() && frozen.blocks.values().all(Dirty::is_small);
        let mut changes = Vec::with_capacity(frozen.blocks.len());
        for (key, dirty) in &frozen.blocks {
            let mut whole = self.whole(*key, dirty)?;
            // What is about to be written over where it lies must be in the journal before.
            if dirty.is_small() && (light || self.hides(*key, dirty)?) {
                whole.noted = whole.mask();
            }
            changes.push((*key, whole));
        }
        let small = changes.iter().filter(|(_, dirty)| dirty.noted != 0);
        self.journal.append(small).map_err(|error| failed(&error))?;
        if !light {
            // Who reads a page of which only sectors changed would look for the rest in its slot, which is being written over.
            let (blocks, sweeps) = (changes.iter().cloned().collect(), frozen.sweeps.clone());
            let whole = Arc::new(Layer { blocks, sweeps, bytes: frozen.bytes });
            self.inner.state.lock().committing = whole;
            self.settle(&frozen.sweeps, changes)?;
            self.inner.finish(&mut self.inner.state.lock());
            return Ok(());
        }
        let mut state = self.inner.state.lock();
        let noted = Arc::make_mut(&mut state.noted);
        for (key, dirty) in changes {
            noted.absorb(key, dirty);
        }
        self.inner.finish(&mut state);
        Ok(())
    }

    /// Whether the index has something of the pages that change.
    fn hides(&self, key: Key, dirty: &Dirty) -> Result<bool, StoreError> {
        let entry = index::entry(&*self.inner.index, key)?;
        Ok(entry.is_some_and(|entry| entry.valid & dirty.mask() != 0))
    }

    /// The same changes with whole pages: those of which only sectors changed are merged with what is below.
    fn whole(&self, key: Key, dirty: &Dirty) -> Result<Dirty, StoreError> {
        let mut whole = dirty.clone();
        for (page, change) in whole.pages.iter_mut().enumerate() {
            let Some(Page::Parts { have, bytes }) = change else { continue };
            let parts = [(*have, Bytes::copy_from_slice(bytes))];
            // What lay below was lost and stays so: a part does not make it good.
            *change = Some(match self.below(key, dirty, page) {
                Ok(below) => {
                    let mut bytes = below.map_or_else(
                        || BytesMut::zeroed(PAGE_BYTES),
                        |page| BytesMut::from(&page[..]),
                    );
                    lay_over(&mut bytes, &parts);
                    Page::Whole { sum: checksum(&bytes), bytes: bytes.freeze() }
                }
                Err(StoreError::Damaged { .. }) => Page::Lost,
                Err(error) => return Err(error),
            });
        }
        Ok(whole)
    }

    /// What a page was at the last commit; none: zeros.
    fn below(&self, key: Key, dirty: &Dirty, page: usize) -> Result<Option<Bytes>, StoreError> {
        let damaged = StoreError::Damaged { offset: key.id.start() + page as u64 * PAGE };
        if dirty.cleared & (1 << page) != 0 {
            return Ok(None);
        }
        let looked = {
            let state = self.inner.state.lock();
            look_through(&[&*state.noted, &*state.settling], key, page)
        };
        match looked {
            Look::Whole(bytes, _) => return Ok(Some(bytes)),
            Look::Zero => return Ok(None),
            Look::Lost => return Err(damaged),
            Look::Below(_) => {}
        }
        let Some(entry) = index::entry(&*self.inner.index, key)? else { return Ok(None) };
        match self.inner.committed(&entry, page)? {
            Some(bytes) if checksum(&bytes) != entry.sums[page] => Err(damaged),
            found => Ok(found),
        }
    }
}

impl Inner {
    /// After a failure nothing is tried again: what the disk has is unknown.
    pub(super) fn fail(&self, error: &StoreError) {
        let mut state = self.state.lock();
        if state.failed {
            return;
        }
        tracing::error!(%error, "the block engine stops");
        state.stopped = Some(error.to_string());
        state.failed = true;
        drop(state);
        let mut queue = self.queue.lock();
        queue.end = Some(End::Abrupt);
        queue.waiting.clear();
        drop(queue);
        self.dirty.send_replace(0);
    }

    /// What was being committed is.
    pub(super) fn finish(&self, state: &mut State) {
        state.committing = Arc::default();
        state.commits += 1;
        let current = state.current.bytes;
        self.dirty.send_replace(current);
        if current > self.config.dirty_limit {
            self.queue.lock().kick = true;
        }
    }
}

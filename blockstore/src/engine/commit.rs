//! The committer: one thread that makes changes durable in batches (group commit).
//!
//! A light commit is one synced append to the journal. A heavy commit runs a checkpoint, which also
//! includes the journaled changes. One checkpoint runs at a time, concurrently with light commits
//! of other chunks. A disk failure stops the committer.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::{
    Heavy, Inner, State,
    checkpoint::Settler,
    failed, index,
    journal::Journal,
    queue::{Ask, Work},
    reclaim::Reclaimer,
};
use crate::{
    disk::PAGE,
    protocol::message::checksum,
    store::{
        HashRange, StoreError,
        overlay::{Dirty, Key, Layer, Look, PAGE_BYTES, Page, lay_over, look_through},
    },
};

/// At this multiple of [`super::EngineConfig::noted`], even a busy engine runs a checkpoint.
const ALWAYS: u64 = 4;
/// Size of one background commit. Small batches keep the latency of concurrent flushes low.
const PIECE: u64 = 16 << 20;
/// Unflushed changes are committed after this many consecutive idle ticks.
const IDLE_WAITS: u32 = 100;

pub(super) struct Committer {
    inner: Arc<Inner>,
    journal: Journal,
    settler: Arc<Mutex<Settler>>,
    reclaimer: Reclaimer,
    /// Requests that need a checkpoint, or wait for the running one to end.
    asks: Vec<Ask>,
    /// A checkpoint is scheduled, but has not been handed to a thread.
    left: bool,
    /// Consecutive idle ticks.
    idle: u32,
}

impl Committer {
    pub(super) fn new(inner: Arc<Inner>, settler: Settler, journal: Journal) -> Self {
        let settler = Arc::new(Mutex::new(settler));
        let reclaimer = Reclaimer::new(Arc::clone(&inner));
        Self { inner, journal, settler, reclaimer, asks: Vec::new(), left: false, idle: 0 }
    }

    /// Runs until the engine stops.
    pub(super) fn run(mut self) {
        while self.perform(self.inner.queue.wait()) {
            if let Some(round) = self.take_round() {
                self.inner.world.tasks.blocking(Box::new(round));
            }
            if let Some(pass) = self.reclaimer.due() {
                self.inner.world.tasks.blocking(Box::new(pass));
            }
        }
    }

    /// Does the pending work, if any, without waiting for more.
    pub(super) fn step(shared: Arc<Mutex<Self>>) {
        let mut this = shared.lock();
        if let Some(pass) = this.reclaimer.due() {
            pass();
        }
        let goes_on = this.inner.queue.next().is_some_and(|work| this.perform(work));
        let Some(round) = this.take_round().filter(|_| goes_on) else { return };
        let tasks = Arc::clone(&this.inner.world.tasks);
        // `blocking` may run the closure inline.
        drop(this);
        tasks.blocking(Box::new(move || {
            round();
            Self::step(shared);
        }));
    }

    /// The job that runs the scheduled checkpoint, if there is one.
    fn take_round(&mut self) -> Option<impl FnOnce() + Send + use<>> {
        let settler = std::mem::take(&mut self.left).then(|| Arc::clone(&self.settler))?;
        // A failure stops the engine and reaches the waiters, so the result can be dropped.
        Some(move || drop(settler.lock().work()))
    }

    /// Does one piece of work. Returns `false` once the engine has stopped.
    fn perform(&mut self, work: Work) -> bool {
        self.idle = if matches!(work, Work::Idle) { self.idle + 1 } else { 0 };
        let ended = match work {
            Work::Asked(asks) => {
                self.asks.extend(asks);
                self.serve().err().map(Err)
            }
            Work::Idle => self.idle().err().map(Err),
            Work::Close(clean, asks) => {
                self.asks.extend(asks);
                Some(self.close(clean))
            }
            Work::Abort => {
                self.asks.clear();
                return false;
            }
        };
        let Some(ended) = ended else { return true };
        self.inner.answer(self.asks.drain(..).map(|ask| ask.waiter), &ended);
        false
    }

    /// Serves light commits, and begins a checkpoint if one is due and none is running.
    fn serve(&mut self) -> Result<(), StoreError> {
        if self.journal.is_long() {
            // Finish the running checkpoint first, to bound the journal's size.
            self.settler.lock().work()?;
        }
        // Sampled before the light commits. A checkpoint that ends later wakes the committer again,
        // and the remaining requests may then be light.
        let is_free = self.inner.state.lock().round.is_none();
        self.serve_light()?;
        let config = &self.inner.config;
        if !is_free {
            Ok(())
        } else if !self.asks.is_empty() {
            let scope = scope_of(&self.asks);
            self.begin_round(|layer| layer.freeze(&scope))
        } else if self.inner.state.lock().current.bytes > config.dirty_limit {
            self.begin_round(|layer| layer.freeze_some(PIECE))
        } else if self.journal.is_long() || self.noted() > config.noted * ALWAYS {
            self.begin_round(|_| Layer::default())
        } else {
            Ok(())
        }
    }

    fn serve_light(&mut self) -> Result<(), StoreError> {
        let (asks, frozen) = {
            let mut state = self.inner.state.lock();
            // A light commit must not overtake the running checkpoint on the same chunk: it builds
            // on those changes and promises that they are durable.
            let judge = |scope: &Vec<HashRange>| {
                !state.round.as_ref().is_some_and(|heavy| heavy.overlaps(scope))
                    && state.current.is_light(scope, self.inner.config.light)
            };
            // Many requests name the same chunk, and classifying one scans its blocks under the
            // state lock.
            let mut judged = BTreeMap::new();
            let is_light =
                |ask: &mut Ask| *judged.entry(ask.scope.clone()).or_insert_with_key(judge);
            let asks: Vec<Ask> = self.asks.extract_if(.., is_light).collect();
            let frozen = state.freeze(|layer| layer.freeze(&scope_of(&asks)));
            (asks, frozen)
        };
        let done = if frozen.is_empty() { Ok(()) } else { self.commit_light(&frozen) };
        self.inner.answer(asks.into_iter().map(|ask| ask.waiter), &done);
        done
    }

    fn commit_light(&mut self, frozen: &Layer) -> Result<(), StoreError> {
        let changes = self.note(frozen, true)?;
        let mut state = self.inner.state.lock();
        let noted = Arc::make_mut(&mut state.noted);
        changes.into_iter().for_each(|(key, dirty)| noted.absorb(key, dirty));
        state.committing = Arc::default();
        state.commits += 1;
        self.inner.tell_dirty(&state);
        Ok(())
    }

    /// Schedules a checkpoint of the journaled changes, plus those that `freeze` takes. Its end
    /// completes all waiting requests.
    fn begin_round(&mut self, freeze: impl FnOnce(&mut Layer) -> Layer) -> Result<(), StoreError> {
        let settler = Arc::clone(&self.settler);
        let mut settler = settler.lock();
        // The next generation overwrites the previous one's file, so that one must be checkpointed.
        settler.work()?;
        let frozen = self.inner.state.lock().freeze(freeze);
        if frozen.is_empty() && self.asks.is_empty() && self.noted() == 0 {
            return Ok(());
        }
        let changes = self.note(&frozen, false)?;
        let filling = self.journal.turn().map_err(|error| failed(&error))?;
        let heavy = Heavy { scope: frozen.scope(), bytes: frozen.bytes };
        let all = self.inner.turn(|state| {
            let mut all = Arc::unwrap_or_clone(std::mem::take(&mut state.noted));
            frozen.sweeps.iter().for_each(|sweep| all.sweep(*sweep));
            changes.into_iter().for_each(|(key, dirty)| all.absorb(key, dirty));
            (state.settling, state.committing) = (Arc::new(all), Arc::default());
            state.round = Some(heavy);
            Arc::clone(&state.settling)
        });
        settler.leave(all, filling, self.asks.drain(..).map(|ask| ask.waiter).collect());
        self.left = true;
        Ok(())
    }

    /// Completes partial pages and returns the changes. Journals `all` of them, or else only the
    /// small overwrites, which a checkpoint writes in place.
    fn note(&mut self, frozen: &Layer, all: bool) -> Result<Vec<(Key, Dirty)>, StoreError> {
        let mut changes = Vec::with_capacity(frozen.blocks.len());
        for (key, dirty) in &frozen.blocks {
            let mut whole = self.whole(*key, dirty)?;
            if all || dirty.is_small() && self.hides(*key, dirty)? {
                whole.noted = whole.mask();
            }
            changes.push((*key, whole));
        }
        let noted = changes.iter().filter(|(_, dirty)| dirty.noted != 0);
        self.journal.append(noted).map_err(|error| failed(&error))?;
        Ok(changes)
    }

    /// The number of pages that only the journal has.
    fn noted(&self) -> u64 {
        self.inner.state.lock().noted.bytes / PAGE
    }

    fn idle(&mut self) -> Result<(), StoreError> {
        if !self.asks.is_empty() || self.inner.state.lock().round.is_some() {
            Ok(())
        } else if self.idle.is_multiple_of(IDLE_WAITS) {
            self.begin_round(|layer| layer.freeze_some(PIECE))
        } else if self.noted() > self.inner.config.noted {
            self.begin_round(|_| Layer::default())
        } else {
            Ok(())
        }
    }

    /// Checkpoints everything and stops. The caller completes the waiting requests.
    fn close(&mut self, clean: bool) -> Result<(), StoreError> {
        let asks = std::mem::take(&mut self.asks);
        let begun = self.begin_round(|layer| layer.freeze(&[HashRange::ALL]));
        self.asks = asks;
        begun.and_then(|()| self.settler.lock().work())?;
        if clean {
            self.inner.dir.end(&self.inner.world)?;
        }
        self.inner.state.lock().stopped = Some("the engine was closed".to_owned());
        Ok(())
    }

    /// Whether the change overwrites a page that the index has.
    fn hides(&self, key: Key, dirty: &Dirty) -> Result<bool, StoreError> {
        let entry = index::entry(&*self.inner.index, key)?;
        Ok(entry.is_some_and(|entry| entry.valid & dirty.mask() != 0))
    }

    /// Merges each partially written page with its committed content.
    fn whole(&self, key: Key, dirty: &Dirty) -> Result<Dirty, StoreError> {
        let mut whole = dirty.clone();
        for (page, change) in whole.pages.iter_mut().enumerate() {
            let Some(Page::Parts { have, bytes }) = change else { continue };
            let parts = [(*have, Bytes::copy_from_slice(bytes))];
            // A partial write does not repair a lost page.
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

    /// The content of a page as of the last commit; `None` means zeros.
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

/// The union of the requests' scopes.
fn scope_of(asks: &[Ask]) -> Vec<HashRange> {
    let mut scope: Vec<HashRange> = asks.iter().flat_map(|ask| &ask.scope).copied().collect();
    scope.sort_unstable();
    scope.dedup();
    scope
}

impl State {
    /// Moves the changes that `freeze` takes to the `committing` layer.
    fn freeze(&mut self, freeze: impl FnOnce(&mut Layer) -> Layer) -> Arc<Layer> {
        self.committing = Arc::new(freeze(&mut self.current));
        Arc::clone(&self.committing)
    }
}

//! The committer: one thread that brings changes to stable storage, many at a time. Light ones are durable in the journal with
//! one sync. Heavy ones go to slots in a round, which takes along what the journal has; one round is under way at a time, beside
//! light commits of other chunks. A failure of the disk ends it. How changes come to their slots is not known here.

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

/// So many times the pages that idle time is used for are brought from the journal to their slots even when there is other work.
const ALWAYS: u64 = 4;
/// Bytes of a commit that nobody waits for, so that those who come meanwhile wait less.
const PIECE: u64 = 16 << 20;
/// After so many idle waits, what nobody flushed is committed too.
const IDLE_WAITS: u32 = 100;

pub(super) struct Committer {
    inner: Arc<Inner>,
    journal: Journal,
    settler: Arc<Mutex<Settler>>,
    reclaimer: Reclaimer,
    /// Who is not served yet: those who need a round, or the end of the one that is under way.
    asks: Vec<Ask>,
    /// A round was left to the settler, and nobody is sent to work at it yet.
    left: bool,
    /// Waits without work, one after the other.
    idle: u32,
}

impl Committer {
    pub(super) fn new(inner: Arc<Inner>, settler: Settler, journal: Journal) -> Self {
        let settler = Arc::new(Mutex::new(settler));
        let reclaimer = Reclaimer::new(Arc::clone(&inner));
        Self { inner, journal, settler, reclaimer, asks: Vec::new(), left: false, idle: 0 }
    }

    /// Works until the engine ends.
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

    /// Does what there is to do, if anything, and does not wait for more.
    pub(super) fn step(shared: Arc<Mutex<Self>>) {
        let mut this = shared.lock();
        if let Some(pass) = this.reclaimer.due() {
            pass();
        }
        let goes_on = this.inner.queue.next().is_some_and(|work| this.perform(work));
        let Some(round) = this.take_round().filter(|_| goes_on) else { return };
        let tasks = Arc::clone(&this.inner.world.tasks);
        // The world may do it here and now.
        drop(this);
        tasks.blocking(Box::new(move || {
            round();
            Self::step(shared);
        }));
    }

    /// The work at the round that was left, if one was.
    fn take_round(&mut self) -> Option<impl FnOnce() + Send + use<>> {
        let settler = std::mem::take(&mut self.left).then(|| Arc::clone(&self.settler))?;
        // A failure ends the engine, which others hear of.
        Some(move || drop(settler.lock().work()))
    }

    /// Does one piece of work; whether there can be more.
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

    /// Commits what is light, and begins a round if one is due and can begin.
    fn serve(&mut self) -> Result<(), StoreError> {
        if self.journal.is_long() {
            // It must not grow on while slots take what it had before.
            self.settler.lock().work()?;
        }
        // Asked before: a round that ends later brings the committer back, and may leave nothing heavy to those who wait.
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
            // In the journal nothing may overtake what a round has of the same chunk: it builds on that, and vouches for it.
            let judge = |scope: &Vec<HashRange>| {
                !state.round.as_ref().is_some_and(|heavy| heavy.overlaps(scope))
                    && state.current.is_light(scope, self.inner.config.light)
            };
            // Many ask for the same chunk, and judging walks over its blocks while writes wait.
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

    /// Leaves a round to the settler: what the journal has, and over it what `freeze` takes. All who ask are answered by its end.
    fn begin_round(&mut self, freeze: impl FnOnce(&mut Layer) -> Layer) -> Result<(), StoreError> {
        let settler = Arc::clone(&self.settler);
        let mut settler = settler.lock();
        // The next filling goes where the one before lies: slots must have that.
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

    /// The changes as whole pages. The journal has them afterwards: `all`, or those that will be written over what they replace.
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

    /// Pages that only the journal has.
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

    /// Brings everything to slots. Those who ask are not answered yet.
    fn close(&mut self, clean: bool) -> Result<(), StoreError> {
        let asks = std::mem::take(&mut self.asks);
        let begun = self.begin_round(|layer| layer.freeze(&[HashRange::ALL]));
        self.asks = asks;
        begun.and_then(|()| self.settler.lock().work())?;
        if clean {
            self.inner.dir.end(&self.inner.world)?;
        }
        self.inner.state.lock().stopped = Some("it was closed".to_owned());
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

/// All chunks that these ask for.
fn scope_of(asks: &[Ask]) -> Vec<HashRange> {
    let mut scope: Vec<HashRange> = asks.iter().flat_map(|ask| &ask.scope).copied().collect();
    scope.sort_unstable();
    scope.dedup();
    scope
}

impl State {
    /// What `freeze` takes is being committed from now on.
    fn freeze(&mut self, freeze: impl FnOnce(&mut Layer) -> Layer) -> Arc<Layer> {
        self.committing = Arc::new(freeze(&mut self.current));
        Arc::clone(&self.committing)
    }
}

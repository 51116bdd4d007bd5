//! The committer: one thread that makes changes durable in batches (group commit).
//!
//! A light commit is one synced append to the journal. A heavy commit runs a checkpoint, which also
//! includes the journaled changes. One checkpoint runs at a time, concurrently with light commits
//! of other chunks. A disk failure stops the committer.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::{
    EngineCore, HeavyChanges, State,
    checkpoint::Checkpointer,
    disk_error, index,
    journal::Journal,
    marks::{Log, Mark},
    pace::MAX_BATCH_BYTES,
    queue::{CommitRequest, Work},
    reclaim::Reclaimer,
};
use crate::{
    disk::PAGE,
    protocol::message::checksum,
    store::{
        HashRange, StoreError,
        overlay::{
            DirtyBlock, Key, Layer, Lookup, PAGE_BYTES, Page, Pages, apply_sectors, lookup_layers,
        },
    },
};

/// At this multiple of [`super::EngineConfig::noted`], even a busy engine runs a checkpoint.
const FORCED_CHECKPOINT_FACTOR: u64 = 4;
/// Unflushed changes are committed after this many consecutive idle ticks.
const IDLE_TICKS_PER_COMMIT: u32 = 100;
/// The consecutive idle ticks between two offers to free the pooled buffers.
const IDLE_TICKS_PER_BUFFER_RELEASE: u32 = 20;

pub(super) struct Committer {
    core: Arc<EngineCore>,
    journal: Journal,
    checkpointer: Arc<Mutex<Checkpointer>>,
    reclaimer: Reclaimer,
    /// Requests that need a checkpoint, or wait for the running one to end.
    requests: Vec<CommitRequest>,
    /// A checkpoint is scheduled, but has not been handed to a thread.
    checkpoint_scheduled: bool,
    /// Consecutive idle ticks.
    idle: u32,
}

impl Committer {
    pub(super) fn new(core: Arc<EngineCore>, checkpointer: Checkpointer, journal: Journal) -> Self {
        let checkpointer = Arc::new(Mutex::new(checkpointer));
        let reclaimer = Reclaimer::new(Arc::clone(&core));
        // The slots that the last run had promised count as holes now.
        let promised = core.promise_recovered().or_else(|_| {
            reclaimer.run_now();
            core.promise_recovered()
        });
        if let Err(error) = promised {
            tracing::warn!(dir = ?core.config.dir, %error, "cannot allocate space for the journal's blocks");
        }
        Self {
            core,
            journal,
            checkpointer,
            reclaimer,
            requests: Vec::new(),
            checkpoint_scheduled: false,
            idle: 0,
        }
    }

    /// Runs until the engine stops.
    pub(super) fn run(mut self) {
        // A checkpoint frees the buffers of its changes at once, and the next writes need as many.
        world::buffer::limit_idle_buffers(self.core.config.max_dirty() as usize, 0);
        while self.perform(self.core.queue.wait()) {
            if let Some(checkpoint) = self.take_checkpoint() {
                self.core.world.tasks.blocking(Box::new(checkpoint));
            }
            if let Some(pass) = self.reclaimer.due() {
                self.core.world.tasks.blocking(Box::new(pass));
            }
        }
    }

    /// Does the pending work, if any, without waiting for more.
    pub(super) fn step(shared: Arc<Mutex<Self>>) {
        let mut this = shared.lock();
        if let Some(pass) = this.reclaimer.due() {
            pass();
        }
        let continues = this.core.queue.next().is_some_and(|work| this.perform(work));
        let Some(checkpoint) = this.take_checkpoint().filter(|_| continues) else { return };
        let tasks = Arc::clone(&this.core.world.tasks);
        // `blocking` may run the closure inline.
        drop(this);
        tasks.blocking(Box::new(move || {
            checkpoint();
            Self::step(shared);
        }));
    }

    /// The job that runs the scheduled checkpoint, if there is one.
    fn take_checkpoint(&mut self) -> Option<impl FnOnce() + Send + use<>> {
        let checkpointer = std::mem::take(&mut self.checkpoint_scheduled)
            .then(|| Arc::clone(&self.checkpointer))?;
        // A failure stops the engine and reaches the waiters, so the result can be dropped.
        Some(move || drop(checkpointer.lock().run()))
    }

    /// Does one piece of work. Returns `false` once the engine has stopped.
    fn perform(&mut self, work: Work) -> bool {
        self.idle = if matches!(work, Work::Idle) { self.idle + 1 } else { 0 };
        let ended = match work {
            Work::Commit(requests) => {
                self.requests.extend(requests);
                self.serve().err().map(Err)
            }
            Work::Idle => self.idle().err().map(Err),
            Work::Close(clean, requests) => {
                self.requests.extend(requests);
                Some(self.close(clean))
            }
            Work::Abort => {
                self.requests.clear();
                return false;
            }
        };
        let Some(ended) = ended else { return true };
        self.core.complete(self.requests.drain(..).map(|request| request.waiter), &ended);
        false
    }

    /// Serves light commits, and begins a checkpoint if one is due and none is running.
    fn serve(&mut self) -> Result<(), StoreError> {
        if self.journal.is_long() {
            // Finish the running checkpoint first, to bound the journal's size.
            self.checkpointer.lock().run()?;
        }
        // Sampled before the light commits. A checkpoint that ends later wakes the committer again,
        // and the remaining requests may then be light.
        let checkpoint_running = self.core.state.lock().checkpoint.is_some();
        self.serve_light()?;
        let config = &self.core.config;
        if checkpoint_running {
            Ok(())
        } else if !self.requests.is_empty() {
            let scope = scope_of(&self.requests);
            self.begin_checkpoint(|layer| layer.freeze(&scope))
        } else if self.core.state.lock().needs_background_commit(&self.core) {
            self.begin_checkpoint(|layer| layer.freeze_some(MAX_BATCH_BYTES))
        } else if self.journal.is_long()
            || self.journaled_pages() > config.noted * FORCED_CHECKPOINT_FACTOR
        {
            self.begin_checkpoint(|_| Layer::default())
        } else {
            Ok(())
        }
    }

    /// Commits the requests that the journal can take, and leaves the others queued.
    fn serve_light(&mut self) -> Result<(), StoreError> {
        let (requests, frozen) = {
            let mut state = self.core.state.lock();
            // A light commit must not overtake the running checkpoint on the same chunk: it builds
            // on those changes and promises that they are durable.
            let classify = |scope: &Vec<HashRange>| {
                !state.checkpoint.as_ref().is_some_and(|heavy| heavy.overlaps(scope))
                    && state.current.is_light(scope, self.core.config.light)
            };
            // Many requests name the same chunk, and classifying one scans its blocks under the
            // state lock.
            let mut classified = BTreeMap::new();
            let is_light = |request: &mut CommitRequest| {
                *classified.entry(request.scope.clone()).or_insert_with_key(classify)
            };
            let requests: Vec<CommitRequest> = self.requests.extract_if(.., is_light).collect();
            let frozen = state.freeze(|layer| layer.freeze(&scope_of(&requests)));
            (requests, frozen)
        };
        let done = if frozen.is_empty() { Ok(()) } else { self.commit_light(&frozen) };
        self.core.complete(requests.into_iter().map(|request| request.waiter), &done);
        done
    }

    fn commit_light(&mut self, frozen: &Layer) -> Result<(), StoreError> {
        let unpromised: Vec<Key> = {
            let state = self.core.state.lock();
            let written = frozen.blocks.iter().filter(|(_, dirty)| dirty.mask() != 0);
            written
                .map(|(key, _)| *key)
                .filter(|key| !state.journaled.blocks.contains_key(key))
                .collect()
        };
        self.core.promise_slots(unpromised).map_err(|error| disk_error(&error))?;
        let changes = self.journal_changes(frozen, true)?;
        let mut state = self.core.state.lock();
        let journaled = Arc::make_mut(&mut state.journaled);
        changes.into_iter().for_each(|(key, dirty)| journaled.merge(key, dirty));
        state.committing = Arc::default();
        state.commits += 1;
        self.core.publish_dirty(&state);
        Ok(())
    }

    /// Schedules a checkpoint of the journaled changes, plus those that `freeze` takes. Its end
    /// completes all waiting requests.
    fn begin_checkpoint(
        &mut self,
        freeze: impl FnOnce(&mut Layer) -> Layer,
    ) -> Result<(), StoreError> {
        let checkpointer = Arc::clone(&self.checkpointer);
        let mut checkpointer = checkpointer.lock();
        // The next generation overwrites the previous one's file, so that one must be checkpointed.
        checkpointer.run()?;
        let frozen = self.core.state.lock().freeze(freeze);
        if frozen.is_empty() && self.requests.is_empty() && self.journaled_pages() == 0 {
            return Ok(());
        }
        let changes = self.journal_changes(&frozen, false)?;
        let generation = self.journal.rotate().map_err(|error| disk_error(&error))?;
        self.core.slots.lock().begin_checkpoint();
        let heavy = HeavyChanges { scope: frozen.scope(), bytes: frozen.bytes };
        let all = self.core.with_slots_locked(|state| {
            let mut all = Arc::unwrap_or_clone(std::mem::take(&mut state.journaled));
            frozen.range_discards.iter().for_each(|discard| all.discard_range(*discard));
            changes.into_iter().for_each(|(key, dirty)| all.merge(key, dirty));
            (state.checkpointing, state.committing) = (Arc::new(all), Arc::default());
            state.checkpoint = Some(heavy);
            Arc::clone(&state.checkpointing)
        });
        checkpointer.schedule(
            all,
            generation,
            self.requests.drain(..).map(|request| request.waiter).collect(),
        );
        self.checkpoint_scheduled = true;
        Ok(())
    }

    /// Completes partial pages and returns the changes. Journals `all` of them, or else only the
    /// small overwrites, which a checkpoint writes in place.
    fn journal_changes(
        &mut self,
        frozen: &Layer,
        all: bool,
    ) -> Result<Vec<(Key, DirtyBlock)>, StoreError> {
        let mut changes = Vec::with_capacity(frozen.blocks.len());
        for (key, dirty) in &frozen.blocks {
            let mut whole = self.complete_pages(*key, dirty)?;
            if all || dirty.is_small() && self.overwrites(*key, dirty)? {
                whole.journaled = whole.mask();
            }
            changes.push((*key, whole));
        }
        let journaled = changes.iter().filter(|(_, dirty)| dirty.journaled != 0);
        if journaled.clone().next().is_some() {
            let (clock, syncs) = (&self.core.world.clock, &self.core.journal_syncs);
            let started = clock.now();
            self.journal.append(journaled).map_err(|error| disk_error(&error))?;
            syncs.record(clock.now().since(started));
            let generation = self.journal.generation().number;
            self.core.marks.set(Log::Journal, Mark { generation, record: self.journal.records() });
        }
        Ok(changes)
    }

    /// The number of pages that only the journal has.
    fn journaled_pages(&self) -> u64 {
        self.core.state.lock().journaled.bytes / PAGE
    }

    /// Uses an idle tick for a background commit or checkpoint.
    fn idle(&mut self) -> Result<(), StoreError> {
        if self.idle.is_multiple_of(IDLE_TICKS_PER_BUFFER_RELEASE) {
            world::buffer::release_if_unused();
        }
        if !self.requests.is_empty() || self.core.state.lock().checkpoint.is_some() {
            Ok(())
        } else if self.idle.is_multiple_of(IDLE_TICKS_PER_COMMIT) {
            self.begin_checkpoint(|layer| layer.freeze_some(MAX_BATCH_BYTES))
        } else if self.journaled_pages() > self.core.config.noted {
            self.begin_checkpoint(|_| Layer::default())
        } else {
            Ok(())
        }
    }

    /// Checkpoints everything and stops. The caller completes the waiting requests.
    fn close(&mut self, clean: bool) -> Result<(), StoreError> {
        let requests = std::mem::take(&mut self.requests);
        let begun = self.begin_checkpoint(|layer| layer.freeze(&[HashRange::ALL]));
        self.requests = requests;
        begun.and_then(|()| self.checkpointer.lock().run())?;
        if clean {
            self.core.dir.mark_clean(&self.core.world)?;
        }
        self.core.state.lock().stopped = Some("the engine was closed".to_owned());
        Ok(())
    }

    /// Whether the change overwrites a page that the index has.
    fn overwrites(&self, key: Key, dirty: &DirtyBlock) -> Result<bool, StoreError> {
        let entry = index::entry(&*self.core.index, key)?;
        Ok(entry.is_some_and(|entry| entry.valid & dirty.mask() != 0))
    }

    /// Merges each partially written page with its committed content.
    fn complete_pages(&self, key: Key, dirty: &DirtyBlock) -> Result<DirtyBlock, StoreError> {
        let mut whole = dirty.clone();
        let Pages::Separate(pages) = &mut whole.pages else { return Ok(whole) };
        for (page, change) in pages.iter_mut().enumerate() {
            let Some(Page::Partial { mask, bytes }) = change else { continue };
            let parts = [(*mask, Bytes::copy_from_slice(bytes))];
            // A partial write does not repair a lost page.
            *change = Some(match self.committed_page(key, dirty, page) {
                Ok(below) => {
                    let mut bytes = below.map_or_else(
                        || BytesMut::zeroed(PAGE_BYTES),
                        |page| BytesMut::from(&page[..]),
                    );
                    apply_sectors(&mut bytes, &parts);
                    Page::Whole { sum: checksum(&bytes), bytes: bytes.freeze() }
                }
                Err(StoreError::Damaged { .. }) => Page::Lost,
                Err(error) => return Err(error),
            });
        }
        Ok(whole)
    }

    /// The content of a page as of the last commit; `None` means zeros.
    fn committed_page(
        &self,
        key: Key,
        dirty: &DirtyBlock,
        page: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let damaged = StoreError::Damaged { offset: key.id.start() + page as u64 * PAGE };
        if dirty.cleared & (1 << page) != 0 {
            return Ok(None);
        }
        let found_in_memory = {
            let state = self.core.state.lock();
            lookup_layers(&[&*state.journaled, &*state.checkpointing], key, page)
        };
        match found_in_memory {
            Lookup::Whole(bytes, _) => return Ok(Some(bytes)),
            Lookup::Zero => return Ok(None),
            Lookup::Lost => return Err(damaged),
            Lookup::Below(_) => {}
        }
        let Some(entry) = index::entry(&*self.core.index, key)? else { return Ok(None) };
        match self.core.read_committed_page(&entry, page)? {
            Some(bytes) if checksum(&bytes) != entry.sums[page] => Err(damaged),
            found => Ok(found),
        }
    }
}

/// The union of the requests' scopes.
fn scope_of(requests: &[CommitRequest]) -> Vec<HashRange> {
    let mut scope: Vec<HashRange> =
        requests.iter().flat_map(|request| &request.scope).copied().collect();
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

//! Checkpoints write changes to their slots. Journaled pages are overwritten in place; a block with
//! other overwrites is copied to a free slot. One synced index batch then makes the checkpoint take
//! effect, and releases the journal's previous generation.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{
    Inner, State, failed,
    files::{Files, Reach, Writer},
    index::{self, Batch},
    journal::Filling,
    queue::Waiter,
    rows::{self, Entry, Slot},
};
use crate::{
    bug::{self, Bug},
    disk::{BLOCK, PAGE},
    protocol::message::checksum,
    store::{
        HashRange, StoreError,
        overlay::{Dirty, Key, Layer, PAGE_BYTES, PAGES, Page, Sweep},
    },
};

/// Limit on the size of one write call.
const STAGE: usize = 1 << 20;

/// Runs checkpoints, one at a time.
pub(super) struct Settler {
    inner: Arc<Inner>,
    /// The scheduled checkpoint: its changes, the first journal generation that it omits, and its
    /// waiters.
    next: Option<(Arc<Layer>, Filling, Vec<Waiter>)>,
}

/// The writes of one checkpoint.
struct Round<'a> {
    batch: Batch,
    writer: Writer<'a>,
    /// Slots filled by a resync or backfill. They are evicted from the page cache, so that they do
    /// not displace client data.
    brought: Vec<Slot>,
    /// Adjacent pages, collected for one write call.
    stage: Vec<u8>,
    /// The slot and page where `buffer` starts.
    stage_at: Option<(Slot, usize)>,
}

impl Settler {
    pub(super) fn new(inner: Arc<Inner>) -> Self {
        Self { inner, next: None }
    }

    /// Schedules a checkpoint for the next call of [`Self::run`].
    pub(super) fn leave(&mut self, all: Arc<Layer>, filling: Filling, waiters: Vec<Waiter>) {
        self.next = Some((all, filling, waiters));
    }

    /// Runs the scheduled checkpoint, unless another thread already has.
    pub(super) fn work(&mut self) -> Result<(), StoreError> {
        let next = self.next.take();
        // After a failure, the disk's content is unknown.
        if self.inner.state.lock().failed {
            return Err(self.inner.stopped());
        }
        let Some((all, filling, waiters)) = next else { return Ok(()) };
        let done = self.settle(&all, filling);
        self.inner.answer(waiters, &done);
        // Free the memory before the next checkpoint can begin.
        drop(all);
        self.inner.queue.kick();
        done
    }

    /// Writes the changes to slots and index. Recovery then starts at `generation`.
    fn settle(&self, all: &Layer, filling: Filling) -> Result<(), StoreError> {
        let mut round = Round::new(&self.inner.files);
        for (key, dirty) in &all.blocks {
            self.block(&mut round, *key, dirty)?;
        }
        for (key, dirty) in &self.swept(all)? {
            self.block(&mut round, *key, dirty)?;
        }
        round.batch.put(&rows::FILLING, rows::filling_value(filling).to_vec());
        self.seal(round)?;
        tracing::trace!(blocks = all.blocks.len(), bytes = all.bytes, "checkpoint complete");
        Ok(())
    }

    /// The blocks that only range discards change.
    fn swept(&self, all: &Layer) -> Result<BTreeMap<Key, Dirty>, StoreError> {
        let mut groups = BTreeMap::<HashRange, Vec<&Sweep>>::new();
        for sweep in &all.sweeps {
            groups.entry(sweep.group).or_default().push(sweep);
        }
        let mut found = BTreeMap::<Key, Dirty>::new();
        for (group, sweeps) in groups {
            let (mut from, to) = Key::span(group).into_inner();
            // Skip unaffected chunks after their first row. A full disk has millions of rows, and
            // commits wait for this scan.
            while from <= to {
                let mut next = None;
                index::each_entry(&*self.inner.index, (from, to), |key, entry| {
                    if !sweeps.iter().any(|sweep| sweep.meets_chunk(key.id)) {
                        next = Some(key.behind_chunk());
                        return false;
                    }
                    for sweep in &sweeps {
                        let mask = sweep.covers(key) & entry.valid;
                        if mask != 0 && !all.blocks.contains_key(&key) {
                            let dirty = found.entry(key).or_default();
                            dirty.cleared |= mask;
                            dirty.version = dirty.version.max(sweep.version);
                        }
                    }
                    true
                })?;
                let Some(next) = next else { break };
                from = next;
            }
        }
        Ok(found)
    }

    /// Writes the changes of one block to a slot.
    fn block(&self, round: &mut Round<'_>, key: Key, dirty: &Dirty) -> Result<(), StoreError> {
        let old = index::entry(&*self.inner.index, key)?;
        let changed = dirty.mask();
        let (there, sums) = old.as_ref().map_or((0, [0; PAGES]), |old| (old.valid, old.sums));
        let kept = there & !dirty.cleared & !changed;
        let version = match &old {
            Some(old) if !dirty.replaced => old.version.max(dirty.version),
            _ => dirty.version,
        };
        if kept | changed == 0 {
            if let Some(old) = old {
                round.batch.delete(&rows::block_key(key));
                self.release(old.slot);
            }
            return Ok(());
        }
        // Recovery can redo only journaled overwrites. Any other overwrite must go to a new slot.
        let moves = there & changed & !dirty.noted != 0;
        let slot = match &old {
            Some(old) if !moves => old.slot,
            _ => self.inner.slots.lock().take(&self.inner.files).map_err(|error| failed(&error))?,
        };
        round.brought.extend(dirty.replaced.then_some(slot));
        let mut entry = Entry { slot, version, valid: kept | changed, sums };
        for (page, change) in dirty.pages.iter().enumerate() {
            let (bytes, sum) = match (change, &old) {
                (Some(Page::Whole { bytes, sum }), _) => (bytes.clone(), *sum),
                (Some(_), _) => {
                    // Store zeros with a wrong checksum, so that the page stays damaged until it is
                    // repaired.
                    let zeros = Bytes::from_static(&[0; PAGE_BYTES]);
                    let never = !checksum(&zeros);
                    (zeros, never)
                }
                (None, Some(old)) if moves && kept & (1 << page) != 0 => {
                    (self.inner.committed(old, page)?.unwrap_or_default(), sums[page])
                }
                _ => continue,
            };
            entry.sums[page] = sum;
            round.put((slot, page), &bytes)?;
        }
        if let Some(old) = old.filter(|_| moves) {
            self.release(old.slot);
        }
        round.batch.put(&rows::block_key(key), entry.encode());
        Ok(())
    }

    fn release(&self, slot: Slot) {
        let mut slots = self.inner.slots.lock();
        slots.free(slot);
        if bug::is_enabled(Bug::SlotsGivenEarly) {
            slots.release();
        }
    }

    /// Makes the checkpoint durable, and then visible to readers.
    fn seal(&self, mut round: Round<'_>) -> Result<(), StoreError> {
        round.flush()?;
        round.writer.sync().map_err(|error| failed(&error))?;
        self.inner.files.uncache(&round.brought).map_err(|error| failed(&error))?;
        for (unit, bits) in self.inner.slots.lock().rows() {
            round.batch.put(&rows::unit_key(unit), rows::unit_value(&bits).to_vec());
        }
        self.inner.index.write(round.batch)?;
        let mut slots = self.inner.slots.lock();
        self.inner.turn(|state| {
            slots.release();
            state.settling = Arc::default();
            state.slots = slots.counts();
            if state.round.take().is_some_and(|heavy| !heavy.scope.is_empty()) {
                state.commits += 1;
                self.inner.tell_dirty(state);
            }
        });
        Ok(())
    }
}

impl Inner {
    /// Reads a page from its slot, without verifying it.
    pub(super) fn committed(&self, old: &Entry, page: usize) -> Result<Option<Bytes>, StoreError> {
        if old.valid & (1 << page) == 0 {
            return Ok(None);
        }
        // A file that cannot be opened does not mean that the page is damaged.
        self.files.reach(old.slot).map_err(|error| failed(&error))?;
        let mut bytes = vec![0; PAGE_BYTES];
        // One bad sector must not stop the server. The zeros fail the page's checksum, so the page
        // stays damaged until it is repaired.
        if !self.read_slot((old.slot, page), &mut bytes, Reach::Disk) {
            bytes.fill(0);
        }
        Ok(Some(bytes.into()))
    }

    /// Changes the state while no read uses slots. Reads with an older snapshot will retry.
    pub(super) fn turn<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let _gate = self.gate.write();
        let mut state = self.state.lock();
        state.turns += 1;
        change(&mut state)
    }

    /// An upper bound on the space that checkpointing `changes` needs beyond their dirty bytes. A
    /// new or relocated block takes a whole slot, and an old slot is freed only afterwards.
    pub(super) fn beyond(&self, changes: BTreeMap<Key, Coming>) -> u64 {
        let lies = |key| matches!(index::entry(&*self.index, key), Ok(Some(_)));
        let slots = changes.into_iter().filter(|(key, coming)| coming.moves || !lies(*key));
        slots.map(|(_, coming)| BLOCK.saturating_sub(coming.dirty)).sum()
    }
}

/// The changes of a block that await a checkpoint.
#[derive(Clone, Copy, Default)]
pub(super) struct Coming {
    /// The bytes that count as dirty.
    dirty: u64,
    /// The changes cannot be written in place.
    moves: bool,
}

impl State {
    /// All changes that await a checkpoint.
    pub(super) fn coming(&self) -> BTreeMap<Key, Coming> {
        let mut all = BTreeMap::<Key, Coming>::new();
        for (key, dirty) in self.settling.blocks.iter().chain(&self.noted.blocks) {
            if dirty.mask() != 0 {
                let (coming, heavy) = (all.entry(*key).or_default(), dirty.mask() & !dirty.noted);
                coming.dirty += u64::from(heavy.count_ones()) * PAGE;
                coming.moves |= heavy != 0;
            }
        }
        for layer in [&*self.committing, &self.current] {
            for (key, dirty) in layer.blocks.iter().filter(|(_, dirty)| dirty.mask() != 0) {
                let coming = all.entry(*key).or_default();
                coming.dirty += dirty.bytes();
                coming.moves |= !dirty.is_small();
            }
        }
        all
    }
}

impl<'a> Round<'a> {
    fn new(files: &'a Files) -> Self {
        let (batch, writer) = (Batch::default(), Writer::new(files));
        Self { batch, writer, brought: Vec::new(), stage: Vec::new(), stage_at: None }
    }

    /// Buffers a page, so that adjacent pages are written with one call.
    fn put(&mut self, (slot, page): (Slot, usize), bytes: &[u8]) -> Result<(), StoreError> {
        let place = |(slot, page): (Slot, usize)| slot.0 * PAGES as u64 + page as u64;
        let staged = (self.stage.len() / PAGE_BYTES) as u64;
        let next = self.stage_at.is_some_and(|first| {
            place(first) + staged == place((slot, page))
                && Files::number(first.0) == Files::number(slot)
        });
        if !next || self.stage.len() >= STAGE {
            self.flush()?;
            self.stage_at = Some((slot, page));
        }
        self.stage.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if let Some((slot, page)) = self.stage_at.take() {
            let written = self.writer.write(slot, page as u64 * PAGE, &self.stage);
            written.map_err(|error| failed(&error))?;
            self.stage.clear();
        }
        Ok(())
    }
}

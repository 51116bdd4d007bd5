//! Checkpoints write changes to their slots. Journaled pages are overwritten in place; a block with
//! other overwrites is copied to a free slot. One synced index batch then makes the checkpoint take
//! effect, and releases the journal's previous generation.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{
    EngineCore, State,
    chunk_rows::ChunkChanges,
    digests::DigestChanges,
    discards::stored_chunks,
    disk_error,
    files::{Files, ReadMode, Writer},
    index::{self, Batch},
    journal::Generation,
    marks::{Log, Mark},
    queue::Waiter,
    rows::{self, Entry, Slot},
    slots::{Placement, RUN_SLOTS},
};
use crate::{
    bug::Bug,
    disk::{BLOCK, PAGE},
    ids::BlockId,
    protocol::message::checksum,
    store::{
        HashRange, StoreError,
        chunks::Presence,
        lookups,
        overlay::{DirtyBlock, Key, Layer, PAGE_BYTES, PAGES, Page, Pages, RangeDiscard},
    },
};

/// Limit on the pages of one write call: 4 MiB.
const MAX_WRITE_PAGES: usize = 1024;

/// Runs checkpoints, one at a time.
pub(super) struct Checkpointer {
    core: Arc<EngineCore>,
    /// The scheduled checkpoint: its changes, the first journal generation that it omits, and its
    /// waiters.
    scheduled: Option<(Arc<Layer>, Generation, Vec<Waiter>)>,
}

/// The writes of one checkpoint.
struct CheckpointWrites<'a> {
    core: &'a EngineCore,
    changes: &'a Layer,
    /// The block that was written last, and its slot.
    last: Option<(BlockId, Slot)>,
    batch: Batch,
    digests: DigestChanges,
    chunks: ChunkChanges,
    writer: Writer<'a>,
    /// Slots filled by a resync or backfill. They are evicted from the page cache, so that they do
    /// not displace client data.
    installed: Vec<Slot>,
    /// Adjacent pages, collected for one write call.
    buffer: Vec<Bytes>,
    /// The slot and page where `buffer` starts.
    buffer_start: Option<(Slot, usize)>,
    buffered_pages: usize,
    /// The pages since the last sync, or the last step that needed none.
    step_pages: usize,
}

impl Checkpointer {
    pub(super) fn new(core: Arc<EngineCore>) -> Self {
        Self { core, scheduled: None }
    }

    /// Schedules a checkpoint for the next call of [`Self::run`].
    pub(super) fn schedule(
        &mut self,
        changes: Arc<Layer>,
        generation: Generation,
        waiters: Vec<Waiter>,
    ) {
        self.scheduled = Some((changes, generation, waiters));
    }

    /// Runs the scheduled checkpoint, unless another thread already has.
    pub(super) fn run(&mut self) -> Result<(), StoreError> {
        let next = self.scheduled.take();
        // After a failure, the disk's content is unknown.
        if self.core.state.lock().failed {
            return Err(self.core.stopped());
        }
        let Some((changes, generation, waiters)) = next else { return Ok(()) };
        let done = self.write_checkpoint(&changes, generation);
        self.core.complete(waiters, &done);
        // Free the memory before the next checkpoint can begin.
        drop(changes);
        self.core.queue.kick();
        done
    }

    /// Writes the changes to slots and index. Recovery then starts at `generation`.
    fn write_checkpoint(&self, changes: &Layer, generation: Generation) -> Result<(), StoreError> {
        let mut writes = CheckpointWrites::new(&self.core, changes);
        for (key, dirty) in &changes.blocks {
            self.write_block(&mut writes, *key, dirty)?;
        }
        for (key, dirty) in &self.discarded_blocks(changes)? {
            self.write_block(&mut writes, *key, dirty)?;
        }
        writes.batch.put(&rows::GENERATION_KEY, rows::generation_value(generation).to_vec());
        writes.digests.write(&*self.core.index, &mut writes.batch)?;
        self.finish(writes)?;
        self.core.marks.set(Log::Index, Mark::start_of(generation.number));
        tracing::trace!(
            blocks = changes.blocks.len(),
            bytes = changes.bytes,
            "checkpoint complete"
        );
        Ok(())
    }

    /// The blocks that only range discards change.
    fn discarded_blocks(&self, changes: &Layer) -> Result<BTreeMap<Key, DirtyBlock>, StoreError> {
        let mut groups = BTreeMap::<HashRange, Vec<RangeDiscard>>::new();
        for discard in &changes.range_discards {
            groups.entry(discard.group).or_default().push(*discard);
        }
        let (index, mut found) = (&*self.core.index, BTreeMap::<Key, DirtyBlock>::new());
        for (group, range_discards) in groups {
            for hash in stored_chunks(index, group, &range_discards)? {
                let chunk = Key::span(HashRange { first: hash, last: hash }).into_inner();
                index::each_entry(index, chunk, |key, entry| {
                    for discard in &range_discards {
                        let stored = if entry.valid == 0 { u16::MAX } else { entry.valid };
                        let mask = discard.covers(key) & stored;
                        if mask != 0 && !changes.blocks.contains_key(&key) {
                            let dirty = found.entry(key).or_default();
                            dirty.cleared |= mask;
                            dirty.version = dirty.version.max(discard.version);
                        }
                    }
                    true
                })?;
            }
        }
        Ok(found)
    }

    /// Writes the changes of one block to a slot.
    fn write_block(
        &self,
        writes: &mut CheckpointWrites<'_>,
        key: Key,
        dirty: &DirtyBlock,
    ) -> Result<(), StoreError> {
        let old = index::entry(&*self.core.index, key)?;
        let changed = dirty.mask();
        let (stored, sums) = old.as_ref().map_or((0, [0; PAGES]), |old| (old.valid, old.sums));
        let kept = stored & !dirty.cleared & !changed;
        let version = match &old {
            Some(old) if !dirty.replaced => old.version.max(dirty.version),
            _ => dirty.version,
        };
        let had_row = old.is_some();
        let has_row = kept | changed != 0 || dirty.whiteout;
        writes.digests.replace(
            key,
            old.as_ref().map(|old| old.version),
            has_row.then_some(version),
        );
        let presence = match kept | changed {
            0 if dirty.whiteout => Presence::Whiteout,
            0 => Presence::Absent,
            _ => Presence::Pages,
        };
        writes.chunks.replace(key, Presence::of_row(old.as_ref()), presence);
        let old = old.filter(|old| old.slot != Slot::NONE);
        if kept | changed == 0 {
            if dirty.whiteout {
                let entry = Entry { slot: Slot::NONE, version, ..Entry::default() };
                writes.batch.put(&rows::block_key(key), entry.encode());
            } else if had_row {
                writes.batch.delete(&rows::block_key(key));
            }
            old.iter().for_each(|old| self.release(old.slot));
            return Ok(());
        }
        // Recovery can redo only journaled overwrites. Any other overwrite must go to a new slot.
        let relocate = stored & changed & !dirty.journaled != 0;
        let slot = match &old {
            Some(old) if !relocate => old.slot,
            _ => self.take_slot(writes, key, old.is_none())?,
        };
        writes.last = Some((key.id, slot));
        writes.installed.extend(dirty.replaced.then_some(slot));
        let mut entry = Entry { slot, version, valid: kept | changed, sums };
        let source = old.as_ref().filter(|_| relocate);
        self.write_pages(writes, &mut entry, &dirty.pages, source)?;
        if let Some(old) = old.filter(|_| relocate) {
            self.release(old.slot);
        }
        writes.batch.put(&rows::block_key(key), entry.encode());
        Ok(())
    }

    fn take_slot(
        &self,
        writes: &CheckpointWrites<'_>,
        key: Key,
        is_new: bool,
    ) -> Result<Slot, StoreError> {
        let core = &*self.core;
        if core.metadata.iter().any(|offsets| offsets.contains(&(key.id.block * BLOCK)))
            && let Some(slot) =
                core.slots.lock().take_for_metadata(&core.files, || core.has_room_for_metadata())
        {
            return Ok(slot);
        }
        let placement = writes.placement(key, is_new)?;
        let taken = core.slots.lock().take(&core.files, placement, || core.has_room_for_runs());
        taken.map_err(|error| disk_error(&error))
    }

    /// Writes `changed` to the slot of `entry`, and records their checksums there. Copies the entry's
    /// other pages from `source`.
    fn write_pages(
        &self,
        writes: &mut CheckpointWrites<'_>,
        entry: &mut Entry,
        changed: &Pages,
        source: Option<&Entry>,
    ) -> Result<(), StoreError> {
        if let Pages::Block { bytes, sums } = changed {
            entry.sums = *sums;
            return writes.put((entry.slot, 0), bytes.clone());
        }
        for page in 0..PAGES {
            let (bytes, sum) = match (changed.get(page), source) {
                (Some(Page::Whole { bytes, sum }), _) => (bytes, sum),
                (Some(_), _) => {
                    // Store zeros with a wrong checksum, so that the page stays damaged until it is
                    // repaired.
                    let zeros = Bytes::from_static(&[0; PAGE_BYTES]);
                    let wrong_sum = !checksum(&zeros);
                    (zeros, wrong_sum)
                }
                (None, Some(old)) if entry.valid & (1 << page) != 0 => {
                    (self.core.read_committed_page(old, page)?.unwrap_or_default(), old.sums[page])
                }
                _ => continue,
            };
            entry.sums[page] = sum;
            writes.put((entry.slot, page), bytes)?;
        }
        Ok(())
    }

    fn release(&self, slot: Slot) {
        let mut slots = self.core.slots.lock();
        slots.free(slot);
        if Bug::SlotsGivenEarly.is_enabled() {
            slots.release();
        }
    }

    /// Makes the checkpoint durable, and then visible to readers.
    fn finish(&self, mut writes: CheckpointWrites<'_>) -> Result<(), StoreError> {
        writes.flush()?;
        let (clock, is_timed) = (&self.core.world.clock, writes.writer.has_written_through());
        let began = clock.now();
        writes.sync()?;
        self.core.files.uncache(&writes.installed).map_err(|error| disk_error(&error))?;
        for (unit, bits) in self.core.slots.lock().rows() {
            writes.batch.put(&rows::unit_key(unit), rows::unit_value(&bits).to_vec());
        }
        let index = &*self.core.index;
        let writer = self.core.chunk_rows.add(index, &writes.chunks, &mut writes.batch)?;
        index.write(writes.batch)?;
        drop(writer);
        if is_timed {
            self.core.pace.record(clock.now().since(began));
        }
        let mut slots = self.core.slots.lock();
        self.core.with_slots_locked(|state| {
            slots.release();
            state.checkpointing = Arc::default();
            state.slots = slots.counts();
            if state.checkpoint.take().is_some_and(|heavy| !heavy.scope.is_empty()) {
                state.commits += 1;
                self.core.publish_dirty(state);
            }
        });
        Ok(())
    }
}

impl EngineCore {
    /// Reads a page from its slot, without verifying it.
    pub(super) fn read_committed_page(
        &self,
        old: &Entry,
        page: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        if old.valid & (1 << page) == 0 {
            return Ok(None);
        }
        // A file that cannot be opened does not mean that the page is damaged.
        self.files.ensure_open(old.slot).map_err(|error| disk_error(&error))?;
        let mut bytes = vec![0; PAGE_BYTES];
        // One bad sector must not stop the server. The zeros fail the page's checksum, so the page
        // stays damaged until it is repaired.
        if !self.read_slot((old.slot, page), &mut bytes, ReadMode::Disk) {
            bytes.fill(0);
        }
        Ok(Some(bytes.into()))
    }

    /// Changes the state while no read uses slots. Reads with an older snapshot will retry.
    pub(super) fn with_slots_locked<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let _gate = self.gate.write();
        let mut state = self.state.lock();
        state.slot_epoch += 1;
        change(&mut state)
    }

    /// An upper bound on the space that checkpointing `changes` needs beyond their dirty bytes. A
    /// new or relocated block takes a whole slot, and an old slot is freed only afterwards.
    pub(super) fn extra_space(&self, changes: BTreeMap<Key, PendingSpace>) -> u64 {
        let has_slot = |key: &Key| lookups::from_cache(|| self.has_slot(*key)) == Some(true);
        let slots = changes.into_iter().filter(|(key, pending)| pending.relocate || !has_slot(key));
        slots.map(|(_, pending)| BLOCK.saturating_sub(pending.dirty)).sum()
    }
}

/// The changes of a block that await a checkpoint.
#[derive(Clone, Copy, Default)]
pub(super) struct PendingSpace {
    /// The bytes that count as dirty.
    dirty: u64,
    /// The changes cannot be written in place.
    relocate: bool,
}

impl State {
    /// All changes that await a checkpoint.
    pub(super) fn pending_space(&self) -> BTreeMap<Key, PendingSpace> {
        let mut changes = BTreeMap::<Key, PendingSpace>::new();
        for (key, dirty) in self.checkpointing.blocks.iter().chain(&self.journaled.blocks) {
            if dirty.mask() != 0 {
                let (pending, heavy) =
                    (changes.entry(*key).or_default(), dirty.mask() & !dirty.journaled);
                pending.dirty += u64::from(heavy.count_ones()) * PAGE;
                pending.relocate |= heavy != 0;
            }
        }
        for layer in [&*self.committing, &self.current] {
            for (key, dirty) in layer.blocks.iter().filter(|(_, dirty)| dirty.mask() != 0) {
                let pending = changes.entry(*key).or_default();
                pending.dirty += dirty.bytes();
                pending.relocate |= !dirty.is_small();
            }
        }
        changes
    }
}

impl<'a> CheckpointWrites<'a> {
    fn new(core: &'a EngineCore, changes: &'a Layer) -> Self {
        let (batch, writer) = (Batch::default(), Writer::new(&core.files));
        let digests = DigestChanges::default();
        Self {
            core,
            changes,
            last: None,
            batch,
            digests,
            chunks: ChunkChanges::default(),
            writer,
            installed: Vec::new(),
            buffer: Vec::new(),
            buffer_start: None,
            buffered_pages: 0,
            step_pages: 0,
        }
    }

    /// The first block of a MiB starts a run if the others come with it, or if a file grows into it.
    fn placement(&self, key: Key, is_new: bool) -> Result<Placement, StoreError> {
        let neighbour = |block| Key::of(BlockId { block, ..key.id });
        let previous = match (key.id.block.checked_sub(1).map(neighbour), self.last) {
            (None, _) => None,
            (Some(previous), Some((last, slot))) if previous.id == last => Some(slot),
            (Some(previous), _) => match index::entry(&*self.core.index, previous) {
                Err(StoreError::Damaged { .. }) => None,
                entry => entry?.map(|it| it.slot).filter(|it| *it != Slot::NONE),
            },
        };
        let is_written = |block| {
            self.changes.blocks.get(&neighbour(block)).is_some_and(|dirty| dirty.mask() != 0)
        };
        let is_run = key.id.block.is_multiple_of(RUN_SLOTS)
            && (is_new && previous.is_some()
                || (key.id.block..key.id.block + RUN_SLOTS).all(is_written));
        Ok(match previous {
            _ if is_run && !Bug::FillFragmentsFirst.is_enabled() => Placement::Run(previous),
            Some(slot) => Placement::After(slot),
            None => Placement::Anywhere,
        })
    }

    /// Buffers pages of one slot, so that adjacent pages are written with one call.
    fn put(&mut self, (slot, page): (Slot, usize), bytes: Bytes) -> Result<(), StoreError> {
        // Any sync waits for all that the device has cached, so small ones need short steps.
        if self.step_pages as u64 * PAGE >= self.core.pace.step_bytes() {
            self.step_pages = 0;
            if self.core.world.clock.now() < *self.core.contended_until.lock() {
                self.sync()?;
            }
        }
        let page_number = |(slot, page): (Slot, usize)| slot.0 * PAGES as u64 + page as u64;
        let buffered = self.buffered_pages as u64;
        let next = self.buffer_start.is_some_and(|first| {
            page_number(first) + buffered == page_number((slot, page))
                && Files::number(first.0) == Files::number(slot)
        });
        if !next || self.buffered_pages >= MAX_WRITE_PAGES {
            self.flush()?;
            self.buffer_start = Some((slot, page));
        }
        self.step_pages += bytes.len() / PAGE_BYTES;
        self.buffered_pages += bytes.len() / PAGE_BYTES;
        self.buffer.push(bytes);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        let started = self.core.world.clock.now();
        self.writer.sync().map_err(|error| disk_error(&error))?;
        self.core.extent_syncs.record(self.core.world.clock.now().since(started));
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if let Some((slot, page)) = self.buffer_start.take() {
            let written = self.writer.write(slot, page as u64 * PAGE, &self.buffer);
            written.map_err(|error| disk_error(&error))?;
            self.buffer.clear();
            self.buffered_pages = 0;
        }
        Ok(())
    }
}

//! Reads from the layers in memory, and then from slots. Pages that are adjacent in an extent file
//! are read with one call.
//!
//! Commits run concurrently. A read sees a consistent snapshot of memory and index, and slots are
//! not reused while it holds the gate.

mod plan;

use std::{collections::BTreeMap, sync::Arc};

use self::plan::{ReadPlan, SlotRun};
use super::{Engine, EngineCore, files::ReadMode, index, rows::Slot};
use crate::{
    disk::{BLOCK, PAGE},
    ids::{BlockId, BlockVersion, Volume},
    protocol::message::BlockContent,
    store::{
        HashRange, PendingRead, ReadResult, StoreError, Verify,
        epochs::Piece,
        gather::Gather,
        lookups,
        overlay::{Key, Layer, PAGES, RangeDiscard},
    },
};

/// Limit on a non-blocking read, which copies and checksums on the caller's thread. Equal to the
/// default size of a write request.
const MAX_NONBLOCKING_READ: u32 = 1 << 20;

/// A read that may take several attempts.
pub(super) struct Read {
    range: Piece,
    verify: Verify,
    /// The plan of the last attempt.
    plan: Option<ReadPlan>,
}

impl Read {
    pub(super) const fn new(volume: Volume, offset: u64, length: u32, verify: Verify) -> Self {
        Self { range: Piece { volume, offset, length }, verify, plan: None }
    }

    /// Reads from memory and the caches. Returns `None` on a miss or any error.
    pub(super) fn attempt(&mut self, core: &EngineCore, mode: ReadMode) -> Option<ReadResult> {
        if self.range.length > MAX_NONBLOCKING_READ {
            return None;
        }
        lookups::from_cache(|| self.gather(core, mode))?.ok().map(Gather::finish)
    }

    pub(super) fn wait(&mut self, core: &EngineCore) -> Result<ReadResult, StoreError> {
        self.gather(core, ReadMode::Disk).map(Gather::finish)
    }

    fn gather(&mut self, core: &EngineCore, mode: ReadMode) -> Result<Gather, StoreError> {
        let mut gather = Gather::new(self.range.volume, self.range.offset, self.range.length);
        loop {
            let plan = match &mut self.plan {
                Some(plan) => plan,
                none => none.insert(core.plan_read(&gather)?),
            };
            if core.fill(&mut gather, plan, mode, self.verify)? {
                return Ok(gather);
            }
            self.plan = None;
        }
    }
}

impl PendingRead for (Arc<Engine>, Read) {
    fn attempt(&mut self) -> Option<ReadResult> {
        self.1.attempt(&self.0.core, ReadMode::Memory)
    }

    fn poll(&mut self) -> Option<ReadResult> {
        self.1.attempt(&self.0.core, ReadMode::Polling)
    }

    fn wait(&mut self) -> Result<ReadResult, StoreError> {
        self.1.wait(&self.0.core)
    }
}

impl EngineCore {
    /// Fills `gather` by `plan`. Returns `false`, and fills nothing, if the plan is out of date.
    fn fill(
        &self,
        gather: &mut Gather,
        plan: &ReadPlan,
        mode: ReadMode,
        verify: Verify,
    ) -> Result<bool, StoreError> {
        if let Some(SlotRun { first, .. }) = plan.stored.first() {
            let gate = match mode {
                ReadMode::Disk => Some(self.gate.read()),
                ReadMode::Memory | ReadMode::Polling => self.gate.try_read(),
            };
            let _gate = gate.ok_or(StoreError::Damaged { offset: first.offset() })?;
            let state = self.state.lock();
            state.check_running()?;
            // The slots may have been overwritten since the plan.
            if state.slot_epoch != plan.slot_epoch {
                return Ok(false);
            }
            drop(state);
            for adjacent in plan.stored.chunk_by(SlotRun::is_followed_by) {
                self.read_adjacent(gather, adjacent, mode)?;
                adjacent.iter().try_for_each(|run| check_run(gather, plan, run, verify))?;
            }
        }
        plan.newer_sectors.iter().for_each(|(index, parts)| gather.apply_sectors(*index, parts));
        plan.in_memory.iter().for_each(|(index, bytes, sum)| gather.put(*index, bytes, *sum));
        Ok(true)
    }

    /// Reads adjacent runs with one call.
    fn read_adjacent(
        &self,
        gather: &mut Gather,
        runs: &[SlotRun],
        mode: ReadMode,
    ) -> Result<(), StoreError> {
        let mut read = |runs: &[SlotRun]| {
            let SlotRun { first, slot, .. } = runs[0];
            let count: usize = runs.iter().map(|run| run.count).sum();
            self.read_slot(
                (slot, first.page),
                gather.buffer_mut(first.index..first.index + count),
                mode,
            )
        };
        if read(runs) {
            return Ok(());
        }
        // The error must name the unreadable block, which is the one to repair.
        match runs.chunks(1).find(|run| mode != ReadMode::Disk || !read(run)) {
            Some(run) => Err(StoreError::Damaged { offset: run[0].first.offset() }),
            None => Ok(()),
        }
    }

    /// Fills `buffer` from a slot, starting at `page`, without verifying it. Returns whether the
    /// read succeeded.
    pub(super) fn read_slot(
        &self,
        (slot, page): (Slot, usize),
        buffer: &mut [u8],
        mode: ReadMode,
    ) -> bool {
        let read = self.files.read(slot, page as u64 * PAGE, buffer, mode);
        if let (Err(error), ReadMode::Disk) = (&read, mode) {
            tracing::warn!(%error, slot = slot.0, "cannot read a slot; treating its pages as damaged");
        }
        read.is_ok()
    }

    pub(super) fn fetch(&self, id: BlockId) -> Result<BlockContent, StoreError> {
        loop {
            let version = self.version(Key::of(id))?;
            let content = self.fetch_with_version(id, version)?;
            // Retry after a concurrent change. Data with the wrong version would make a replica
            // appear to be in sync.
            if self.version(Key::of(id))? == version {
                return Ok(content);
            }
        }
    }

    fn fetch_with_version(
        &self,
        id: BlockId,
        version: BlockVersion,
    ) -> Result<BlockContent, StoreError> {
        let mut read = Read::new(id.volume, id.start(), BLOCK as u32, Verify::AllPages);
        let (gather, lost) = match read.gather(self, ReadMode::Disk) {
            Err(StoreError::Damaged { .. }) => {
                let mut gather = Gather::new(id.volume, id.start(), BLOCK as u32);
                let lost = self.fill_pages(&mut gather)?;
                (gather, lost)
            }
            gather => (gather?, 0),
        };
        Ok(BlockContent { version, lost, ..gather.into_block() })
    }

    /// Fills the pages of a block one by one; returns those that are damaged.
    fn fill_pages(&self, gather: &mut Gather) -> Result<u16, StoreError> {
        let mut lost = 0;
        for address in gather.addresses() {
            let volume = address.key.id.volume;
            match Read::new(volume, address.offset(), PAGE as u32, Verify::AllPages).wait(self) {
                Ok(found) if found.body.is_empty() => {}
                Ok(found) => gather.put(address.index, &found.body, found.sums[0]),
                Err(StoreError::Damaged { .. }) => lost |= 1 << address.page,
                Err(error) => return Err(error),
            }
        }
        Ok(lost)
    }

    pub(super) fn has_pages(&self, id: BlockId) -> Result<bool, StoreError> {
        let plan = match self.plan_read(&Gather::new(id.volume, id.start(), BLOCK as u32)) {
            // A lost page counts, and a damaged row is an error.
            Err(StoreError::Damaged { .. }) => {
                return index::entry(&*self.index, Key::of(id)).map(|_| true);
            }
            plan => plan?,
        };
        Ok(!(plan.in_memory.is_empty() && plan.stored.is_empty() && plan.newer_sectors.is_empty()))
    }

    pub(super) fn version(&self, key: Key) -> Result<BlockVersion, StoreError> {
        // Read memory first, so that a concurrent commit is found in the index.
        let memory = {
            let state = self.state.lock();
            MemoryVersion::of(state.layers(), key)
        };
        Ok(memory.with_row(index::entry(&*self.index, key)?.map(|entry| entry.version)))
    }

    pub(super) fn list(
        &self,
        group: HashRange,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError> {
        let (first, last) = Key::span(group).into_inner();
        let after = after.map(Key::of);
        let from = after.map_or(first, |after| after.max(first));
        let is_after_cursor = |key: Key| after.is_none_or(|after| key > after);
        // Snapshot memory before iterating over the index. The iterator does not see later commits,
        // which remove their changes from memory.
        let (known, range_discards) = {
            let state = self.state.lock();
            let layers = state.layers();
            let mut known = BTreeMap::new();
            for layer in layers {
                let keys = layer.blocks.range(from..=last).map(|(key, _)| *key);
                // One entry beyond the limit shows whether more follow.
                for key in keys.filter(|key| is_after_cursor(*key)).take(limit.saturating_add(1)) {
                    known.entry(key).or_insert_with(|| MemoryVersion::of(layers, key));
                }
            }
            let range_discards = layers.iter().flat_map(|layer| &layer.range_discards).copied();
            (known, range_discards.collect::<Vec<RangeDiscard>>())
        };
        let mut rows: BTreeMap<Key, BlockVersion> =
            known.iter().map(|(key, memory)| (*key, memory.with_row(None))).collect();
        let mut count = 0;
        index::each_entry(&*self.index, (from, last), |key, entry| {
            if is_after_cursor(key) {
                let discarded = || MemoryVersion {
                    discarded: latest(&range_discards, key),
                    ..MemoryVersion::default()
                };
                let memory = known.get(&key).copied().unwrap_or_else(discarded);
                rows.insert(key, memory.with_row(Some(entry.version)));
                count += 1;
            }
            count <= limit
        })?;
        let more = rows.len() > limit;
        Ok((rows.into_iter().take(limit).map(|(key, version)| (key.id, version)).collect(), more))
    }
}

/// Counts the pages of `run`, which were just read, as present.
fn check_run(
    gather: &mut Gather,
    plan: &ReadPlan,
    run: &SlotRun,
    verify: Verify,
) -> Result<(), StoreError> {
    for address in (run.first.page..run.first.page + run.count).map(|page| run.first.at(page)) {
        let (index, sum) = (address.index, run.sums[address.page]);
        if verify == Verify::ChangedPages
            && gather.is_whole(index)
            && !plan.has_newer_sectors(index)
        {
            gather.accept(index, sum);
        } else if !gather.verify(index, sum) {
            return Err(StoreError::Damaged { offset: address.offset() });
        }
    }
    Ok(())
}

/// A block's version according to the layers in memory.
#[derive(Clone, Copy, Default)]
struct MemoryVersion {
    block: BlockVersion,
    /// The block was installed whole, so the index row is ignored.
    replaced: bool,
    /// The version of the latest range discard over the block.
    discarded: BlockVersion,
}

impl MemoryVersion {
    /// Combines the layers, given oldest first.
    fn of(layers: [&Layer; 4], key: Key) -> Self {
        let mut found = Self::default();
        for layer in layers {
            let discarded = latest(&layer.range_discards, key);
            match layer.blocks.get(&key) {
                // An installed block overrides older layers.
                Some(dirty) if dirty.replaced => {
                    found.replaced = true;
                    found.block = dirty.version;
                }
                Some(dirty) => found.block = found.block.max(dirty.version),
                // The discard is newer than the block in a lower layer, which may not have a row
                // yet.
                None if found.block != BlockVersion::default() => {
                    found.block = found.block.max(discarded);
                }
                None => {}
            }
            found.discarded = found.discarded.max(discarded);
        }
        found
    }

    /// The block's version, given the version in its index row.
    fn with_row(self, row: Option<BlockVersion>) -> BlockVersion {
        match row {
            _ if self.replaced => self.block,
            Some(row) => row.max(self.block).max(self.discarded),
            None => self.block,
        }
    }
}

/// The version of the latest range discard that covers a block.
fn latest(range_discards: &[RangeDiscard], key: Key) -> BlockVersion {
    let over = range_discards.iter().filter(|discard| discard.covers(key) != 0);
    over.map(|discard| discard.version).max().unwrap_or_default()
}

const _: () = assert!(PAGES == 16);

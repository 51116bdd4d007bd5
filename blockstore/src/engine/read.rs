//! Reads from the layers in memory, and then from slots. Pages that are adjacent in an extent file
//! are read with one call.
//!
//! Commits run concurrently. A read sees a consistent snapshot of memory and index, and slots are
//! not reused while it holds the gate.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    EngineCore,
    files::{Files, ReadMode},
    index::{self, Rows},
    rows::Slot,
};
use crate::{
    disk::{BLOCK, PAGE},
    ids::{BlockId, BlockVersion, Volume},
    protocol::message::BlockContent,
    store::{
        HashRange, ReadResult, StoreError, Verify,
        gather::{Gather, PageAddress},
        overlay::{Key, Layer, Lookup, PAGES, RangeDiscard, lookup_layers},
    },
};

/// A page that must be read from its slot, and the partial writes to apply to it.
type DiskPage = (PageAddress, Vec<(u8, Bytes)>);

/// A page that a slot holds.
struct StoredPage {
    address: PageAddress,
    slot: Slot,
    sum: u32,
    /// Partial writes in memory apply to the page.
    has_newer_sectors: bool,
}

impl StoredPage {
    /// Whether `next` follows this page both in the read and in an extent file.
    fn is_followed_by(&self, next: &Self) -> bool {
        let position = |page: &Self| page.slot.0 * PAGES as u64 + page.address.page as u64;
        self.address.index + 1 == next.address.index
            && position(self) + 1 == position(next)
            && Files::number(self.slot) == Files::number(next.slot)
    }
}

/// Looks up the slots of `pages`. Pages that no slot holds are left out.
fn locate(pages: &[DiskPage], rows: &dyn Rows) -> Result<Vec<StoredPage>, StoreError> {
    let mut stored = Vec::with_capacity(pages.len());
    for block in pages.chunk_by(|(a, _), (b, _)| a.key == b.key) {
        let Some(entry) = index::entry(rows, block[0].0.key)? else { continue };
        let valid = block.iter().filter(|(address, _)| entry.valid & (1 << address.page) != 0);
        stored.extend(valid.map(|(address, parts)| StoredPage {
            address: *address,
            slot: entry.slot,
            sum: entry.sums[address.page],
            has_newer_sectors: !parts.is_empty(),
        }));
    }
    Ok(stored)
}

/// A consistent snapshot for one read.
struct ReadSnapshot<'a> {
    /// Pages found in memory, with their checksums.
    whole: Vec<(PageAddress, Bytes, u32)>,
    on_disk: Vec<DiskPage>,
    /// The index, if any page must come from disk.
    rows: Option<Box<dyn Rows + 'a>>,
    /// The slot epoch at the time of the snapshot.
    slot_epoch: u64,
}

/// Limit on a non-blocking read, which copies and checksums on the caller's thread. Equal to the
/// default size of a write request.
const MAX_NONBLOCKING_READ: u32 = 1 << 20;

impl EngineCore {
    /// Reads from memory and the page cache. Returns `None` on a miss or any error.
    pub(super) fn try_read(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        mode: ReadMode,
        verify: Verify,
    ) -> Option<ReadResult> {
        if length > MAX_NONBLOCKING_READ {
            return None;
        }
        let mut gather = Gather::new(volume, offset, length);
        self.fill(&mut gather, mode, verify).ok()?;
        Some(gather.finish())
    }

    pub(super) fn read(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
        verify: Verify,
    ) -> Result<ReadResult, StoreError> {
        let mut gather = Gather::new(volume, offset, length);
        self.fill(&mut gather, ReadMode::Disk, verify)?;
        Ok(gather.finish())
    }

    /// Looks the pages up in memory, and takes a snapshot of the index if any are missing.
    fn snapshot(&self, addresses: Vec<PageAddress>) -> Result<ReadSnapshot<'_>, StoreError> {
        let state = self.state.lock();
        if let Some(reason) = &state.stopped {
            return Err(StoreError::Stopped(reason.clone()));
        }
        let mut layers = state.layers();
        layers.reverse();
        let (mut whole, mut on_disk) = (Vec::new(), Vec::new());
        for address in addresses {
            match lookup_layers(&layers, address.key, address.page) {
                Lookup::Whole(bytes, sum) => whole.push((address, bytes, sum)),
                Lookup::Zero => {}
                Lookup::Lost => return Err(StoreError::Damaged { offset: address.offset() }),
                Lookup::Below(parts) => on_disk.push((address, parts)),
            }
        }
        // Taken under the state lock, so that the snapshot cannot include later commits.
        let rows = (!on_disk.is_empty()).then(|| self.index.frozen());
        Ok(ReadSnapshot { whole, on_disk, rows, slot_epoch: state.slot_epoch })
    }

    fn fill(&self, gather: &mut Gather, mode: ReadMode, verify: Verify) -> Result<(), StoreError> {
        loop {
            let ReadSnapshot { whole, on_disk, rows, slot_epoch } =
                self.snapshot(gather.addresses())?;
            if let Some(rows) = rows {
                let gate = match mode {
                    ReadMode::Disk => Some(self.gate.read()),
                    ReadMode::Memory | ReadMode::Polling => self.gate.try_read(),
                };
                if gate.is_none() {
                    return Err(StoreError::Damaged { offset: on_disk[0].0.offset() });
                }
                // The slots may have been overwritten since the snapshot.
                if self.state.lock().slot_epoch != slot_epoch {
                    continue;
                }
                self.fill_from_slots(gather, &locate(&on_disk, &*rows)?, mode, verify)?;
            }
            on_disk.iter().for_each(|(address, parts)| gather.apply_sectors(address.index, parts));
            whole.iter().for_each(|(address, bytes, sum)| gather.put(address.index, bytes, *sum));
            return Ok(());
        }
    }

    /// Fills pages from their slots.
    fn fill_from_slots(
        &self,
        gather: &mut Gather,
        stored: &[StoredPage],
        mode: ReadMode,
        verify: Verify,
    ) -> Result<(), StoreError> {
        for run in stored.chunk_by(StoredPage::is_followed_by) {
            if !self.read_run(gather, run, mode) {
                // The error must name the unreadable block, which is the one to repair.
                let mut blocks = run.chunk_by(|a, b| a.slot == b.slot);
                let unreadable = match mode {
                    ReadMode::Memory | ReadMode::Polling => blocks.next(),
                    ReadMode::Disk => blocks.find(|block| !self.read_run(gather, block, mode)),
                };
                if let Some(block) = unreadable {
                    return Err(StoreError::Damaged { offset: block[0].address.offset() });
                }
            }
            for StoredPage { address, sum, has_newer_sectors, .. } in run {
                let is_unchanged = !has_newer_sectors && gather.is_whole(address.index);
                if verify == Verify::ChangedPages && is_unchanged {
                    gather.accept(address.index, *sum);
                } else if !gather.verify(address.index, *sum) {
                    return Err(StoreError::Damaged { offset: address.offset() });
                }
            }
        }
        Ok(())
    }

    /// Reads adjacent pages with one call. Returns whether the read succeeded.
    fn read_run(&self, gather: &mut Gather, run: &[StoredPage], mode: ReadMode) -> bool {
        let StoredPage { address, slot, .. } = run[0];
        let buffer = gather.buffer_mut(address.index..address.index + run.len());
        self.read_slot((slot, address.page), buffer, mode)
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
        let length = u32::try_from(BLOCK).expect("64 KiB");
        let mut gather = Gather::new(id.volume, id.start(), length);
        let mut lost = 0;
        if let Err(error) = self.fill(&mut gather, ReadMode::Disk, Verify::AllPages) {
            let StoreError::Damaged { .. } = error else { return Err(error) };
            gather = Gather::new(id.volume, id.start(), length);
            lost = self.fill_pages(&mut gather)?;
        }
        Ok(BlockContent { version, lost, ..gather.into_block() })
    }

    /// Fills the pages of a block one by one; returns those that are damaged.
    fn fill_pages(&self, gather: &mut Gather) -> Result<u16, StoreError> {
        let mut lost = 0;
        for address in gather.addresses() {
            let length = u32::try_from(PAGE).expect("4 KiB");
            match self.read(address.key.id.volume, address.offset(), length, Verify::AllPages) {
                Ok(found) if found.body.is_empty() => {}
                Ok(found) => gather.put(address.index, &found.body, found.sums[0]),
                Err(StoreError::Damaged { .. }) => lost |= 1 << address.page,
                Err(error) => return Err(error),
            }
        }
        Ok(lost)
    }

    pub(super) fn has_pages(&self, id: BlockId) -> Result<bool, StoreError> {
        let addresses = Gather::new(id.volume, id.start(), BLOCK as u32).addresses();
        let ReadSnapshot { whole, on_disk, rows, .. } = match self.snapshot(addresses) {
            Err(StoreError::Damaged { .. }) => return Ok(true),
            snapshot => snapshot?,
        };
        let Some(rows) = rows.filter(|_| whole.is_empty()) else { return Ok(!whole.is_empty()) };
        let valid = index::entry(&*rows, Key::of(id))?.map_or(0, |entry| entry.valid);
        Ok(on_disk.iter().any(|(at, parts)| !parts.is_empty() || valid & (1 << at.page) != 0))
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

//! Reads from the layers in memory, and then from slots, verifying the checksum of each page on
//! disk.
//!
//! Commits run concurrently. A read sees a consistent snapshot of memory and index, and slots are
//! not reused while it holds the gate.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    Inner,
    files::Reach,
    index::{self, Rows},
    rows::Slot,
};
use crate::{
    disk::{BLOCK, PAGE},
    ids::{BlockId, BlockVersion, Volume},
    protocol::message::BlockContent,
    store::{
        HashRange, ReadResult, StoreError,
        gather::{Gather, Spot},
        overlay::{Key, Layer, Look, PAGES, Sweep, look_through},
    },
};

/// A page that must be read from its slot, and the partial writes to apply to it.
type Open = (Spot, Vec<(u8, Bytes)>);

/// A consistent snapshot for one read.
struct ReadSnapshot<'a> {
    /// Pages found in memory, with their checksums.
    whole: Vec<(Spot, Bytes, u32)>,
    open: Vec<Open>,
    /// The index, if any page must come from disk.
    rows: Option<Box<dyn Rows + 'a>>,
    /// The slot epoch at the time of the snapshot.
    turns: u64,
}

/// Limit on a non-blocking read, which copies and checksums on the caller's thread. Equal to the
/// default size of a write request.
const AT_ONCE: u32 = 1 << 20;

impl Inner {
    /// Reads from memory and the page cache. Returns `None` on a miss or any error.
    pub(super) fn try_read(&self, volume: Volume, offset: u64, length: u32) -> Option<ReadResult> {
        if length > AT_ONCE {
            return None;
        }
        let mut gather = Gather::new(volume, offset, length);
        self.fill(&mut gather, Reach::Memory).ok()?;
        Some(gather.finish())
    }

    pub(super) fn read(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
    ) -> Result<ReadResult, StoreError> {
        let mut gather = Gather::new(volume, offset, length);
        self.fill(&mut gather, Reach::Disk)?;
        Ok(gather.finish())
    }

    fn look(&self, spots: Vec<Spot>) -> Result<ReadSnapshot<'_>, StoreError> {
        let state = self.state.lock();
        if let Some(reason) = &state.stopped {
            return Err(StoreError::Stopped(reason.clone()));
        }
        let mut layers = state.layers();
        layers.reverse();
        let (mut whole, mut open) = (Vec::new(), Vec::new());
        for spot in spots {
            match look_through(&layers, spot.key, spot.page) {
                Look::Whole(bytes, sum) => whole.push((spot, bytes, sum)),
                Look::Zero => {}
                Look::Lost => return Err(StoreError::Damaged { offset: spot.offset() }),
                Look::Below(parts) => open.push((spot, parts)),
            }
        }
        // Taken under the state lock, so that the snapshot cannot include later commits.
        let rows = (!open.is_empty()).then(|| self.index.frozen());
        Ok(ReadSnapshot { whole, open, rows, turns: state.turns })
    }

    fn fill(&self, gather: &mut Gather, reach: Reach) -> Result<(), StoreError> {
        loop {
            let ReadSnapshot { whole, open, rows, turns } = self.look(gather.spots())?;
            if let Some(rows) = rows {
                let gate = match reach {
                    Reach::Disk => Some(self.gate.read()),
                    Reach::Memory => self.gate.try_read(),
                };
                if gate.is_none() {
                    return Err(StoreError::Damaged { offset: open[0].0.offset() });
                }
                // The slots may have been overwritten since the snapshot.
                if self.state.lock().turns != turns {
                    continue;
                }
                self.fill_open(gather, &open, &*rows, reach)?;
            }
            open.iter().for_each(|(spot, parts)| gather.lay_over(spot.index, parts));
            whole.iter().for_each(|(spot, bytes, sum)| gather.put(spot.index, bytes, *sum));
            return Ok(());
        }
    }

    /// Fills pages from their slots.
    fn fill_open(
        &self,
        gather: &mut Gather,
        open: &[Open],
        rows: &dyn Rows,
        reach: Reach,
    ) -> Result<(), StoreError> {
        for block in open.chunk_by(|(a, _), (b, _)| a.key == b.key) {
            let Some(entry) = index::entry(rows, block[0].0.key)? else { continue };
            let in_slot = |spot: &Spot| entry.valid & (1 << spot.page) != 0;
            // Adjacent pages are read with one call.
            let runs =
                block.chunk_by(|(a, _), (b, _)| a.page + 1 == b.page && in_slot(a) && in_slot(b));
            for run in runs.filter(|run| in_slot(&run[0].0)) {
                let first = run[0].0;
                let room = gather.room(first.index..first.index + run.len());
                if !self.read_slot((entry.slot, first.page), room, reach) {
                    return Err(StoreError::Damaged { offset: first.offset() });
                }
                for (spot, _) in run {
                    if !gather.accept(spot.index, entry.sums[spot.page]) {
                        return Err(StoreError::Damaged { offset: spot.offset() });
                    }
                }
            }
        }
        Ok(())
    }

    /// Fills `buffer` from a slot, starting at `page`, without verifying it. Returns whether the
    /// read succeeded.
    pub(super) fn read_slot(
        &self,
        (slot, page): (Slot, usize),
        buffer: &mut [u8],
        reach: Reach,
    ) -> bool {
        let read = self.files.read(slot, page as u64 * PAGE, buffer, reach);
        if let (Err(error), Reach::Disk) = (&read, reach) {
            tracing::warn!(%error, slot = slot.0, "cannot read a slot; treating its pages as damaged");
        }
        read.is_ok()
    }

    pub(super) fn fetch(&self, id: BlockId) -> Result<BlockContent, StoreError> {
        loop {
            let version = self.version(Key::of(id))?;
            let content = self.fetch_as(id, version)?;
            // Retry after a concurrent change. Data with the wrong version would make a replica
            // appear to be in sync.
            if self.version(Key::of(id))? == version {
                return Ok(content);
            }
        }
    }

    fn fetch_as(&self, id: BlockId, version: BlockVersion) -> Result<BlockContent, StoreError> {
        let length = u32::try_from(BLOCK).expect("64 KiB");
        let mut gather = Gather::new(id.volume, id.start(), length);
        let mut lost = 0;
        if let Err(error) = self.fill(&mut gather, Reach::Disk) {
            let StoreError::Damaged { .. } = error else { return Err(error) };
            gather = Gather::new(id.volume, id.start(), length);
            lost = self.fill_pages(&mut gather)?;
        }
        Ok(BlockContent { version, lost, ..gather.into_block() })
    }

    /// Fills the pages of a block one by one; returns those that are damaged.
    fn fill_pages(&self, gather: &mut Gather) -> Result<u16, StoreError> {
        let mut lost = 0;
        for spot in gather.spots() {
            let length = u32::try_from(PAGE).expect("4 KiB");
            match self.read(spot.key.id.volume, spot.offset(), length) {
                Ok(found) if found.body.is_empty() => {}
                Ok(found) => gather.put(spot.index, &found.body, found.sums[0]),
                Err(StoreError::Damaged { .. }) => lost |= 1 << spot.page,
                Err(error) => return Err(error),
            }
        }
        Ok(lost)
    }

    pub(super) fn version(&self, key: Key) -> Result<BlockVersion, StoreError> {
        // Read memory first, so that a concurrent commit is found in the index.
        let memory = {
            let state = self.state.lock();
            Remembered::of(state.layers(), key)
        };
        Ok(memory.over(index::entry(&*self.index, key)?.map(|entry| entry.version)))
    }

    pub(super) fn list(
        &self,
        group: HashRange,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError> {
        let (least, most) = Key::span(group).into_inner();
        let after = after.map(Key::of);
        let from = after.map_or(least, |after| after.max(least));
        let fresh = |key: Key| after.is_none_or(|after| key > after);
        // Snapshot memory before iterating over the index. The iterator does not see later commits,
        // which remove their changes from memory.
        let (known, sweeps) = {
            let state = self.state.lock();
            let layers = state.layers();
            let mut known = BTreeMap::new();
            for layer in layers {
                let keys = layer.blocks.range(from..=most).map(|(key, _)| *key);
                // One entry beyond the limit shows whether more follow.
                for key in keys.filter(|key| fresh(*key)).take(limit.saturating_add(1)) {
                    known.entry(key).or_insert_with(|| Remembered::of(layers, key));
                }
            }
            let sweeps = layers.iter().flat_map(|layer| &layer.sweeps).copied();
            (known, sweeps.collect::<Vec<Sweep>>())
        };
        let mut rows: BTreeMap<Key, BlockVersion> =
            known.iter().map(|(key, memory)| (*key, memory.over(None))).collect();
        let mut count = 0;
        index::each_entry(&*self.index, (from, most), |key, entry| {
            if fresh(key) {
                let swept = || Remembered { swept: latest(&sweeps, key), ..Remembered::default() };
                let memory = known.get(&key).copied().unwrap_or_else(swept);
                rows.insert(key, memory.over(Some(entry.version)));
                count += 1;
            }
            count <= limit
        })?;
        let more = rows.len() > limit;
        Ok((rows.into_iter().take(limit).map(|(key, version)| (key.id, version)).collect(), more))
    }
}

/// What the layers in memory know of a block's version.
#[derive(Clone, Copy, Default)]
struct Remembered {
    block: BlockVersion,
    /// The block was installed whole, so the index row is ignored.
    replaced: bool,
    /// The version of the latest range discard over the block.
    swept: BlockVersion,
}

impl Remembered {
    /// Combines the layers, given oldest first.
    fn of(layers: [&Layer; 4], key: Key) -> Self {
        let mut found = Self::default();
        for layer in layers {
            let swept = latest(&layer.sweeps, key);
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
                    found.block = found.block.max(swept);
                }
                None => {}
            }
            found.swept = found.swept.max(swept);
        }
        found
    }

    /// The block's version, given the version in its index row.
    fn over(self, row: Option<BlockVersion>) -> BlockVersion {
        match row {
            _ if self.replaced => self.block,
            Some(row) => row.max(self.block).max(self.swept),
            None => self.block,
        }
    }
}

/// The version of the latest range discard that covers a block.
fn latest(sweeps: &[Sweep], key: Key) -> BlockVersion {
    let over = sweeps.iter().filter(|sweep| sweep.covers(key) != 0);
    over.map(|sweep| sweep.version).max().unwrap_or_default()
}

const _: () = assert!(PAGES == 16);

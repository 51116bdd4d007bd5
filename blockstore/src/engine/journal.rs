//! The engine's journal, which makes small changes durable with one write and one sync.
//!
//! Two files alternate: one receives the current generation while the other is checkpointed. Each
//! file is overwritten from its start, because syncing a file whose size is unchanged needs no
//! commit of the local file system's journal.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use world::{File, OpenMode, World, make_durable};

use crate::{
    bug::Bug,
    disk::PAGE,
    protocol::message::checksum,
    store::overlay::{DirtyBlock, Key, Layer, PAGE_BYTES, Page},
};

pub(crate) mod header;

use header::{FIXED_BYTES, FixedHeader, Header, RecordId};

/// A file grows by multiples of this size.
const GROWTH_STEP: u64 = 256 << 10;
/// With this factor a file reaches its full size in three steps.
const GROWTH_FACTOR: u64 = 8;
/// A generation longer than this triggers a checkpoint. A reused file is truncated to this size.
const MAX_GENERATION_BYTES: u64 = 16 << 20;
/// Limit on the size of one write call.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// One journal generation: the records between two rotations.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Generation {
    /// The number of earlier generations. Its parity selects the file.
    pub(crate) number: u64,
    /// The checksum of the last header before this generation. Each header includes its
    /// predecessor's checksum, so leftover records and records after a gap are never replayed.
    pub(crate) previous_sum: u32,
}

/// The journal. Each record starts on a page boundary and consists of a header that describes the
/// changes, a copy of the previous header, and the changed pages.
///
/// The copy limits the damage of an unreadable record: its pages are marked as lost, and later
/// records are still replayed.
pub(super) struct Journal {
    files: [JournalFile; 2],
    /// The position of the next record.
    next: Position,
    /// The previous header; empty if recovery found no record.
    last: Bytes,
    /// The reused write buffer.
    buffer: Vec<u8>,
}

struct JournalFile {
    file: Arc<dyn File>,
    /// The initialized length of the file.
    size: u64,
}

/// The position of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Position {
    generation: Generation,
    /// The record's number within its generation.
    number: u64,
    /// The byte offset in the file.
    at: u64,
    /// The checksum of the previous header.
    previous_sum: u32,
}

/// The changes found by recovery.
pub(super) struct Recovered {
    /// The previous generation, if its checkpoint did not finish.
    pub(super) older: Layer,
    /// The current generation.
    pub(super) newer: Layer,
}

/// A record read during recovery.
struct Record {
    header: Bytes,
    blocks: Vec<(Key, DirtyBlock)>,
    /// All pages match their checksums.
    intact: bool,
    next: Position,
}

impl Position {
    fn first(generation: Generation) -> Self {
        Self { generation, number: 0, at: 0, previous_sum: generation.previous_sum }
    }

    /// The start of the next generation, if the current one ends here.
    fn next_generation(self) -> Self {
        Self::first(Generation {
            number: self.generation.number + 1,
            previous_sum: self.previous_sum,
        })
    }

    fn id(self) -> RecordId {
        RecordId {
            generation: self.generation.number,
            number: self.number,
            previous_sum: self.previous_sum,
        }
    }

    fn file(self) -> usize {
        usize::from(self.generation.number % 2 == 1)
    }
}

impl Journal {
    /// Opens or creates the journal in `dir`, and replays it from `generation` on. After a clean stop,
    /// that has no records.
    pub(super) fn open(
        world: &World,
        dir: &Path,
        generation: Generation,
        was_clean: bool,
    ) -> io::Result<(Self, Recovered)> {
        // After the first generation, a missing file means lost data.
        let mode = if generation.number == 0 { OpenMode::Create } else { OpenMode::Write };
        let open_file = |name| {
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
            let file = world.disk.open(&dir.join(name), mode).map_err(named)?;
            // Replayed records count as durable.
            if Bug::TrustCachedJournal.is_enabled() {
                file.sync().map_err(named)?;
            } else if !was_clean && !Bug::FoundRecordUnsynced.is_enabled() {
                make_durable(&*file).map_err(named)?;
            }
            let size = file.size().map_err(named)? / PAGE * PAGE;
            io::Result::Ok(JournalFile { file, size })
        };
        let files = [open_file("journal.0")?, open_file("journal.1")?];
        let mut journal = Self {
            files,
            next: Position::first(generation),
            last: Bytes::new(),
            buffer: Vec::new(),
        };
        let mut recovered = Recovered { older: Layer::default(), newer: journal.replay() };
        if journal.header(journal.next.next_generation()).is_some() {
            journal.next = journal.next.next_generation();
            recovered.older = std::mem::replace(&mut recovered.newer, journal.replay());
        }
        if let Some(at) = journal.record_after_gap() {
            let from = journal.next.at;
            tracing::warn!(
                ?dir,
                from,
                at,
                "journal is damaged; later records are dropped and must come from other replicas"
            );
        }
        Ok((journal, recovered))
    }

    /// Replays the current generation from `self.next` on.
    fn replay(&mut self) -> Layer {
        let mut layer = Layer::default();
        while let Some(record) = self.read(self.next) {
            let continues = || {
                [record.next, record.next.next_generation()]
                    .into_iter()
                    .any(|next| self.header(next).is_some())
            };
            // A damaged last record is a write torn by a power loss, which was never acknowledged.
            if !record.intact && !continues() {
                break;
            }
            (self.next, self.last) = (record.next, record.header);
            record.blocks.into_iter().for_each(|(key, dirty)| layer.merge(key, dirty));
        }
        layer
    }

    /// The current generation.
    pub(super) fn generation(&self) -> Generation {
        self.next.generation
    }

    /// The number of records in the current generation.
    pub(super) fn records(&self) -> u64 {
        self.next.number
    }

    /// Whether the current generation is long enough to need a checkpoint.
    pub(super) fn is_long(&self) -> bool {
        self.next.at > MAX_GENERATION_BYTES
    }

    /// Starts the next generation in the other file, whose records must be checkpointed.
    pub(super) fn rotate(&mut self) -> io::Result<Generation> {
        self.next = self.next.next_generation();
        let file = &mut self.files[self.next.file()];
        if file.size > MAX_GENERATION_BYTES + GROWTH_STEP {
            file.file.set_size(MAX_GENERATION_BYTES)?;
            file.size = MAX_GENERATION_BYTES;
        }
        Ok(self.next.generation)
    }

    /// Appends whole-page changes as one atomic, durable record.
    pub(super) fn append<'a>(
        &mut self,
        blocks: impl Iterator<Item = &'a (Key, DirtyBlock)> + Clone,
    ) -> io::Result<()> {
        if blocks.clone().next().is_none() {
            return Ok(());
        }
        let header = Header::new(self.next.id(), blocks.clone(), self.last.len())?;
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        buffer.extend_from_slice(&header.bytes);
        buffer.extend_from_slice(&self.last);
        buffer.resize(buffer.len().next_multiple_of(PAGE_BYTES), 0);
        let mut next =
            Position { number: self.next.number + 1, previous_sum: header.fixed.sum, ..self.next };
        for page in blocks.flat_map(|(_, dirty)| dirty.pages.changed()) {
            let Page::Whole { bytes, .. } = page else { continue };
            if buffer.len() >= MAX_WRITE_BYTES {
                self.write(&buffer, &mut next)?;
                buffer.clear();
            }
            buffer.extend_from_slice(&bytes);
        }
        self.write(&buffer, &mut next)?;
        if !Bug::JournalUnsynced.is_enabled() {
            self.files[next.file()].file.sync()?;
        }
        (self.next, self.last, self.buffer) = (next, header.bytes, buffer);
        Ok(())
    }

    /// Writes at `to` and advances it.
    fn write(&mut self, bytes: &[u8], to: &mut Position) -> io::Result<()> {
        let file = &mut self.files[to.file()];
        let end = to.at + bytes.len() as u64;
        if file.size < end {
            file.grow(end)?;
        }
        file.file.write_all_at(bytes, to.at)?;
        to.at = end;
        Ok(())
    }

    /// Reads the header of the record at `position`, falling back on the copy in the next record.
    fn header(&self, position: Position) -> Option<Header> {
        let (id, file) = (position.id(), &self.files[position.file()]);
        if let Some((header, _)) = file.header(position.at, |found| found == id) {
            return Some(header);
        }
        let follows =
            |next: RecordId| (next.generation, next.number) == (id.generation, id.number + 1);
        let following = file.pages(position.at).filter_map(|at| file.header(at, follows));
        let next_generation = self.files[position.next_generation().file()]
            .header(0, |next| next.generation == id.generation + 1);
        let mut copies = next_generation
            .into_iter()
            .chain(following)
            .filter_map(|(_, mut copy)| Header::take(&mut copy));
        copies.find(|copy| copy.fixed.id == id)
    }

    fn read(&self, position: Position) -> Option<Record> {
        let header = self.header(position)?;
        let at = position.at + header.fixed.total_length().next_multiple_of(PAGE_BYTES) as u64;
        let mut next = Position {
            number: position.number + 1,
            at,
            previous_sum: header.fixed.sum,
            ..position
        };
        let mut intact = true;
        let blocks = header.blocks(|sum| {
            let page = self.page(&mut next, sum);
            intact &= page.is_some();
            page
        })?;
        Some(Record { header: header.bytes, blocks, intact, next })
    }

    /// Reads the page at `position` and advances it. Returns `None` on a checksum mismatch.
    fn page(&self, position: &mut Position, sum: u32) -> Option<Bytes> {
        let mut bytes = vec![0; PAGE_BYTES];
        let read = self.files[position.file()].file.read_exact_at(&mut bytes, position.at);
        position.at += PAGE;
        (read.is_ok() && checksum(&bytes) == sum).then(|| bytes.into())
    }

    /// The offset of a record of this generation beyond the end of the replay. Records are written
    /// only after their predecessors are durable, so such a record proves damage.
    fn record_after_gap(&self) -> Option<u64> {
        let (end, file) = (self.next.id(), &self.files[self.next.file()]);
        let is_later = |id: RecordId| id.generation == end.generation && id.number > end.number;
        file.pages(self.next.at).find(|at| file.header(*at, is_later).is_some())
    }
}

impl JournalFile {
    /// Extends the file with zeros to at least `end`. The next sync is several times slower, so the
    /// file grows by [`GROWTH_FACTOR`] if the disk has room.
    fn grow(&mut self, end: u64) -> io::Result<()> {
        let wanted = (GROWTH_FACTOR * self.size).min(MAX_GENERATION_BYTES);
        while self.size < end.max(wanted) {
            match self.file.write_all_at(&[0; GROWTH_STEP as usize], self.size) {
                Ok(()) => self.size += GROWTH_STEP,
                Err(error) if self.size >= end && error.kind() == io::ErrorKind::StorageFull => {
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The possible record offsets from `from` on.
    fn pages(&self, from: u64) -> impl Iterator<Item = u64> {
        (from..self.size).step_by(PAGE_BYTES)
    }

    /// Reads the header at offset `at` and the copy after it, if the header is valid and `wanted`.
    fn header(&self, at: u64, wanted: impl Fn(RecordId) -> bool) -> Option<(Header, Bytes)> {
        let mut fixed = [0; FIXED_BYTES];
        self.file.read_exact_at(&mut fixed, at).ok()?;
        let fixed = FixedHeader::decode(&fixed);
        if !wanted(fixed.id) || fixed.total_length() as u64 > self.size.saturating_sub(at) {
            return None;
        }
        let mut bytes = vec![0; fixed.total_length()];
        self.file.read_exact_at(&mut bytes, at).ok()?;
        let mut bytes = Bytes::from(bytes);
        Some((Header::take(&mut bytes)?, bytes))
    }
}

#[cfg(test)]
mod tests;

//! The engine's journal, which makes small changes durable with one write and one sync.
//!
//! Two files alternate: one receives the current generation while the other is checkpointed. Each
//! file is overwritten from its start, because syncing a file whose size is unchanged needs no
//! commit of the local file system's journal.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use world::{File, OpenMode, World};

use crate::{
    bug::{self, Bug},
    disk::PAGE,
    protocol::message::checksum,
    store::overlay::{Dirty, Key, Layer, PAGE_BYTES, Page},
};

mod header;

use header::{FRONT, Front, Head, Name};

/// A file grows in steps of this size.
const STEP: u64 = 256 << 10;
/// A generation longer than this triggers a checkpoint. A reused file is truncated to this size.
const LONG: u64 = 16 << 20;
/// Limit on the size of one write call.
const STAGE: usize = 1 << 20;

/// One journal generation: the records between two rotations.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Filling {
    /// The number of earlier generations. Its parity selects the file.
    pub(crate) number: u64,
    /// The checksum of the last header before this generation. Each header includes its
    /// predecessor's checksum, so leftover records and records after a gap are never replayed.
    pub(crate) after: u32,
}

/// The journal. Each record starts on a page boundary and consists of a header that describes the
/// changes, a copy of the previous header, and the changed pages.
///
/// The copy limits the damage of an unreadable record: its pages are marked as lost, and later
/// records are still replayed.
pub(super) struct Journal {
    files: [Part; 2],
    /// The position of the next record.
    next: Place,
    /// The previous header; empty if recovery found no record.
    last: Bytes,
    /// The reused write buffer.
    stage: Vec<u8>,
}

struct Part {
    file: Arc<dyn File>,
    /// The initialized length of the file.
    size: u64,
}

/// The position of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Place {
    filling: Filling,
    /// The record's number within its generation.
    number: u64,
    /// The byte offset in the file.
    at: u64,
    /// The checksum of the previous header.
    after: u32,
}

/// The changes found by recovery.
pub(super) struct Noted {
    /// The previous generation, if its checkpoint did not finish.
    pub(super) older: Layer,
    /// The current generation.
    pub(super) newer: Layer,
}

/// A record read during recovery.
struct Record {
    head: Bytes,
    blocks: Vec<(Key, Dirty)>,
    /// All pages match their checksums.
    whole: bool,
    next: Place,
}

impl Place {
    fn first(filling: Filling) -> Self {
        Self { filling, number: 0, at: 0, after: filling.after }
    }

    /// The start of the next generation, if the current one ends here.
    fn turned(self) -> Self {
        Self::first(Filling { number: self.filling.number + 1, after: self.after })
    }

    fn name(self) -> Name {
        Name { filling: self.filling.number, number: self.number, after: self.after }
    }

    fn file(self) -> usize {
        usize::from(self.filling.number % 2 == 1)
    }
}

impl Journal {
    /// Opens or creates the journal in `dir`, and replays it from `generation` on.
    pub(super) fn open(world: &World, dir: &Path, filling: Filling) -> io::Result<(Self, Noted)> {
        // After the first generation, a missing file means lost data.
        let mode = if filling.number == 0 { OpenMode::Create } else { OpenMode::Write };
        let part = |name| {
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
            let file = world.disk.open(&dir.join(name), mode).map_err(named)?;
            // A killed process may have left an unsynced record, and replayed records count as
            // durable.
            if !bug::is_enabled(Bug::FoundRecordUnsynced) {
                file.sync().map_err(named)?;
            }
            let size = file.size().map_err(named)? / PAGE * PAGE;
            io::Result::Ok(Part { file, size })
        };
        let files = [part("journal.0")?, part("journal.1")?];
        let mut journal =
            Self { files, next: Place::first(filling), last: Bytes::new(), stage: Vec::new() };
        let mut noted = Noted { older: Layer::default(), newer: journal.replay() };
        if journal.head(journal.next.turned()).is_some() {
            journal.next = journal.next.turned();
            noted.older = std::mem::replace(&mut noted.newer, journal.replay());
        }
        if let Some(at) = journal.later() {
            let from = journal.next.at;
            tracing::warn!(
                ?dir,
                from,
                at,
                "journal is damaged; later records are dropped and must come from other replicas"
            );
        }
        Ok((journal, noted))
    }

    /// Replays the current generation from `self.next` on.
    fn replay(&mut self) -> Layer {
        let mut layer = Layer::default();
        while let Some(record) = self.read(self.next) {
            let goes_on = || {
                [record.next, record.next.turned()]
                    .into_iter()
                    .any(|next| self.head(next).is_some())
            };
            // A damaged last record is a write torn by a power loss, which was never acknowledged.
            if !record.whole && !goes_on() {
                break;
            }
            (self.next, self.last) = (record.next, record.head);
            record.blocks.into_iter().for_each(|(key, dirty)| layer.absorb(key, dirty));
        }
        layer
    }

    /// The current generation.
    pub(super) fn filling(&self) -> Filling {
        self.next.filling
    }

    /// Whether the current generation is long enough to need a checkpoint.
    pub(super) fn is_long(&self) -> bool {
        self.next.at > LONG
    }

    /// Starts the next generation in the other file, whose records must be checkpointed.
    pub(super) fn turn(&mut self) -> io::Result<Filling> {
        self.next = self.next.turned();
        let part = &mut self.files[self.next.file()];
        if part.size > LONG + STEP {
            part.file.set_size(LONG)?;
            part.size = LONG;
        }
        Ok(self.next.filling)
    }

    /// Appends whole-page changes as one atomic, durable record.
    pub(super) fn append<'a>(
        &mut self,
        blocks: impl Iterator<Item = &'a (Key, Dirty)> + Clone,
    ) -> io::Result<()> {
        if blocks.clone().next().is_none() {
            return Ok(());
        }
        let head = Head::new(self.next.name(), blocks.clone(), self.last.len())?;
        let mut stage = std::mem::take(&mut self.stage);
        stage.clear();
        stage.extend_from_slice(&head.bytes);
        stage.extend_from_slice(&self.last);
        stage.resize(stage.len().next_multiple_of(PAGE_BYTES), 0);
        let mut next = Place { number: self.next.number + 1, after: head.front.sum, ..self.next };
        for page in blocks.flat_map(|(_, dirty)| dirty.pages.iter().flatten()) {
            let Page::Whole { bytes, .. } = page else { continue };
            if stage.len() >= STAGE {
                self.write(&stage, &mut next)?;
                stage.clear();
            }
            stage.extend_from_slice(bytes);
        }
        self.write(&stage, &mut next)?;
        if !bug::is_enabled(Bug::JournalUnsynced) {
            self.files[next.file()].file.sync()?;
        }
        (self.next, self.last, self.stage) = (next, head.bytes, stage);
        Ok(())
    }

    /// Writes at `to` and advances it.
    fn write(&mut self, bytes: &[u8], to: &mut Place) -> io::Result<()> {
        let part = &mut self.files[to.file()];
        let end = to.at + bytes.len() as u64;
        while part.size < end {
            part.file.write_all_at(&[0; STEP as usize], part.size)?;
            part.size += STEP;
        }
        part.file.write_all_at(bytes, to.at)?;
        to.at = end;
        Ok(())
    }

    /// Reads the header of the record at `position`, falling back on the copy in the next record.
    fn head(&self, place: Place) -> Option<Head> {
        let (name, part) = (place.name(), &self.files[place.file()]);
        if let Some((head, _)) = part.head(place.at, |found| found == name) {
            return Some(head);
        }
        let follows = |next: Name| (next.filling, next.number) == (name.filling, name.number + 1);
        let behind = part.pages(place.at).filter_map(|at| part.head(at, follows));
        let turned =
            self.files[place.turned().file()].head(0, |next| next.filling == name.filling + 1);
        let mut copies =
            turned.into_iter().chain(behind).filter_map(|(_, mut copy)| Head::take(&mut copy));
        copies.find(|copy| copy.front.name == name)
    }

    fn read(&self, place: Place) -> Option<Record> {
        let head = self.head(place)?;
        let at = place.at + head.front.extent().next_multiple_of(PAGE_BYTES) as u64;
        let mut next = Place { number: place.number + 1, at, after: head.front.sum, ..place };
        let mut whole = true;
        let blocks = head.blocks(|sum| {
            let page = self.page(&mut next, sum);
            whole &= page.is_some();
            page
        })?;
        Some(Record { head: head.bytes, blocks, whole, next })
    }

    /// Reads the page at `position` and advances it. Returns `None` on a checksum mismatch.
    fn page(&self, place: &mut Place, sum: u32) -> Option<Bytes> {
        let mut bytes = vec![0; PAGE_BYTES];
        let read = self.files[place.file()].file.read_exact_at(&mut bytes, place.at);
        place.at += PAGE;
        (read.is_ok() && checksum(&bytes) == sum).then(|| bytes.into())
    }

    /// The offset of a record of this generation beyond the end of the replay. Records are written
    /// only after their predecessors are durable, so such a record proves damage.
    fn later(&self) -> Option<u64> {
        let (end, part) = (self.next.name(), &self.files[self.next.file()]);
        let is_later = |name: Name| name.filling == end.filling && name.number > end.number;
        part.pages(self.next.at).find(|at| part.head(*at, is_later).is_some())
    }
}

impl Part {
    /// The possible record offsets from `from` on.
    fn pages(&self, from: u64) -> impl Iterator<Item = u64> {
        (from..self.size).step_by(PAGE_BYTES)
    }

    /// Reads the header at offset `at` and the copy after it, if the header is valid and `wanted`.
    fn head(&self, at: u64, wanted: impl Fn(Name) -> bool) -> Option<(Head, Bytes)> {
        let mut front = [0; FRONT];
        self.file.read_exact_at(&mut front, at).ok()?;
        let front = Front::decode(&front);
        if !wanted(front.name) || front.extent() as u64 > self.size.saturating_sub(at) {
            return None;
        }
        let mut bytes = vec![0; front.extent()];
        self.file.read_exact_at(&mut bytes, at).ok()?;
        let mut bytes = Bytes::from(bytes);
        Some((Head::take(&mut bytes)?, bytes))
    }
}

#[cfg(test)]
mod tests;

//! The journal of an engine: small changes are durable with one write and one sync of it, and come to their slots later, many
//! at a time. It has two files, of which one is filled while slots take what the other has. Each is written over from its start:
//! a sync of a file that keeps its size waits for the disk alone, and not for the local file system too. What slots and index
//! are is not known here.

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

/// What the file grows by.
const STEP: u64 = 256 << 10;
/// Beyond this the journal should be emptied, and keeps no more when it has been.
const LONG: u64 = 16 << 20;
/// Bytes written with one call.
const STAGE: usize = 1 << 20;

/// What the journal has from one time that it was begun anew to the next.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Filling {
    /// How many there were before: the file changes with each.
    pub(crate) number: u64,
    /// The checksum of the last head before it. Every head has that of the one before: what lies behind damage, or was left
    /// from earlier, follows nothing.
    pub(crate) after: u32,
}

/// The journal. Each record begins on a page: a head, which says of each block what changed, a copy of the head before
/// it, then the changed pages. By the copy a record that the disk lost costs its own pages, known as lost, and not all behind it.
pub(super) struct Journal {
    files: [Part; 2],
    /// Where the next record goes.
    next: Place,
    /// The head before it; empty if that was not needed at the start.
    last: Bytes,
    stage: Vec<u8>,
}

struct Part {
    file: Arc<dyn File>,
    /// Up to where it was written before.
    size: u64,
}

/// Where a record is, or is to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Place {
    filling: Filling,
    /// How many records of the filling are before it.
    number: u64,
    at: u64,
    /// The checksum of the head before it.
    after: u32,
}

/// What was found when a journal was opened, the older changes first.
pub(super) struct Noted {
    /// Of a filling that slots do not have yet though the next one is begun.
    pub(super) older: Layer,
    pub(super) newer: Layer,
}

/// A record that was found.
struct Record {
    head: Bytes,
    blocks: Vec<(Key, Dirty)>,
    /// Whether all of its pages are what they were.
    whole: bool,
    next: Place,
}

impl Place {
    fn first(filling: Filling) -> Self {
        Self { filling, number: 0, at: 0, after: filling.after }
    }

    /// The same in the next filling.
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
    /// Opens the journal in `dir`, or makes it, and reads what it has from this filling on.
    pub(super) fn open(world: &World, dir: &Path, filling: Filling) -> io::Result<(Self, Noted)> {
        // Before the first filling ends nothing is lost with files that are not there.
        let mode = if filling.number == 0 { OpenMode::Create } else { OpenMode::Write };
        let part = |name| {
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
            let file = world.disk.open(&dir.join(name), mode).map_err(named)?;
            // A process that was killed may have written a record and not synced it. What is read now passes for durable.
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
                "the journal is damaged: what was written between is left to the other replicas"
            );
        }
        Ok((journal, noted))
    }

    /// Takes what is there from the next place on.
    fn replay(&mut self) -> Layer {
        let mut layer = Layer::default();
        while let Some(record) = self.read(self.next) {
            let goes_on = || {
                [record.next, record.next.turned()]
                    .into_iter()
                    .any(|next| self.head(next).is_some())
            };
            // Of the last one that is how a loss of power in the middle of it looks; nobody was told that it is durable.
            if !record.whole && !goes_on() {
                break;
            }
            (self.next, self.last) = (record.next, record.head);
            record.blocks.into_iter().for_each(|(key, dirty)| layer.absorb(key, dirty));
        }
        layer
    }

    /// The one that is being filled.
    pub(super) fn filling(&self) -> Filling {
        self.next.filling
    }

    /// Whether the filling should end for its length.
    pub(super) fn is_long(&self) -> bool {
        self.next.at > LONG
    }

    /// Begins the next filling, in the other file: slots must have all that was in that.
    pub(super) fn turn(&mut self) -> io::Result<Filling> {
        self.next = self.next.turned();
        let part = &mut self.files[self.next.file()];
        if part.size > LONG + STEP {
            part.file.set_size(LONG)?;
            part.size = LONG;
        }
        Ok(self.next.filling)
    }

    /// Makes changes of whole pages durable, all of them or, if the power goes meanwhile, none.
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

    /// Writes at a place, which moves on.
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

    /// The head of the record that belongs at a place: from there, or as the next record has it.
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

    /// The page at a place, which moves on, if it has this checksum.
    fn page(&self, place: &mut Place, sum: u32) -> Option<Bytes> {
        let mut bytes = vec![0; PAGE_BYTES];
        let read = self.files[place.file()].file.read_exact_at(&mut bytes, place.at);
        place.at += PAGE;
        (read.is_ok() && checksum(&bytes) == sum).then(|| bytes.into())
    }

    /// Where a record of this filling lies behind the end. Nobody writes one before that in front of it is durable.
    fn later(&self) -> Option<u64> {
        let (end, part) = (self.next.name(), &self.files[self.next.file()]);
        let is_later = |name: Name| name.filling == end.filling && name.number > end.number;
        part.pages(self.next.at).find(|at| part.head(*at, is_later).is_some())
    }
}

impl Part {
    /// Where a record may begin, from a place on.
    fn pages(&self, from: u64) -> impl Iterator<Item = u64> {
        (from..self.size).step_by(PAGE_BYTES)
    }

    /// The head that lies at a place, if it is sound and wanted, and the copy behind it.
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

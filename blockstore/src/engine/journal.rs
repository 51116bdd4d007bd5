//! The journal of an engine: small changes are durable with one write and one sync of it, and come to their slots later, many
//! at a time. It has two files, of which one is filled while slots take what the other has. Each is written over from its start:
//! a sync of a file that keeps its size waits for the disk alone, and not for the local file system too. What slots and index
//! are is not known here.

use std::{io, path::Path, sync::Arc};

use bytes::{Buf, BufMut, Bytes};
use world::{File, OpenMode, World};

use crate::{
    disk::PAGE,
    message::checksum,
    place::{BlockId, BlockVersion, ChainVersion, Order, Volume},
    store::overlay::{Dirty, Key, Layer, PAGE_BYTES, PAGES, Page},
};

/// What the file grows by.
const STEP: u64 = 256 << 10;
/// Beyond this the journal should be emptied, and keeps no more when it has been.
const LONG: u64 = 16 << 20;
/// Bytes written with one call.
const STAGE: usize = 1 << 20;
/// In front of what a head says of blocks: its checksum and its length, then the place of the record.
const HEAD: usize = 28;

/// What the journal has from one time that it was begun anew to the next.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Filling {
    /// How many there were before: the file changes with each.
    pub(crate) number: u64,
    /// The checksum of the last head before it. Every head has that of the one before: what lies behind damage, or was left
    /// from earlier, follows nothing.
    pub(crate) after: u32,
}

/// The journal. Each record begins on a page: a head, which says of each block what changed, then the changed pages.
pub(super) struct Journal {
    files: [Part; 2],
    /// Where the next record goes.
    next: Place,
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
            if !world::is_seeded("found-record-unsynced") {
                file.sync().map_err(named)?;
            }
            let size = file.size().map_err(named)? / PAGE * PAGE;
            io::Result::Ok(Part { file, size })
        };
        let files = [part("journal.0")?, part("journal.1")?];
        let mut journal = Self { files, next: Place::first(filling), stage: Vec::new() };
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
            self.next = record.next;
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
        let mut stage = std::mem::take(&mut self.stage);
        stage.clear();
        self.write_head(&mut stage, blocks.clone());
        if stage.len() == HEAD {
            self.stage = stage;
            return Ok(());
        }
        let length = u32::try_from(stage.len()).map_err(io::Error::other)?;
        stage[4..8].copy_from_slice(&length.to_le_bytes());
        let sum = checksum(&stage[4..]);
        stage[..4].copy_from_slice(&sum.to_le_bytes());
        stage.resize(stage.len().next_multiple_of(PAGE_BYTES), 0);
        let mut next = Place { number: self.next.number + 1, after: sum, ..self.next };
        for page in blocks.flat_map(|(_, dirty)| dirty.pages.iter().flatten()) {
            let Page::Whole { bytes, .. } = page else { continue };
            if stage.len() >= STAGE {
                self.write(&stage, &mut next)?;
                stage.clear();
            }
            stage.extend_from_slice(bytes);
        }
        self.write(&stage, &mut next)?;
        if !world::is_seeded("journal-unsynced") {
            self.files[next.file()].file.sync()?;
        }
        (self.next, self.stage) = (next, stage);
        Ok(())
    }

    fn write_head<'a>(&self, head: &mut Vec<u8>, blocks: impl Iterator<Item = &'a (Key, Dirty)>) {
        head.put_u64_le(0);
        head.put_u64_le(self.next.filling.number);
        head.put_u64_le(self.next.number);
        head.put_u32_le(self.next.after);
        for (key, dirty) in blocks {
            head.put_u64_le(key.id.volume.0);
            head.put_u64_le(key.id.block);
            head.put_u64_le(dirty.version.chain.0);
            head.put_u64_le(dirty.version.order.0);
            head.put_u16_le(dirty.mask());
            for page in dirty.pages.iter().flatten() {
                let sum = if let Page::Whole { sum, .. } = page { Some(*sum) } else { None };
                head.put_u8(u8::from(sum.is_some()));
                head.put_u32_le(sum.unwrap_or_default());
            }
        }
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

    /// What the head at a place says of blocks, and its checksum, if it is of the record that belongs there.
    fn head(&self, place: Place) -> Option<(Bytes, u32)> {
        let part = &self.files[place.file()];
        let mut page = vec![0; PAGE_BYTES];
        part.file.read_exact_at(&mut page, place.at).ok()?;
        let mut fields = &page[..HEAD];
        let (sum, length) = (fields.get_u32_le(), fields.get_u32_le() as usize);
        let known = fields.get_u64_le() == place.filling.number
            && fields.get_u64_le() == place.number
            && fields.get_u32_le() == place.after;
        if !known || length < HEAD || length as u64 > part.size.saturating_sub(place.at) {
            return None;
        }
        page.resize(length.next_multiple_of(PAGE_BYTES), 0);
        part.file.read_exact_at(&mut page[PAGE_BYTES..], place.at + PAGE).ok()?;
        page.truncate(length);
        (checksum(&page[4..]) == sum).then(|| (Bytes::from(page).slice(HEAD..), sum))
    }

    fn read(&self, place: Place) -> Option<Record> {
        let (mut head, after) = self.head(place)?;
        let length = (HEAD + head.len()).next_multiple_of(PAGE_BYTES) as u64;
        let next = Place { number: place.number + 1, at: place.at + length, after, ..place };
        let mut record = Record { blocks: Vec::new(), whole: true, next };
        while head.has_remaining() {
            let id = BlockId {
                volume: Volume(head.try_get_u64_le().ok()?),
                block: head.try_get_u64_le().ok()?,
            };
            let version = BlockVersion {
                chain: ChainVersion(head.try_get_u64_le().ok()?),
                order: Order(head.try_get_u64_le().ok()?),
            };
            let noted = head.try_get_u16_le().ok()?;
            let mut dirty = Dirty { version, noted, ..Dirty::default() };
            for page in (0..PAGES).filter(|page| noted & (1 << page) != 0) {
                let (there, sum) = (head.try_get_u8().ok()?, head.try_get_u32_le().ok()?);
                let found = if there == 0 { None } else { Some(self.page(&mut record.next, sum)) };
                record.whole &= found != Some(None);
                let found = found.flatten().map(|bytes| Page::Whole { bytes, sum });
                dirty.pages[page] = Some(found.unwrap_or(Page::Lost));
            }
            record.blocks.push((Key::of(id), dirty));
        }
        Some(record)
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
        let part = &self.files[self.next.file()];
        let mut fields = [0; HEAD];
        (self.next.at..part.size).step_by(PAGE_BYTES).find(|at| {
            let read = part.file.read_exact_at(&mut fields, *at);
            let mut place = &fields[8..];
            let (filling, number, after) =
                (place.get_u64_le(), place.get_u64_le(), place.get_u32_le());
            let other = filling != self.next.filling.number || number <= self.next.number;
            read.is_ok()
                && !other
                && self.head(Place { number, at: *at, after, ..self.next }).is_some()
        })
    }
}

#[cfg(test)]
mod tests;

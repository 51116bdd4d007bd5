//! The files of a server's journal replicas.
//!
//! A segment file is a sequence of frames, one for each group commit, each padded to whole pages.
//! The first frame opens all replicas, so the newest segment says which replicas exist, and older
//! ones only supply batches. A file without a needed batch is reused, because a sync that does not
//! grow a file is faster.
//!
//! ```text
//! CRC32C of the rest (4) | length of the payload (4) | generation (8) | salt (8) | payload
//! ```
//!
//! All frames of a segment have its random salt, so that old content never passes for a frame.

use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use world::{File, OpenMode, World, make_durable};

use super::table::{Record, Table};
use crate::{
    bug::Bug,
    pb,
    protocol::{
        bulk::protobuf_codec::{from_journal_record, journal_record},
        journal::JournalOp,
        message::checksum,
    },
    store::overlay::PAGE_BYTES,
};

const HEADER_BYTES: usize = 24;
/// A file grows by this many bytes of zeros at a time.
const GROWTH_BYTES: u64 = 128 << 10;
/// A segment whose needed batches take at most this fraction of its size is rewritten.
const REWRITE_FRACTION: u64 = 64;
/// Unneeded files beyond this number are deleted.
const SPARE_FILES: usize = 2;

struct Segment {
    path: PathBuf,
    file: Arc<dyn File>,
    size: u64,
    /// Zero if the file has no valid frame.
    generation: u64,
}

/// Where the next frame goes.
#[derive(Clone, Copy)]
struct Cursor {
    offset: u64,
    salt: u64,
}

/// The segment files of one server.
pub(super) struct Segments {
    world: World,
    directory: PathBuf,
    segment_bytes: u64,
    /// Oldest first.
    files: Vec<Segment>,
    /// The position in the last file; `None` if the next commit must start a segment.
    cursor: Option<Cursor>,
    /// The files were closed, or their content is unknown after an error.
    is_closed: bool,
}

pub(crate) fn encode_records(records: &[Record]) -> Vec<u8> {
    let records = records.iter().map(|(id, op)| journal_record(*id, op.clone())).collect();
    pb::JournalFrame { records }.encode_to_vec()
}

pub(crate) fn encode_frame(payload: &[u8], generation: u64, salt: u64) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("the replicas take far less than 4 GiB");
    let header =
        [&[0; 4][..], &length.to_le_bytes(), &generation.to_le_bytes(), &salt.to_le_bytes()];
    let mut frame = [&header.concat()[..], payload].concat();
    let sum = checksum(&frame[4..]);
    frame[..4].copy_from_slice(&sum.to_le_bytes());
    frame.resize(frame.len().next_multiple_of(PAGE_BYTES), 0);
    frame
}

/// Returns the records of the frame at the start of `bytes`, and its padded length. `identity` is
/// the segment's generation and salt.
fn decode_frame(bytes: &[u8], identity: &[u8]) -> Option<(Vec<Record>, usize)> {
    let (sum, rest) = bytes.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk().filter(|(_, rest)| rest.starts_with(identity))?;
    let payload = rest.get(identity.len()..)?.get(..u32::from_le_bytes(*length) as usize)?;
    let end = HEADER_BYTES + payload.len();
    if checksum(&bytes[4..end]) != u32::from_le_bytes(*sum) {
        return None;
    }
    let frame = pb::JournalFrame::decode(Bytes::copy_from_slice(payload)).ok()?;
    let records = frame.records.into_iter().map(|record| from_journal_record(record).ok());
    Some((records.collect::<Option<_>>()?, end.next_multiple_of(PAGE_BYTES)))
}

/// Returns the generation and the records of a segment file; `None` without a valid first frame.
/// Later frames that are torn or damaged are skipped.
pub(crate) fn decode_segment(bytes: &[u8]) -> Option<(u64, Vec<Record>)> {
    let identity = bytes.get(8..HEADER_BYTES)?;
    let (mut records, mut at) = decode_frame(bytes, identity)?;
    while at < bytes.len() {
        let (found, length) =
            decode_frame(&bytes[at..], identity).unwrap_or((Vec::new(), PAGE_BYTES));
        records.extend(found);
        at += length;
    }
    Some((u64::from_le_bytes(*identity.first_chunk()?), records))
}

impl Segments {
    /// Reads the files in `directory`, which need not exist. Blocks.
    pub(super) fn load(
        world: &World,
        directory: PathBuf,
        segment_bytes: u64,
    ) -> io::Result<(Self, Table)> {
        let disk = &world.disk;
        let paths = if disk.exists(&directory) { disk.list(&directory)? } else { Vec::new() };
        let mut found = Vec::new();
        for path in paths.into_iter().filter(|it| crate::engine::foreign::is_server_file(it)) {
            let file = disk.open(&path, OpenMode::Write)?;
            if !Bug::TrustCachedFrames.is_enabled() {
                make_durable(&*file)?;
            }
            let bytes = disk.read(&path)?;
            let (generation, records) = decode_segment(&bytes).unwrap_or_default();
            found.push((Segment { path, file, size: bytes.len() as u64, generation }, records));
        }
        found.sort_by_key(|(segment, _)| segment.generation);
        let (mut table, mut files) = (Table::default(), Vec::new());
        for (segment, records) in found.into_iter().rev() {
            let is_needed =
                |(_, op): &Record| files.is_empty() || matches!(op, JournalOp::Append { .. });
            for (id, op) in records.into_iter().filter(is_needed) {
                table.apply(id, op, Some(segment.generation));
            }
            files.insert(0, segment);
        }
        let world = world.clone();
        Ok((Self { world, directory, segment_bytes, files, cursor: None, is_closed: false }, table))
    }

    pub(super) const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Makes the pending operations of `table` durable. Blocks.
    pub(super) fn commit(&mut self, table: &Mutex<Table>) -> io::Result<()> {
        if self.is_closed {
            return Err(io::Error::other("the journal replicas are closed"));
        }
        let cursor = self.cursor.take().filter(|cursor| cursor.offset < self.segment_bytes);
        let mut locked = table.lock();
        let (mut records, last) = locked.take_pending();
        let mut needed = Vec::new();
        if cursor.is_none() {
            let bytes = locked.needed_bytes();
            let is_small =
                |generation| bytes[&generation] as u64 <= self.segment_bytes / REWRITE_FRACTION;
            records = locked.snapshot(is_small);
            needed.extend(bytes.into_keys());
        }
        drop(locked);
        let written = self.write(&records, cursor, &needed);
        let mut table = table.lock();
        match &written {
            Ok(generation) => table.mark_written(&records, *generation),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            Err(_) => self.is_closed = true,
        }
        table.finish_commit(last, written.is_ok());
        written.map(drop)
    }

    /// Writes and syncs one frame at `cursor`, or else in a new segment. The segments of the
    /// generations in `needed` stay. Returns the frame's generation.
    fn write(
        &mut self,
        records: &[Record],
        cursor: Option<Cursor>,
        needed: &[u64],
    ) -> io::Result<u64> {
        let newest = self.files.last().map_or(0, |segment| segment.generation);
        let (index, generation, cursor) = match cursor {
            Some(cursor) => (self.files.len() - 1, newest, cursor),
            None => {
                let cursor = Cursor { offset: 0, salt: self.world.rng().next_u64() };
                (self.free_file(needed)?, newest.saturating_add(1), cursor)
            }
        };
        let segment = &mut self.files[index];
        let mut frame = encode_frame(&encode_records(records), generation, cursor.salt);
        let end = cursor.offset + frame.len() as u64;
        if end > segment.size {
            frame.resize((end.next_multiple_of(GROWTH_BYTES) - cursor.offset) as usize, 0);
        }
        segment.file.write_all_at(&frame, cursor.offset)?;
        // A failed sync is fatal, whatever its cause.
        segment.file.sync().map_err(io::Error::other)?;
        segment.size = segment.size.max(cursor.offset + frame.len() as u64);
        segment.generation = generation;
        self.files[index..].rotate_left(1);
        self.cursor = Some(Cursor { offset: end, ..cursor });
        Ok(generation)
    }

    /// Returns the index of a file that may be overwritten, and deletes surplus ones.
    fn free_file(&mut self, needed: &[u64]) -> io::Result<usize> {
        let disk = &self.world.disk;
        let newest = self.files.last().map(|segment| segment.generation);
        let is_free = |segment: &Segment| {
            segment.generation == 0
                || Some(segment.generation) != newest && !needed.contains(&segment.generation)
        };
        let mut spare = 0;
        let is_surplus = |segment: &mut Segment| {
            spare += usize::from(is_free(segment));
            is_free(segment) && spare > SPARE_FILES
        };
        for segment in self.files.extract_if(.., is_surplus).collect::<Vec<_>>() {
            disk.remove(&segment.path)?;
        }
        if self.files.is_empty() {
            disk.create_dir_all(&self.directory)?;
        }
        let index = match self.files.iter().position(is_free) {
            Some(index) => index,
            None => {
                let mut names = (0_u64..).map(|number| self.directory.join(number.to_string()));
                let unused = names.find(|path| self.files.iter().all(|it| it.path != *path));
                let path = unused.unwrap_or_default();
                let file = disk.open(&path, OpenMode::Create)?;
                self.files.insert(0, Segment { path, file, size: 0, generation: 0 });
                0
            }
        };
        // The name of a file without frames may not be durable yet.
        if self.files[index].generation == 0 {
            for directory in self.directory.ancestors().take(2) {
                disk.sync_dir(directory).map_err(io::Error::other)?;
            }
        }
        Ok(index)
    }
}

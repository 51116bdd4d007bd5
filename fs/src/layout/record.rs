//! A journal record: metadata block changes and small file writes that are applied atomically.
//!
//! Each [`Change`] carries the lock and grant that it was made under, and the block's new version,
//! so that replay can decide for each change whether to apply it. A record also carries its own
//! LSN, session and checksum, so leftovers from an earlier pass over the ring or from another
//! session are never mistaken for a record.

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm::Crc32Iscsi, checksum};
use lockservice::{Grant, Name, SessionId};

use super::{
    Damaged,
    bytes::{Cursor, get_u32, get_u64, put_u32, put_u64},
    geometry::Block,
    inline::{self, Inline},
    version::{HEADER_BYTES, Version},
};

const MAGIC: u32 = 0x504c_4c52;
const RECORD_HEADER_BYTES: usize = 32;
/// Maximum size of a record. The writer must split a larger transaction.
pub const MAX_RECORD: usize = 4 << 20;
/// The version field of a block header. Changes store the version separately from their ranges.
const VERSION_BYTES: std::ops::Range<usize> = 8..HEADER_BYTES;
/// Changed ranges separated by fewer equal bytes than this are merged, to save range headers.
const MERGE_GAP: usize = 8;
/// Encoded size of a change without its ranges.
const CHANGE_HEADER_BYTES: usize = 42;
/// Encoded size of a range without its bytes.
const RANGE_HEADER_BYTES: usize = 4;
const ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

/// A log sequence number: a byte position in a session's journal. It increases without wrapping.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Lsn(pub u64);

/// A changed byte range of a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Range {
    /// Offset in the block.
    pub at: u16,
    /// The new bytes.
    pub bytes: Bytes,
}

/// A change of one metadata block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The address of the block.
    pub address: Offset,
    /// The lock under which the block was changed.
    pub lock: Name,
    /// The number of the grant of that lock.
    pub grant: Grant,
    /// The block's new version.
    pub version: Version,
    /// The changed bytes, excluding the version.
    pub ranges: Vec<Range>,
}

impl Change {
    /// Computes the change that turns `old` into `new`, which must have the same length. An `old`
    /// with a zero version is the decoded form of a block that was never written, so it is treated
    /// as all zeros, as on disk.
    #[must_use]
    pub fn between(address: Offset, lock: Name, grant: Grant, old: &[u8], new: &[u8]) -> Self {
        let version = Version { grant: get_u64(new, 8), counter: get_u64(new, 16) };
        let range = |(start, end): (usize, usize)| Range {
            at: start as u16,
            bytes: Bytes::copy_from_slice(&new[start..end]),
        };
        let ranges = Differences::of(old, new).map(range).collect();
        Self { address, lock, grant, version, ranges }
    }

    /// The encoded size of [`Change::between`] for these blocks.
    #[must_use]
    pub(crate) fn size_between(old: &[u8], new: &[u8]) -> usize {
        let ranges = Differences::of(old, new);
        CHANGE_HEADER_BYTES
            + ranges.map(|(start, end)| RANGE_HEADER_BYTES + end - start).sum::<usize>()
    }

    fn length(&self) -> usize {
        CHANGE_HEADER_BYTES
            + self.ranges.iter().map(|r| RANGE_HEADER_BYTES + r.bytes.len()).sum::<usize>()
    }

    /// A change that overwrites the whole block with `new`.
    #[must_use]
    pub fn whole(address: Offset, lock: Name, grant: Grant, new: &[u8]) -> Self {
        let version = Version { grant: get_u64(new, 8), counter: get_u64(new, 16) };
        let magic = Range { at: 0, bytes: Bytes::copy_from_slice(&new[..VERSION_BYTES.start]) };
        let rest = Range {
            at: HEADER_BYTES as u16,
            bytes: Bytes::copy_from_slice(&new[VERSION_BYTES.end..]),
        };
        Self { address, lock, grant, version, ranges: vec![magic, rest] }
    }

    /// Applies the change to `block`, whose length must match the block type at the address.
    ///
    /// # Errors
    /// If `block` is too short.
    pub fn apply(&self, block: &mut [u8]) -> Result<(), Damaged> {
        for range in &self.ranges {
            let at = range.at as usize;
            block
                .get_mut(at..at + range.bytes.len())
                .ok_or(Damaged("journal record: change exceeds its block"))?
                .copy_from_slice(&range.bytes);
        }
        if block.len() < HEADER_BYTES {
            return Err(Damaged("journal record: block is shorter than its header"));
        }
        put_u64(block, 8, self.version.grant);
        put_u64(block, 16, self.version.counter);
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.address.0.to_le_bytes());
        out.extend_from_slice(&self.lock.0.to_le_bytes());
        out.extend_from_slice(&self.grant.0.to_le_bytes());
        out.extend_from_slice(&self.version.grant.to_le_bytes());
        out.extend_from_slice(&self.version.counter.to_le_bytes());
        out.extend_from_slice(&(self.ranges.len() as u16).to_le_bytes());
        for range in &self.ranges {
            out.extend_from_slice(&range.at.to_le_bytes());
            out.extend_from_slice(&(range.bytes.len() as u16).to_le_bytes());
            out.extend_from_slice(&range.bytes);
        }
    }

    fn decode(cursor: &mut Cursor<'_>) -> Result<Self, Damaged> {
        let address = Offset(cursor.u64()?);
        let lock = Name(cursor.u64()?);
        let grant = Grant(cursor.u64()?);
        let version = Version { grant: cursor.u64()?, counter: cursor.u64()? };
        let size = Block::at(address)
            .ok_or(Damaged("journal record: address is not a metadata block"))?
            .bytes();
        let mut ranges = Vec::new();
        for _ in 0..cursor.u16()? {
            let at = cursor.u16()?;
            let length = cursor.u16()? as usize;
            if at as usize + length > size {
                return Err(Damaged("journal record: change exceeds its block"));
            }
            ranges.push(Range { at, bytes: Bytes::copy_from_slice(cursor.take(length)?) });
        }
        Ok(Self { address, lock, grant, version, ranges })
    }
}

/// Iterates over the half-open byte ranges in which `new` differs from `old`, ignoring the version.
struct Differences<'a> {
    old: &'a [u8],
    new: &'a [u8],
    at: usize,
}

impl<'a> Differences<'a> {
    fn of(old: &'a [u8], new: &'a [u8]) -> Self {
        assert!(
            old.len() == new.len() && new.len() <= PAGE as usize,
            "block lengths differ or exceed a page"
        );
        let blank = get_u64(old, 8) == 0 && get_u64(old, 16) == 0;
        Self { old: if blank { &ZEROS[..new.len()] } else { old }, new, at: 0 }
    }
}

impl Iterator for Differences<'_> {
    type Item = (usize, usize);

    fn next(&mut self) -> Option<(usize, usize)> {
        let old = self.old;
        let new = self.new;
        let mut at = self.at;
        while at < new.len() {
            let words =
                old[at..].as_chunks::<8>().0.iter().zip(new[at..].as_chunks::<8>().0.iter());
            at += 8 * words.take_while(|(a, b)| a == b).count();
            while at < new.len() && old[at] == new[at] {
                at += 1;
            }
            if VERSION_BYTES.contains(&at) {
                at = VERSION_BYTES.end;
                continue;
            }
            let start = at;
            let mut end = at;
            while at < new.len() && at - end < MERGE_GAP && !VERSION_BYTES.contains(&at) {
                if old[at] != new[at] {
                    end = at + 1;
                }
                at += 1;
            }
            if start < end {
                self.at = at;
                return Some((start, end));
            }
        }
        None
    }
}

/// A set of changes that replay applies atomically.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// The changes, in order. A block appears at most once.
    pub changes: Vec<Change>,
    /// Inline file data and cancellations.
    pub inline: Vec<Inline>,
}

impl Record {
    /// The encoded size in bytes, including padding.
    #[must_use]
    pub fn length(&self) -> usize {
        let changes: usize = self.changes.iter().map(Change::length).sum();
        let inline: usize = self.inline.iter().map(Inline::length).sum();
        (RECORD_HEADER_BYTES + changes + inline).next_multiple_of(8)
    }

    /// Appends the encoded record to `out`, stamped with `session` and `lsn`.
    ///
    /// # Panics
    /// If the record is larger than [`MAX_RECORD`].
    pub fn encode(&self, session: SessionId, lsn: Lsn, out: &mut Vec<u8>) {
        let start = out.len();
        let length = self.length();
        assert!(length <= MAX_RECORD, "transaction of {length} bytes exceeds MAX_RECORD");
        out.resize(start + RECORD_HEADER_BYTES, 0);
        for change in &self.changes {
            change.encode(out);
        }
        for inline in &self.inline {
            inline.encode(out);
        }
        out.resize(start + length, 0);
        let record = &mut out[start..];
        put_u32(record, 0, MAGIC);
        put_u32(record, 8, length as u32);
        put_u32(record, 12, self.changes.len() as u32);
        put_u64(record, 16, lsn.0);
        put_u64(record, 24, session.0);
        let crc = checksum(Crc32Iscsi, &record[8..]) as u32;
        put_u32(record, 4, crc);
    }

    /// Reads the record length from the header at the start of `bytes`. Returns `None` unless the
    /// header is valid and matches `session` and `lsn`.
    #[must_use]
    pub(crate) fn length_at(bytes: &[u8], session: SessionId, lsn: Lsn) -> Option<usize> {
        if bytes.len() < RECORD_HEADER_BYTES || get_u32(bytes, 0) != MAGIC {
            return None;
        }
        let length = get_u32(bytes, 8) as usize;
        let valid =
            (RECORD_HEADER_BYTES..=MAX_RECORD).contains(&length) && length.is_multiple_of(8);
        let matches = get_u64(bytes, 16) == lsn.0 && get_u64(bytes, 24) == session.0;
        (valid && matches).then_some(length)
    }

    /// Decodes the record of `session` and `lsn` at the start of `bytes`. Returns `None` if the
    /// record is missing or torn, which marks the end of the journal.
    ///
    /// # Errors
    /// If the checksum matches but the contents are invalid.
    pub fn decode(bytes: &[u8], session: SessionId, lsn: Lsn) -> Result<Option<Self>, Damaged> {
        let Some(length) = Self::length_at(bytes, session, lsn) else { return Ok(None) };
        let Some(record) = bytes.get(..length) else { return Ok(None) };
        if get_u32(record, 4) != checksum(Crc32Iscsi, &record[8..]) as u32 {
            return Ok(None);
        }
        let mut cursor = Cursor::new(&record[RECORD_HEADER_BYTES..], "journal record: truncated");
        let mut changes = Vec::new();
        for _ in 0..get_u32(record, 12) {
            changes.push(Change::decode(&mut cursor)?);
        }
        let mut inline = Vec::new();
        while cursor.rest().len() >= inline::MIN_ENTRY_BYTES {
            inline.push(Inline::decode(&mut cursor)?);
        }
        if cursor.rest().len() >= 8 || cursor.rest().iter().any(|byte| *byte != 0) {
            return Err(Damaged("journal record: trailing bytes"));
        }
        Ok(Some(Self { changes, inline }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::layout::{
        geometry::{Extent, ExtentKind, InodeNo, SegmentNo},
        version::{Kind, write_header},
    };

    const SESSION: SessionId = SessionId(9);
    const AT: Lsn = Lsn(4096);

    fn record(images: &[Vec<u8>]) -> Record {
        let root = InodeNo::ROOT;
        let changes = images
            .iter()
            .map(|new| Change::between(root.address(), root.lock(), Grant(3), &[0; 512], new));
        Record { changes: changes.collect(), inline: Vec::new() }
    }

    fn image(noise: &[u8]) -> Vec<u8> {
        let mut image = vec![0; 512];
        image[512 - noise.len()..].copy_from_slice(noise);
        write_header(&mut image, Kind::Inode, Version { grant: 3, counter: 8 });
        image
    }

    #[test]
    fn decode_checks_session_lsn_and_crc() {
        let mut out = Vec::new();
        let record = record(&[image(b"abc")]);
        record.encode(SESSION, AT, &mut out);
        assert_eq!(out.len(), record.length());
        assert_eq!(Record::decode(&out, SESSION, AT), Ok(Some(record)));
        assert_eq!(Record::decode(&out, SessionId(8), AT), Ok(None));
        assert_eq!(Record::decode(&out, SESSION, Lsn(0)), Ok(None));
        assert_eq!(Record::decode(&out[..out.len() - 1], SESSION, AT), Ok(None));
        for at in 0..out.len() {
            let mut bad = out.clone();
            bad[at] ^= 1;
            assert_eq!(Record::decode(&bad, SESSION, AT), Ok(None), "byte {at}");
        }
    }

    #[test]
    fn first_change_applies_to_zeros() {
        use crate::layout::bitmap::Bitmap;
        let blank = Bitmap::decode(&[0; PAGE as usize]).unwrap();
        let segment = SegmentNo::default();
        let mut map = blank.clone();
        map.put(9, true);
        map.set_version(Version { grant: 1, counter: 1 });
        let at = segment.inode_map();
        let lock = segment.inode_map_lock();
        let mut disk = [0; PAGE as usize];
        Change::between(at, lock, Grant(1), blank.bytes(), map.bytes()).apply(&mut disk).unwrap();
        assert_eq!(Bitmap::decode(&disk).unwrap(), map);
    }

    proptest! {
        #[test]
        fn change_turns_old_block_into_new(
            mut old in prop::collection::vec(0..3_u8, 512),
            mut new in prop::collection::vec(0..3_u8, 512),
            same in 0..512_usize,
        ) {
            new[same..].copy_from_slice(&old[same..]);
            old[8] = 1;
            let root = InodeNo::ROOT;
            let change = Change::between(root.address(), root.lock(), Grant(1), &old, &new);
            prop_assert_eq!(change.length(), Change::size_between(&old, &new));
            let mut block = old;
            change.apply(&mut block).unwrap();
            prop_assert_eq!(&block, &new);
            let mut block = vec![7; 512];
            Change::whole(root.address(), root.lock(), Grant(1), &new).apply(&mut block).unwrap();
            prop_assert_eq!(&block, &new);
        }

        #[test]
        fn record_round_trip(
            noise in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..480), 0..9),
            pages in prop::collection::vec(prop::option::of(prop::collection::vec(any::<u8>(), 0..4096)), 0..4),
        ) {
            let images: Vec<_> = noise.iter().map(|noise| image(noise)).collect();
            let lock = InodeNo::ROOT.lock();
            let grant = Grant(4);
            let inline = pages.into_iter().zip(1..).map(|(bytes, slot)| {
                let at = Extent::new(ExtentKind::Data, 0, SegmentNo::default(), slot).unwrap().address();
                match bytes {
                    Some(bytes) => Inline::Bytes { at, lock, grant, bytes: bytes.into() },
                    None => Inline::Cancel(at),
                }
            });
            let record = Record { inline: inline.collect(), ..record(&images) };
            let mut out = Vec::new();
            record.encode(SESSION, AT, &mut out);
            prop_assert_eq!(Record::decode(&out, SESSION, AT), Ok(Some(record)));
        }

        #[test]
        fn random_payload_never_panics(noise in prop::collection::vec(any::<u8>(), 0..300), count: u8) {
            let mut out = vec![0; RECORD_HEADER_BYTES];
            out.extend_from_slice(&noise);
            out.resize(out.len().next_multiple_of(8), 0);
            let length = out.len() as u32;
            put_u32(&mut out, 0, MAGIC);
            put_u32(&mut out, 8, length);
            put_u32(&mut out, 12, u32::from(count));
            put_u64(&mut out, 16, AT.0);
            put_u64(&mut out, 24, SESSION.0);
            let crc = checksum(Crc32Iscsi, &out[8..]) as u32;
            put_u32(&mut out, 4, crc);
            let _ = Record::decode(&out, SESSION, AT);
            let _ = Record::decode(&noise, SESSION, AT);
        }
    }
}

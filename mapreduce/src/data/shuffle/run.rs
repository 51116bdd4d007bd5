//! The format of a run: sorted records, stored partition by partition in checksummed and optionally
//! compressed blocks.
//!
//! A block has a 12-byte header (stored length, uncompressed length and CRC-32C of the stored
//! bytes, all little-endian) followed by the data, which is LZ4-compressed if that makes it
//! smaller. A partition is a whole number of blocks. The concatenated uncompressed blocks hold the
//! records: key length and value length as varints, then key and value.

use std::sync::Arc;

use bytes::Bytes;
use world::File;

use crate::error::Error;

/// Target uncompressed block size.
const BLOCK_BYTES: usize = 128 << 10;
/// Maximum uncompressed block size. A larger size in a header means corruption.
const MAX_BLOCK_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 12;
/// Maximum key or value length. A larger length means corruption.
const MAX_RECORD_BYTES: u64 = 1 << 31;
/// Size of one read from a run on disk.
const READ_BYTES: u64 = 256 << 10;

fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Decodes a varint and returns it with its length, or `None` if `bytes` ends too early.
fn varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, Error> {
    let mut number = 0_u64;
    for (at, byte) in bytes.iter().take(10).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * at as u32).min(63);
        if byte & 0x80 == 0 {
            return Ok(Some((number, at + 1)));
        }
    }
    if bytes.len() >= 10 { Err(Error::Damaged("varint is too long")) } else { Ok(None) }
}

/// Encodes records into blocks.
pub(crate) struct Packer {
    compress: bool,
    plain: Vec<u8>,
    packed: Vec<u8>,
    /// Compression buffer, reused across blocks.
    scratch: Vec<u8>,
}

impl Packer {
    pub(crate) fn new(compress: bool) -> Self {
        Self { compress, plain: Vec::new(), packed: Vec::new(), scratch: Vec::new() }
    }

    /// Appends a record.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) {
        put_varint(key.len() as u64, &mut self.plain);
        put_varint(value.len() as u64, &mut self.plain);
        self.plain.extend_from_slice(key);
        self.plain.extend_from_slice(value);
        if self.plain.len() >= BLOCK_BYTES {
            self.end_block();
        }
    }

    /// Completes the current block. The next record starts a new one.
    pub(crate) fn end_block(&mut self) {
        let plain = std::mem::take(&mut self.plain);
        for piece in plain.chunks(MAX_BLOCK_BYTES) {
            self.pack(piece);
        }
        self.plain = plain;
        self.plain.clear();
    }

    fn pack(&mut self, plain: &[u8]) {
        let mut stored = plain;
        if self.compress {
            self.scratch.resize(lz4_flex::block::get_maximum_output_size(plain.len()), 0);
            if let Ok(length) = lz4_flex::block::compress_into(plain, &mut self.scratch)
                && length < plain.len()
            {
                stored = &self.scratch[..length];
            }
        }
        let crc = crc_fast::crc32_iscsi(stored);
        for word in [stored.len() as u32, plain.len() as u32, crc] {
            self.packed.extend_from_slice(&word.to_le_bytes());
        }
        self.packed.extend_from_slice(stored);
    }

    /// The completed blocks, which the caller may drain.
    pub(crate) fn packed(&mut self) -> &mut Vec<u8> {
        &mut self.packed
    }
}

/// The storage of one partition of a run.
#[derive(Clone)]
pub(crate) enum Segment {
    /// In memory.
    Memory(Bytes),
    /// In a file.
    File {
        /// The run file.
        file: Arc<dyn File>,
        /// Byte offset of the partition in the file.
        offset: u64,
        /// Length of the partition in bytes.
        length: u64,
    },
}

/// Decodes a partition record by record. Calls block on disk I/O for a file segment.
pub(crate) struct Reader {
    segment: Segment,
    /// Encoded blocks that have not been decoded yet.
    packed: Bytes,
    plain: Vec<u8>,
    at: usize,
    key: (usize, usize),
    value: (usize, usize),
}

impl Reader {
    pub(crate) fn new(segment: Segment) -> Self {
        let (segment, packed) = match segment {
            Segment::Memory(bytes) => (Segment::Memory(Bytes::new()), bytes),
            file @ Segment::File { .. } => (file, Bytes::new()),
        };
        Self { segment, packed, plain: Vec::new(), at: 0, key: (0, 0), value: (0, 0) }
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.plain[self.key.0..self.key.1]
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.plain[self.value.0..self.value.1]
    }

    /// Moves to the next record. Returns false at the end.
    pub(crate) fn advance(&mut self) -> Result<bool, Error> {
        loop {
            if self.parse()? {
                return Ok(true);
            }
            let left = self.plain.len() - self.at;
            if !self.unpack()? {
                let torn = Error::Damaged("run ends inside a record");
                return if left == 0 { Ok(false) } else { Err(torn) };
            }
        }
    }

    fn parse(&mut self) -> Result<bool, Error> {
        let bytes = &self.plain[self.at..];
        let Some((key, first)) = varint(bytes)? else { return Ok(false) };
        let Some((value, second)) = varint(&bytes[first..])? else { return Ok(false) };
        if key > MAX_RECORD_BYTES || value > MAX_RECORD_BYTES {
            return Err(Error::Damaged("record is too long"));
        }
        let begin = self.at + first + second;
        let middle = begin + key as usize;
        let end = middle + value as usize;
        if end > self.plain.len() {
            return Ok(false);
        }
        (self.key, self.value, self.at) = ((begin, middle), (middle, end), end);
        Ok(true)
    }

    /// Decodes the next block and appends it to the unread data. Returns false at the end.
    fn unpack(&mut self) -> Result<bool, Error> {
        if !self.fill(HEADER_BYTES)? {
            return Ok(false);
        }
        let word = |at: usize| {
            let mut four = [0; 4];
            four.copy_from_slice(&self.packed[at..at + 4]);
            u32::from_le_bytes(four)
        };
        let (stored, length, crc) = (word(0) as usize, word(4) as usize, word(8));
        if length > MAX_BLOCK_BYTES || stored > length {
            return Err(Error::Damaged("block is too long"));
        }
        if !self.fill(HEADER_BYTES + stored)? {
            return Err(Error::Damaged("run ends inside a block"));
        }
        let block = self.packed.split_to(HEADER_BYTES + stored).slice(HEADER_BYTES..);
        if crc_fast::crc32_iscsi(&block) != crc {
            return Err(Error::Damaged("block checksum mismatch"));
        }
        self.plain.drain(..self.at);
        self.at = 0;
        if stored == length {
            self.plain.extend_from_slice(&block);
            return Ok(true);
        }
        let begin = self.plain.len();
        self.plain.resize(begin + length, 0);
        match lz4_flex::block::decompress_into(&block, &mut self.plain[begin..]) {
            Ok(got) if got == length => Ok(true),
            _ => Err(Error::Damaged("block cannot be decompressed")),
        }
    }

    /// Buffers at least `want` encoded bytes. Returns false if the partition has no bytes left.
    fn fill(&mut self, want: usize) -> Result<bool, Error> {
        if self.packed.len() >= want {
            return Ok(true);
        }
        let kept = self.packed.len();
        let Segment::File { file, offset, length } = &mut self.segment else {
            return end_of_input(kept);
        };
        let take = READ_BYTES.max((want - kept) as u64).min(*length);
        if kept as u64 + take < want as u64 {
            return end_of_input(kept + take as usize);
        }
        let mut bytes = vec![0; kept + take as usize];
        bytes[..kept].copy_from_slice(&self.packed);
        file.read_exact_at(&mut bytes[kept..], *offset)
            .map_err(|error| Error::disk("reading a run of map output", error))?;
        *offset += take;
        *length -= take;
        self.packed = bytes.into();
        Ok(true)
    }
}

fn end_of_input(left: usize) -> Result<bool, Error> {
    if left == 0 { Ok(false) } else { Err(Error::Damaged("run ends inside a block")) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::{any, prop, prop_assert_eq, proptest};

    use super::{Packer, Reader, Segment};

    type Records = Vec<(Vec<u8>, Vec<u8>)>;

    fn pack(records: &Records, compress: bool) -> Bytes {
        let mut packer = Packer::new(compress);
        for (key, value) in records {
            packer.put(key, value);
        }
        packer.end_block();
        std::mem::take(packer.packed()).into()
    }

    fn unpack(bytes: Bytes) -> Result<Records, crate::error::Error> {
        let mut reader = Reader::new(Segment::Memory(bytes));
        let mut records = Records::new();
        while reader.advance()? {
            records.push((reader.key().to_vec(), reader.value().to_vec()));
        }
        Ok(records)
    }

    proptest! {
        #[test]
        fn records_round_trip(
            records in prop::collection::vec(
                (prop::collection::vec(any::<u8>(), 0..30), prop::collection::vec(0_u8..3, 0..300)), 0..200),
            compress in any::<bool>(),
        ) {
            prop_assert_eq!(unpack(pack(&records, compress)).unwrap(), records);
        }

        #[test]
        fn corrupt_input_fails_without_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..100),
            flip in 0_usize..5000,
        ) {
            let _ = unpack(bytes.into());
            let mut packed = pack(&vec![(b"key".to_vec(), vec![7; 3000]); 3], true).to_vec();
            let at = flip % packed.len();
            packed[at] ^= 1 << (flip % 8);
            assert!(unpack(packed.into()).is_err(), "a flipped bit at {at} was not detected");
        }
    }

    #[test]
    fn value_may_span_blocks() {
        let records = vec![
            (b"a".to_vec(), vec![1; 5_000_000]),
            (
                b"b".to_vec(),
                (0..3_000_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect(),
            ),
        ];
        assert_eq!(unpack(pack(&records, true)).unwrap(), records);
    }

    #[test]
    fn truncation_is_an_error() {
        let packed = pack(&vec![(b"key".to_vec(), b"value".to_vec()); 50], false);
        for length in 1..packed.len() {
            assert!(unpack(packed.slice(..length)).is_err(), "{length}");
        }
    }
}

//! Finds the blocks of a bzip2 file. Each block can be decompressed alone, so bzip2 input can be
//! split as in Hadoop.
//!
//! A 48-bit magic number marks the start of a block and the end of a stream, at any bit offset. The
//! same bits can occur inside a block with probability 2^-48 per bit. Like Hadoop, this module does
//! not handle that case.

use std::io::{self, Read as _};

/// Start-of-block magic: the first digits of pi.
const BLOCK_MAGIC: u64 = 0x3141_5926_5359;
/// End-of-stream magic: the first digits of the square root of pi.
const END_MAGIC: u64 = 0x1772_4538_5090;
const MAGIC_MASK: u64 = (1 << 48) - 1;
/// Upper bound on the compressed size of a block, which holds at most 900 kB of data.
const MAX_BLOCK_BYTES: usize = 4 << 20;

/// One compressed block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    /// File offset of the byte in which the block starts.
    pub(crate) at: u64,
    /// A complete bzip2 file that contains only this block.
    packed: Vec<u8>,
}

impl Block {
    /// Decompresses the block.
    pub(crate) fn unpack(&self) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        ::bzip2::read::BzDecoder::new(self.packed.as_slice()).read_to_end(&mut plain)?;
        Ok(plain)
    }
}

/// Scans a byte stream for blocks.
pub(crate) struct Blocks {
    /// The last 64 bits.
    recent_bits: u64,
    /// File offset of the next input byte.
    position: u64,
    /// Number of bits scanned so far.
    seen: u64,
    /// The incomplete block: its bit offset in the file, and its bytes so far.
    open: Option<(u64, Vec<u8>)>,
    /// File offset at which the last stream ends, until the next stream is found.
    stream_end: Option<u64>,
    /// File offset after the last byte that is not zero.
    data_end: u64,
}

impl Blocks {
    /// Creates a scanner for input that starts at file offset `position`.
    pub(crate) fn new(position: u64) -> Self {
        Self { recent_bits: 0, position, seen: 0, open: None, stream_end: None, data_end: 0 }
    }

    /// Scans the next bytes and returns the blocks that end in them.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> io::Result<Vec<Block>> {
        let mut blocks = Vec::new();
        // Start of the part of `bytes` that has not been added to the incomplete block.
        let mut rest = 0;
        for (at, byte) in bytes.iter().enumerate() {
            self.recent_bits = self.recent_bits << 8 | u64::from(*byte);
            self.seen += 8;
            for shift in 0..8 {
                let magic = self.recent_bits >> shift & MAGIC_MASK;
                if (magic != BLOCK_MAGIC && magic != END_MAGIC) || self.seen < 48 + shift {
                    continue;
                }
                let begin = (self.position + at as u64 + 1) * 8 - shift - 48;
                // Another stream must follow directly, with its first magic after a 4-byte header.
                if self.stream_end.take().is_some_and(|end| begin != (end + 4) * 8) {
                    return Err(corrupt("invalid data between two streams"));
                }
                if let Some((from, mut block)) = self.open.take() {
                    block.extend_from_slice(&bytes[rest..=at]);
                    blocks.push(Block {
                        at: from / 8,
                        packed: single_block_file(&block, from % 8, begin - from)?,
                    });
                }
                rest = at + 1;
                if magic == BLOCK_MAGIC {
                    // The magic ends in this byte, so the recent bits contain all of it.
                    let length = (begin % 8 + 48).div_ceil(8) as usize;
                    self.open =
                        Some((begin, self.recent_bits.to_be_bytes()[8 - length..].to_vec()));
                } else {
                    self.stream_end = Some((begin + 48 + 32).div_ceil(8));
                }
            }
        }
        if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
            self.data_end = self.position + last as u64 + 1;
        }
        self.position += bytes.len() as u64;
        if let Some((_, block)) = &mut self.open {
            block.extend_from_slice(&bytes[rest..]);
            if block.len() > MAX_BLOCK_BYTES {
                return Err(corrupt("block is too long"));
            }
        }
        Ok(blocks)
    }

    /// Checks that the file ends with a complete stream, which only zeros may follow.
    pub(crate) fn finish(&self) -> io::Result<()> {
        let is_misplaced = |end| !(self.data_end..=self.position).contains(&end);
        if self.open.is_some() || self.stream_end.is_some_and(is_misplaced) {
            return Err(corrupt("the file does not end with a complete stream"));
        }
        Ok(())
    }
}

fn corrupt(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Builds a one-block bzip2 file from `length` bits of `bytes`, starting at bit `skip`.
fn single_block_file(bytes: &[u8], skip: u64, length: u64) -> io::Result<Vec<u8>> {
    // For a single block, the stream checksum equals the block checksum that follows the magic.
    if length < 48 + 32 {
        return Err(corrupt("block is too short"));
    }
    let mut out = b"BZh9".to_vec();
    let begin = out.len();
    let mut next = bytes.iter().skip(1).copied().chain([0]);
    out.extend(bytes.iter().map(|byte| {
        let both = u16::from(*byte) << 8 | u16::from(next.next().unwrap_or(0));
        (both << skip >> 8) as u8
    }));
    let checksum =
        out[begin + 6..begin + 10].iter().fold(0, |sum, byte| sum << 8 | u128::from(*byte));
    let used = (length % 8) as u32;
    out.truncate(begin + (length / 8) as usize + usize::from(used > 0));
    let partial = if used > 0 { out.pop().unwrap_or(0) >> (8 - used) } else { 0 };
    // Append the last partial byte, the end magic and the checksum, padded with zero bits.
    let tail = u128::from(partial) << 80 | u128::from(END_MAGIC) << 32 | checksum;
    let bits = used + 80;
    let filled = bits.div_ceil(8) * 8;
    let tail = (tail << (filled - bits)).to_be_bytes();
    out.extend_from_slice(&tail[tail.len() - filled as usize / 8..]);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use ::bzip2::{Compression, write::BzEncoder};

    use super::Blocks;

    fn text(lines: u64) -> Vec<u8> {
        let line = |n: u64| format!("{:x} line\n", n.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        (0..lines).map(line).collect::<String>().into_bytes()
    }

    /// Compresses with 100 kB blocks.
    fn pack(text: &[u8]) -> Vec<u8> {
        let mut encoder = BzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn blocks_decode_for_any_chunk_size() {
        let text = text(40_000);
        // Two streams, as written by parallel compressors, and an empty stream.
        let file = [pack(&text[..500_000]), pack(b""), pack(&text[500_000..])].concat();
        for piece in [1, 7, 1000, 1 << 20] {
            let mut blocks = Blocks::new(0);
            let found: Vec<_> =
                file.chunks(piece).flat_map(|bytes| blocks.feed(bytes).unwrap()).collect();
            blocks.finish().unwrap();
            assert!(found.len() > 8, "{}", found.len());
            assert!(found.windows(2).all(|two| two[0].at < two[1].at));
            let plain: Vec<_> = found.iter().flat_map(|block| block.unpack().unwrap()).collect();
            assert!(plain == text);
        }
    }

    #[test]
    fn scan_from_any_offset_finds_blocks() {
        let file = pack(&text(40_000));
        let all = Blocks::new(0).feed(&file).unwrap();
        for from in (0..file.len()).step_by(9973) {
            let found = Blocks::new(from as u64).feed(&file[from..]).unwrap();
            let expected: Vec<_> =
                all.iter().filter(|block| block.at >= from as u64).cloned().collect();
            assert_eq!(found.len(), expected.len(), "from {from}");
            assert!(found == expected);
        }
    }

    #[test]
    fn truncation_and_bit_flips_are_detected() {
        let file = pack(&text(9000));
        let mut blocks = Blocks::new(0);
        blocks.feed(&file[..file.len() - 20]).unwrap();
        assert!(blocks.finish().is_err());
        let mut blocks = Blocks::new(0);
        blocks.feed(&[&file[..], &file[..7]].concat()).unwrap();
        assert!(blocks.finish().is_err());
        let mut two_streams = file.repeat(2);
        two_streams[file.len() + 5] ^= 1;
        assert!(Blocks::new(0).feed(&two_streams).is_err());
        for at in (20..file.len() - 20).step_by(4001) {
            let mut flipped = file.clone();
            flipped[at] ^= 4;
            let found = Blocks::new(0).feed(&flipped).unwrap();
            assert!(found.iter().any(|block| block.unpack().is_err()), "byte {at}");
        }
    }
}

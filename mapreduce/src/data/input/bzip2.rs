//! The blocks of files that were compressed by bzip2: each can be decompressed by itself, so that such a file can be read
//! from anywhere, and is split as Hadoop splits it. Pure; which blocks a split has is not known here.
//!
//! A block begins with 48 known bits, and so does the end of a stream; neither need begin with a byte. Inside of a block
//! they could only stand by a chance of one in 2^48 for each bit, which is not provided for (nor is it by Hadoop).

use std::io::{self, Read as _};

/// A block begins: the first digits of pi.
const BLOCK: u64 = 0x3141_5926_5359;
/// A stream ends: the first digits of the root of pi.
const END: u64 = 0x1772_4538_5090;
const MARK: u64 = (1 << 48) - 1;
/// A block holds 900 kB, which can hardly take more.
const LONGEST: usize = 4 << 20;

/// One block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    /// The byte of the file that it begins in.
    pub(crate) at: u64,
    /// A whole bzip2 file with nothing but the block.
    packed: Vec<u8>,
}

impl Block {
    /// Its text.
    pub(crate) fn unpack(&self) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        ::bzip2::read::BzDecoder::new(self.packed.as_slice()).read_to_end(&mut plain)?;
        Ok(plain)
    }
}

/// Finds the blocks that begin in what it is given.
pub(crate) struct Blocks {
    /// The last 64 bits.
    window: u64,
    /// Where the next byte is from.
    position: u64,
    /// Bits that were seen and may belong to a mark.
    seen: u64,
    /// The block under way: its begin in bits of the file, and its bytes from that one on.
    open: Option<(u64, Vec<u8>)>,
}

impl Blocks {
    /// For the bytes of a file from `position` on.
    pub(crate) fn new(position: u64) -> Self {
        Self { window: 0, position, seen: 0, open: None }
    }

    /// Takes the next bytes; the blocks that end in them.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> io::Result<Vec<Block>> {
        let mut blocks = Vec::new();
        // What of `bytes` is not yet with the block under way.
        let mut rest = 0;
        for (at, byte) in bytes.iter().enumerate() {
            self.window = self.window << 8 | u64::from(*byte);
            self.seen += 8;
            for late in 0..8 {
                let mark = self.window >> late & MARK;
                if (mark != BLOCK && mark != END) || self.seen < 48 + late {
                    continue;
                }
                let begin = (self.position + at as u64 + 1) * 8 - late - 48;
                if let Some((from, mut block)) = self.open.take() {
                    block.extend_from_slice(&bytes[rest..=at]);
                    blocks.push(Block {
                        at: from / 8,
                        packed: alone(&block, from % 8, begin - from)?,
                    });
                }
                rest = at + 1;
                if mark == BLOCK {
                    // Its mark ends in this byte: all of it is in the window.
                    let length = (begin % 8 + 48).div_ceil(8) as usize;
                    self.open = Some((begin, self.window.to_be_bytes()[8 - length..].to_vec()));
                }
            }
        }
        self.position += bytes.len() as u64;
        if let Some((_, block)) = &mut self.open {
            block.extend_from_slice(&bytes[rest..]);
            if block.len() > LONGEST {
                return Err(damaged("a block that does not end"));
            }
        }
        Ok(blocks)
    }

    /// The file has ended.
    pub(crate) fn finish(&self) -> io::Result<()> {
        if self.open.is_some() { Err(damaged("it ends within a block")) } else { Ok(()) }
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// A file of one block: `length` bits of `bytes`, from bit `skip` on.
fn alone(bytes: &[u8], skip: u64, length: u64) -> io::Result<Vec<u8>> {
    // The checksum of the block, behind its mark, is that of a stream of one block.
    if length < 48 + 32 {
        return Err(damaged("a block without content"));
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
    // The bits of the last byte, the mark of the end and the checksum, filled up with zeros.
    let tail = u128::from(partial) << 80 | u128::from(END) << 32 | checksum;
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

    /// With blocks of 100 kB.
    fn pack(text: &[u8]) -> Vec<u8> {
        let mut encoder = BzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn the_blocks_of_a_file_are_its_text_however_it_is_fed() {
        let text = text(40_000);
        // Two streams, as parallel compressors write them, and an empty one.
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
    fn from_anywhere_in_a_file_the_blocks_that_begin_there_are_found() {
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
    fn a_cut_file_and_a_flipped_bit_are_noticed() {
        let file = pack(&text(9000));
        let mut blocks = Blocks::new(0);
        blocks.feed(&file[..file.len() - 20]).unwrap();
        assert!(blocks.finish().is_err());
        for at in (20..file.len() - 20).step_by(4001) {
            let mut spoiled = file.clone();
            spoiled[at] ^= 4;
            let found = Blocks::new(0).feed(&spoiled).unwrap();
            assert!(found.iter().any(|block| block.unpack().is_err()), "byte {at}");
        }
    }
}

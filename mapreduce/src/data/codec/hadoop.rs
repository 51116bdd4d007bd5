//! Hadoop's block format for LZ4 and Snappy, which has neither magic bytes nor checksums.
//!
//! A file is a sequence of blocks. A block is its uncompressed length, followed by as many chunks as
//! make up that length. A chunk is its compressed length, followed by a raw LZ4 or Snappy block.
//! Lengths are 32-bit big-endian.

use std::io::{self, BufRead, Read};

/// Maximum size of a chunk, compressed or not. Hadoop's default is 256 KiB.
const MAX_CHUNK_BYTES: usize = 64 << 20;
/// Uncompressed size of a written block. Even if incompressible, such a block fits into the buffer
/// of Hadoop's decompressor.
const WRITTEN_BLOCK_BYTES: usize = 128 << 10;

/// The compression of the chunks.
#[derive(Clone, Copy, Debug)]
pub(super) enum BlockCodec {
    Lz4,
    Snappy,
}

/// Appends the compressed blocks of `data` to `out`.
pub(super) fn write_blocks(codec: BlockCodec, data: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    for block in data.chunks(WRITTEN_BLOCK_BYTES) {
        let chunk = match codec {
            BlockCodec::Lz4 => lz4_flex::block::compress(block),
            BlockCodec::Snappy => snap::raw::Encoder::new().compress_vec(block)?,
        };
        out.extend_from_slice(&(block.len() as u32).to_be_bytes());
        out.extend_from_slice(&(chunk.len() as u32).to_be_bytes());
        out.extend_from_slice(&chunk);
    }
    Ok(())
}

/// Decompresses a sequence of blocks.
pub(super) struct BlockReader<R> {
    codec: BlockCodec,
    source: R,
    /// Uncompressed bytes of the current block that are in later chunks.
    remaining: usize,
    compressed: Vec<u8>,
    plain: Vec<u8>,
    /// The part of `plain` that has not been returned yet.
    unread: std::ops::Range<usize>,
}

impl<R: BufRead> BlockReader<R> {
    pub(super) fn new(codec: BlockCodec, source: R) -> Self {
        Self {
            codec,
            source,
            remaining: 0,
            compressed: Vec::new(),
            plain: Vec::new(),
            unread: 0..0,
        }
    }

    fn read_length(&mut self) -> io::Result<usize> {
        let mut bytes = [0; 4];
        self.source.read_exact(&mut bytes)?;
        Ok(u32::from_be_bytes(bytes) as usize)
    }

    fn read_chunk(&mut self) -> io::Result<()> {
        let length = self.read_length()?;
        if length > MAX_CHUNK_BYTES {
            return Err(io::Error::other(format!("invalid chunk length {length}")));
        }
        self.compressed.resize(length, 0);
        self.source.read_exact(&mut self.compressed)?;
        let limit = self.remaining.min(MAX_CHUNK_BYTES);
        if self.plain.len() < limit {
            self.plain = vec![0; limit];
        }
        let (input, output) = (&self.compressed, &mut self.plain[..limit]);
        let length = match self.codec {
            BlockCodec::Lz4 => {
                lz4_flex::block::decompress_into(input, output).map_err(io::Error::other)?
            }
            BlockCodec::Snappy => snap::raw::Decoder::new().decompress(input, output)?,
        };
        self.remaining -= length;
        self.unread = 0..length;
        Ok(())
    }
}

impl<R: BufRead> Read for BlockReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            if self.remaining > 0 {
                self.read_chunk()?;
            } else if self.source.fill_buf()?.is_empty() {
                return Ok(0);
            } else {
                self.remaining = self.read_length()?;
            }
        }
        let length = (&self.plain[self.unread.clone()]).read(buffer)?;
        self.unread.start += length;
        Ok(length)
    }
}
